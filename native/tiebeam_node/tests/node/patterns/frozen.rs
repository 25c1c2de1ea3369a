//! Requests to an owner that stops responding while its connections stay open.

use tiebeam_node::{
    CallError, ClusterChild, ClusterChildError, ReleaseReason, Restart, RingError, RingHandler,
    Route, RouteError, SingletonError,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::probe::*;
use super::*;

/// Returns the port of a proxy that holds all bytes while `is_frozen` is true.
async fn proxy(port: u16, is_frozen: watch::Receiver<bool>) -> u16 {
    async fn relay(
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        mut hold: watch::Receiver<bool>,
    ) {
        let mut buffer = vec![0; 65_536];
        while let Ok(count @ 1..) = from.read(&mut buffer).await
            && hold.wait_for(|is_frozen| !is_frozen).await.is_ok()
            && to.write_all(&buffer[..count]).await.is_ok()
        {}
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let own = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await
            && let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await
        {
            let [(a, to_a), (b, to_b)] = [client, server].map(|stream| {
                stream.set_nodelay(true).unwrap();
                stream.into_split()
            });
            tokio::spawn(relay(a, to_b, is_frozen.clone()));
            tokio::spawn(relay(b, to_a, is_frozen.clone()));
        }
    });
    own
}

struct Echo;

impl RingHandler for Echo {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, (): ()) {}
}

fn start_all(cluster: &ClusterHandle) {
    probes(cluster, "frozen").0.start().unwrap();
    cluster.singleton("one").start_server(|_| Idle).unwrap();
    cluster.ring("ring", 1).start(Echo).unwrap();
    cluster.pool("pool").replicas(1).start(|_| Idle).unwrap();
}

fn assert_replaced(error: &CallError) {
    assert!(error.to_string().contains("outcome unknown"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_requests_follow_a_failover_and_calls_end() {
    let (freeze, is_frozen) = watch::channel(false);
    let frozen = start(NAMES[1], &[]).await;
    let port = proxy(frozen.port(), is_frozen).await;
    let node = start(NAMES[0], &[(NAMES[1], port)]).await;
    let config = settings(Duration::from_secs(2)).voters([NAMES[0]]);
    let cluster = node.cluster(config.clone()).await.unwrap();
    start_all(&frozen.cluster(config).await.unwrap());

    let supervisor = cluster.dynamic_supervisor("frozen");
    let (singleton, ring) = (cluster.singleton("one"), cluster.ring("ring", 1));
    let pool = cluster.pool("pool").replicas(1);
    for id in 0..2 {
        add(&supervisor, id, "stateless", Restart::Permanent).await;
    }
    until("the names", || supervisor.whereis(0).is_some()).await;
    let () = singleton.call(&(), DEADLINE).await.unwrap();
    let () = ring.call(0, &(), DEADLINE).await.unwrap();
    let () = pool.call(Route::Any, &(), DEADLINE).await.unwrap();

    freeze.send_replace(true);
    let child = ClusterChild::new("stateless", &(0, ""));
    let (started, terminated, child, server, owner, worker, ()) = tokio::join!(
        supervisor.start_child(2, child),
        supervisor.terminate_child(1),
        supervisor.call::<_, u64>(0, &Request::Increment, DEADLINE),
        singleton.call::<_, ()>(&(), DEADLINE),
        ring.call::<_, ()>(0, &(), DEADLINE),
        pool.call::<_, ()>(Route::Any, &(), DEADLINE),
        async { start_all(&cluster) },
    );
    assert_eq!(started.unwrap().node, *node.name());
    terminated.unwrap();
    match (child, server, owner, worker) {
        (
            Err(ClusterChildError::Call(child)),
            Err(SingletonError::Call(server)),
            Err(RingError::Call(owner)),
            Err(RouteError::Call(worker)),
        ) => [child, server, owner, worker]
            .iter()
            .for_each(assert_replaced),
        other => panic!("unexpected results: {other:?}"),
    }
    freeze.send_replace(false);
    frozen.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_owner_refuses_expired_and_foreign_tickets() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "tickets");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateless", Restart::Permanent).await;
    let ring = cluster.ring("tickets", 256);
    let partition = ring.partition_for(0);
    let owner = ring.owner(partition).unwrap().pid;
    let pair = |tag, value| Term::tuple([Term::atom(tag), value]);
    let send = async |request| {
        let message = [Term::atom("ring_call"), partition.into(), 0.into(), request];
        let reply = node.call_term(&owner, Term::tuple(message), DEADLINE);
        reply.await.unwrap()
    };
    let terminate = async |ticket: &Term, millis: u32| {
        let request = pair("terminate_child", Term::atom("nil"));
        let fields = Term::tuple([ticket.clone(), millis.into(), request]);
        send(pair("expiring", fields)).await
    };
    let reply = send(pair("ticket", Term::atom("nil"))).await;
    let ticket = &reply.as_tuple().unwrap()[1].as_tuple().unwrap()[1];
    let refused = pair("error", pair("not_owner", Term::atom("nil")));
    assert_eq!(terminate(ticket, 0).await, refused);
    assert_eq!(terminate(&Term::from("junk"), 60_000).await, refused);
    assert_eq!(increment(&supervisor, 0).await, 2);
    assert_eq!(
        terminate(ticket, 60_000).await,
        pair("answer", Term::atom("ok"))
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_timeouts_apply_and_name_the_callers_limit() {
    let (node, cluster) = single_node().await;
    let (supervisor, control) = probes(&cluster, "timeouts");
    let limit = Duration::from_millis(200);
    let unowned = supervisor.timeout(limit).terminate_child(0).await;
    assert!(matches!(
        unowned.unwrap_err(),
        ClusterChildError::Ring(RingError::NoOwner { .. })
    ));
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateless", Restart::Permanent).await;
    let blocked = supervisor.call::<_, u64>(0, &Request::Block, limit).await;
    assert!(matches!(blocked, Err(ClusterChildError::Call(CallError::Timeout(at))) if at == limit));
    control.unblock();
    node.stop().await;
}
