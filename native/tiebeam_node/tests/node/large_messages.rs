//! Large requests and replies between nodes, which typed servers and callers read from their bytes.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::testing::TestCluster;
use tiebeam_node::{
    Answer, CallError, ClusterChild, DecodeError, Flow, FromTerm, GenServer, Message, Migration,
    Process, ReleaseReason, ReplyTo, RingHandler, Route, Signal, Term, Token, Versioned, to_term,
};
use tokio::sync::mpsc;

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Elixir.Product")]
struct Product {
    id: u32,
    name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Products(Vec<Product>);

impl Message for Products {
    const TAG: &'static str = "products";
    const VERSION: u32 = 2;
    const MIGRATIONS: &'static [Migration] = &[Migration {
        from: 1,
        with: |old| Ok(old.as_tuple().expect("a tree")[0].clone()),
    }];
}

fn products() -> Products {
    let product = |id| Product {
        id,
        name: format!("product {id}"),
    };
    Products((0..100).map(product).collect())
}

fn tree() -> Term {
    to_term(&products()).unwrap()
}

/// Products, and whether they were read from their bytes.
#[derive(Debug, PartialEq)]
struct Probe(Products, bool);

impl FromTerm for Probe {
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        Ok(Self(Products::from_term(term)?, term.is_deferred()))
    }

    fn from_received(term: &mut Term) -> Result<Self, DecodeError> {
        Self::from_term(term)
    }
}

/// Returns the products of a request that it has read from its bytes.
struct Typed;

impl GenServer for Typed {
    type Call = Probe;
    type Cast = ();
    type Reply = Option<Products>;

    async fn handle_call(&mut self, call: Probe, _: &ReplyTo, _: &Process) -> Answer<Self::Reply> {
        Answer::Reply(call.1.then_some(call.0))
    }
}

impl RingHandler for Typed {
    type Call = Probe;
    type Reply = Option<Products>;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, call: Probe) -> Self::Reply {
        call.1.then_some(call.0)
    }
}

/// Reports its requests, and the signals that it does not handle.
struct Recorder<C>(mpsc::UnboundedSender<Result<C, Term>>);

impl<C: FromTerm + Send + 'static> GenServer for Recorder<C> {
    type Call = C;
    type Cast = C;
    type Reply = ();

    async fn handle_call(&mut self, call: C, _: &ReplyTo, _: &Process) -> Answer<()> {
        let _ = self.0.send(Ok(call));
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, cast: C, _: &Process) -> Flow {
        let _ = self.0.send(Ok(cast));
        Flow::Continue
    }

    async fn handle_info(&mut self, signal: Signal, _: &Process) -> Flow {
        if let Signal::Cast(term) | Signal::Message(term) = signal {
            let _ = self.0.send(Err(term));
        }
        Flow::Continue
    }
}

async fn two_nodes() -> TestCluster {
    TestCluster::start_with(2, |_, config| config.session(DEADLINE / 2)).await
}

#[tokio::test]
async fn typed_servers_and_callers_read_bytes_in_every_pattern() {
    let cluster = two_nodes().await;
    let [caller, owner] = [0, 1].map(|index| cluster.handle(index));
    let server = cluster.node(1).start_server("typed", Typed).await.unwrap();
    let _pool = owner.pool("pool").start(|_| Typed).unwrap();
    let _singleton = owner.singleton("one").start_server(|_| Typed).unwrap();
    let _ring = owner.ring("ring", 1).start(Typed).unwrap();
    let supervisor = owner.dynamic_supervisor("children");
    let _supervisor = supervisor
        .factory("typed", |_: Products| Typed)
        .start()
        .unwrap();
    let request = products();
    let children = caller.dynamic_supervisor("children");
    let children = children.on_demand(ClusterChild::new("typed", &request));

    let node = cluster.node(0);
    let name = ("typed", server.node.as_str());
    let replies: [Probe; 6] = [
        node.call(&server, &request, DEADLINE).await.unwrap(),
        node.call(name, &request, DEADLINE).await.unwrap(),
        caller
            .pool("pool")
            .call(Route::Any, &request, DEADLINE)
            .await
            .unwrap(),
        caller
            .singleton("one")
            .call(&request, DEADLINE)
            .await
            .unwrap(),
        caller
            .ring("ring", 1)
            .call("key", &request, DEADLINE)
            .await
            .unwrap(),
        children.call("child", &request, DEADLINE).await.unwrap(),
    ];
    for (index, reply) in replies.into_iter().enumerate() {
        assert_eq!(reply, Probe(products(), true), "route {index}");
    }

    // Callers that take terms get trees.
    assert_eq!(
        node.call_term(&server, tree(), DEADLINE).await.unwrap(),
        tree()
    );
    let ring = caller.ring("ring", 1);
    assert_eq!(
        ring.call_term("key", tree(), DEADLINE).await.unwrap(),
        tree()
    );
    match node.call::<_, u8>(&server, &request, DEADLINE).await {
        Err(CallError::Reply { reply, .. }) => assert_eq!(reply, tree()),
        other => panic!("{other:?}"),
    }

    // A local call has no bytes, and must fail with the same text.
    let invalid = Term::List([vec![Term::from(1)], vec![tree(); 2]].concat());
    let remote = node.call_term(&server, invalid.clone(), DEADLINE).await;
    let local = cluster.node(1).call_term(&server, invalid, DEADLINE).await;
    let [
        Err(CallError::BadRequest(remote)),
        Err(CallError::BadRequest(local)),
    ] = [remote, local]
    else {
        panic!("a call was not refused");
    };
    assert_eq!(remote, local);
}

#[tokio::test]
async fn application_never_finds_an_encoded_part() {
    let cluster = two_nodes().await;
    let [caller, owner] = [0, 1].map(|index| cluster.node(index));
    let envelope = |tag, inner| Term::tuple([Term::atom(tag), 1.into(), 2.into(), inner]);
    let requests = [
        tree(),
        envelope("$tiebeam_call", tree()),
        envelope("ring_cast", envelope("$tiebeam_message", tree())),
    ];

    let (events, mut terms) = mpsc::unbounded_channel();
    let untyped = Recorder::<Term>(events);
    let untyped = owner.start_anonymous_server(untyped).await.unwrap();
    let (events, mut numbers) = mpsc::unbounded_channel();
    let typed = Recorder::<u8>(events);
    let typed = owner.start_anonymous_server(typed).await.unwrap();
    let mut process = owner.spawn_anonymous().unwrap();
    for request in requests {
        let reply = caller.call_term(&untyped, request.clone(), DEADLINE);
        reply.await.unwrap();
        assert_eq!(terms.recv().await, Some(Ok(request.clone())));
        caller.cast_term(&untyped, request.clone()).unwrap();
        assert_eq!(terms.recv().await, Some(Ok(request.clone())));
        caller.cast_term(&typed, request.clone()).unwrap();
        assert_eq!(numbers.recv().await, Some(Err(request.clone())));

        let no_call = Term::tuple([Term::atom("$gen_call"), 1.into(), request.clone()]);
        caller.send(&typed, no_call.clone()).unwrap();
        assert_eq!(numbers.recv().await, Some(Err(no_call)));

        caller.cast_term(process.alias(), request.clone()).unwrap();
        let signal = process.recv().await;
        assert!(matches!(signal, Some(Signal::Cast(cast)) if cast == request));
    }
}

#[tokio::test]
async fn versioned_requests_are_read_and_migrated() {
    let cluster = two_nodes().await;
    let (events, mut requests) = mpsc::unbounded_channel();
    let server = Recorder::<Versioned<Products>>(events);
    let server = cluster
        .node(1)
        .start_anonymous_server(server)
        .await
        .unwrap();
    for (version, payload) in [(2, tree()), (1, Term::tuple([tree()]))] {
        let tag = Term::atom("$tiebeam_message");
        let request = Term::tuple([tag, "products".into(), version.into(), payload]);
        let reply = cluster.node(0).call_term(&server, request, DEADLINE);
        reply.await.unwrap();
        assert_eq!(requests.recv().await, Some(Ok(Versioned(products()))));
    }
}
