//! What a sender or caller learns of a failure or a mistake. `test/tiebeam/results_test.exs` is the
//! Elixir counterpart.

use std::fmt::Debug;
use std::time::Duration;

use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{
    ActorRef, Answer, ChildSpec, ClusterChild, ClusterConfig, ClusterHandle, Config, Cookie,
    EpmdMode, Failure, GenServer, Node, OnConflict, PoolSettings, Process, RegisterOptions,
    ReplyTo, Route, ServiceOptions, Signal, Strategy, Supervisor, Term, WorkerPool,
};
use tokio::sync::mpsc;

const DEADLINE: Duration = Duration::from_secs(60);
const BRIEF: Duration = Duration::from_millis(20);
const MAILBOX: usize = 64;

/// Replies `true`, or stops without a reply if the request is `true`.
struct Access;

impl GenServer for Access {
    type Call = bool;
    type Cast = ();
    type Reply = bool;

    async fn handle_call(&mut self, stops: bool, _: &ReplyTo, _: &Process) -> Answer<bool> {
        match stops {
            true => Answer::Stop(Term::atom("crashed")),
            false => Answer::Reply(true),
        }
    }
}

async fn start_node() -> Node {
    let config = Config::new("a@127.0.0.1", Cookie::new("secret"));
    let mut config = config.listen([127, 0, 0, 1].into()).epmd(EpmdMode::None, 0);
    config.limits.mailbox = MAILBOX;
    Node::start(config).await.unwrap()
}

fn error<T: Debug, E: Debug>(result: Result<T, E>) -> String {
    format!("{:?}", result.unwrap_err())
}

#[tokio::test(flavor = "multi_thread")]
async fn known_failures_are_errors() {
    let node = start_node().await;
    let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
    let (groups, outbox) = (cluster.groups(), cluster.start_outbox().unwrap());
    let full = || {
        let process = node.spawn_anonymous().unwrap();
        (0..MAILBOX).for_each(|_| node.send(process.pid(), 1).unwrap());
        process
    };
    let [a, b, c, d, e] = [(); 5].map(|()| full());
    let (mut idle, exited) = (node.spawn_anonymous().unwrap(), full().sender());
    for (group, member) in [("some", &idle), ("some", &c), ("none", &d), ("value", &e)] {
        groups.join(group, member.pid()).await.unwrap();
    }
    let nobody: ActorRef<u8> = cluster.registry().actor("nobody");
    let workers = WorkerPool::new(PoolSettings::new(1).named("workers"), || Access);
    let (ring, pool) = (cluster.ring("ring", 1), cluster.pool("pool"));
    let (singleton, children) = (cluster.singleton("db"), cluster.dynamic_supervisor("games"));
    let oversized = "x".repeat(64 * 1024 * 1024);

    let table = [
        (error(node.send("nobody", 1)), "NotRegistered"),
        (error(node.send(a.pid(), 1)), "MailboxFull"),
        (error(node.cast(b.pid(), &1)), "MailboxFull"),
        (error(node.send_value(idle.pid(), &f64::NAN)), "Encode"),
        (error(exited.send(idle.pid(), &1)), "Ended"),
        (error(exited.send_paced(idle.pid(), &1).await), "Ended"),
        (error(exited.cast(idle.pid(), &1)), "Ended"),
        (error(nobody.send(&1)), "Unknown"),
        (error(nobody.cast(&1)), "Unknown"),
        (error(nobody.send_all(&[1, 2])), "BatchError { sent: 0"),
        (error(nobody.cast_all(&[1, 2])), "BatchError { sent: 0"),
        (error(nobody.call::<Term>(&1, DEADLINE).await), "NoProcess"),
        (error(node.global().send("nobody", 1)), "NotRegistered"),
        (error(groups.publish("some", 2)), "Partial { sent: 1"),
        (error(groups.publish("none", 2)), "MailboxFull"),
        (error(groups.publish_value("value", &2)), "MailboxFull"),
        (error(outbox.send("till", &oversized).await), "TooLong"),
        (error(workers.cast(&())), "Down"),
        (
            error(workers.call::<_, Term>(&false, DEADLINE).await),
            "Down",
        ),
        (error(ring.cast("key", &1)), "NoOwner"),
        (
            error(ring.call::<_, Term>("key", &1, BRIEF).await),
            "NoOwner",
        ),
        (
            error(ring.call_partition::<_, Term>(0, &1, BRIEF).await),
            "NoOwner",
        ),
        (
            error(ring.call_partition::<_, Term>(1, &1, BRIEF).await),
            "NoSuchPartition",
        ),
        (error(ring.call_all::<_, Term>(&1, BRIEF).await), "NoOwner"),
        (error(pool.cast(Route::Any, &1)), "NoWorker"),
        (
            error(pool.call::<_, Term>(Route::Any, &1, BRIEF).await),
            "NoWorker",
        ),
        (error(singleton.cast(&1, BRIEF).await), "Unavailable"),
        (
            error(singleton.call::<_, Term>(&1, BRIEF).await),
            "Unavailable",
        ),
        (error(children.cast(1, &1, BRIEF).await), "Unavailable"),
        (
            error(children.call::<_, Term>(1, &1, BRIEF).await),
            "Unavailable",
        ),
    ];
    for (row, (actual, expected)) in table.iter().enumerate() {
        assert!(actual.starts_with(expected), "row {row}: {actual}");
    }
    assert!(matches!(idle.try_recv(), Some(Signal::Message(two)) if two == Term::from(2)));
    assert!(idle.try_recv().is_none());

    // As in Erlang, a sender cannot rely on the receiver's existence.
    assert_eq!(node.send(a.pid(), 1), Ok(()));

    workers.start(&node).await.unwrap();
    let crashed = node.call_term("workers", true.into(), DEADLINE).await;
    assert_eq!(error(crashed), "Exit(crashed)");
    assert!(error(singleton.start_server(|_| Access)).contains("TIEBEAM_EXPECT"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_work_is_an_outage_with_one_hint() {
    crate::logs::capture();
    let nodes = TestCluster::start(1).await;
    let cluster = nodes.handle(0);
    let call_all = async |name: &str| {
        let (ring, pool) = (cluster.ring(name, 1), cluster.pool(name));
        let singleton = cluster.singleton(name);
        let children = cluster.dynamic_supervisor(format!("{name} children"));
        let errors: [Box<dyn Failure>; 4] = [
            Box::new(ring.call::<_, Term>(1, &1, BRIEF).await.unwrap_err()),
            Box::new(
                pool.call::<_, Term>(Route::Any, &1, BRIEF)
                    .await
                    .unwrap_err(),
            ),
            Box::new(singleton.call::<_, Term>(&1, BRIEF).await.unwrap_err()),
            Box::new(children.call::<_, Term>(1, &1, BRIEF).await.unwrap_err()),
        ];
        assert!(errors.iter().all(|it| it.is_outage() && it.is_retryable()));
    };
    let hints = |name: &str| {
        let lines = crate::logs::containing(tracing::Level::WARN, "no node has run");
        lines.iter().filter(|line| line.contains(name)).count()
    };
    eventually("each has a hint", async || {
        call_all("misspelt").await;
        hints("misspelt") >= 4
    })
    .await;
    call_all("misspelt").await;

    let pool = cluster.pool("withdrawn");
    let member = pool.start(|_| Access).unwrap();
    eventually("the pool runs", async || !pool.workers().is_empty()).await;
    member.drain().await;
    call_all("withdrawn").await;
    eventually("the others have a hint", async || hints("withdrawn") >= 3).await;
    assert_eq!([hints("misspelt"), hints("withdrawn")], [4, 3]);
}

/// Calls itself in `init`, and reports the error.
#[derive(Clone)]
struct SelfCaller(ClusterHandle, &'static str, mpsc::UnboundedSender<String>);

impl GenServer for SelfCaller {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        let Self(cluster, kind, errors) = self;
        let (pool, singleton) = (cluster.pool("a"), cluster.singleton("a"));
        let children = cluster.dynamic_supervisor("a");
        let error = match *kind {
            "pool" => error(pool.call::<_, ()>(Route::Any, &(), DEADLINE).await),
            "singleton" => error(singleton.call::<_, ()>(&(), DEADLINE).await),
            "child" => error(children.call::<_, ()>(1, &(), DEADLINE).await),
            _ => error(process.call::<_, ()>(process.pid(), &(), DEADLINE).await),
        };
        errors.send(error).unwrap();
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_cannot_call_itself_in_init() {
    let nodes = TestCluster::start(1).await;
    let (cluster, (sender, mut errors)) = (nodes.handle(0), mpsc::unbounded_channel());
    let [worker, server, child, plain] = ["pool", "singleton", "child", "plain"]
        .map(|kind| SelfCaller(cluster.clone(), kind, sender.clone()));
    let _pool = cluster.pool("a").start(move |_| worker.clone()).unwrap();
    let singleton = cluster.singleton("a");
    let _singleton = singleton.start_server(move |_| server.clone()).unwrap();
    let children = cluster.dynamic_supervisor("a");
    let children = children.factory("child", move |_: u8| child.clone());
    let _supervisor = children.start().unwrap();
    let children = children.on_demand(ClusterChild::new("child", &0));
    children.cast(1, &(), DEADLINE).await.unwrap();
    nodes.node(0).start_anonymous_server(plain).await.unwrap();
    for _ in 0..4 {
        let error = errors.recv().await.unwrap();
        assert!(error.contains("CallingSelf"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_regain_their_names_after_a_rejoin() {
    let config = ClusterConfig::fast().join(["a@127.0.0.1", "b@127.0.0.1"]);
    let nodes = TestCluster::start_with(2, |_, _| config.clone()).await;
    let (node, before, peer) = (nodes.node(0), nodes.handle(0), nodes.handle(1));
    let cart = ChildSpec::server("cart", || Access).registered(&before.registry(), "cart");
    let cart = cart.service(&before.services(), "carts", ServiceOptions::default());
    let supervisor = Supervisor::new(Strategy::OneForOne).child(cart);
    let _supervisor = supervisor.start(node).await.unwrap();
    let (registry, names) = (before.registry(), peer.registry());
    let loser = node
        .start_registered_server(&registry, "till", Access)
        .await;
    let (loser, standby) = (loser.unwrap(), node.spawn_anonymous().unwrap());
    before.groups().join("all", standby.pid()).await.unwrap();
    let holder = nodes.node(1).spawn_anonymous().unwrap();
    names.register("lobby", holder.pid()).await.unwrap();
    eventually("it sees the holder", async || registry.whereis("lobby")).await;
    let options = RegisterOptions::new().on_conflict(OnConflict::Standby);
    let stands_by = registry.register_with("lobby", standby.pid(), options);
    stands_by.await.unwrap();
    let first = eventually("the peer sees the cart", async || names.whereis("cart")).await;

    before.leave().await;
    eventually("the names are free", async || names.count() == 1).await;
    let winner = nodes.node(1).spawn_anonymous().unwrap();
    names.register("till", winner.pid()).await.unwrap();
    let _after = node.cluster(config).await.unwrap();

    let holds = |name, pid: &_| names.whereis(name).as_ref() == Some(pid);
    eventually("the cart is back", async || holds("cart", &first)).await;
    eventually("the member is back", async || {
        !peer.groups().members("all").is_empty()
    })
    .await;
    eventually("the loser stops", async || !node.is_process_alive(&loser)).await;
    assert!(holds("till", winner.pid()));
    drop(holder);
    eventually("the standby takes over", async || {
        holds("lobby", standby.pid())
    })
    .await;
    node.send_exit(&first, Term::atom("kill"));
    let next = async || names.whereis("cart").filter(|pid| *pid != first);
    eventually("the restarted cart has the name", next).await;
}
