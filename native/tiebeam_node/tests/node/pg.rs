//! `pg` process groups between Rust nodes on loopback.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tiebeam_node::{
    Config, Cookie, EpmdMode, Node, Pg, PgError, PgEvent, PgEvents, Pid, SpawnError, Term,
};
use tokio::time::timeout;

use crate::ports::free_port;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(name: &str, epmd: u16) -> Node {
    let config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::Auto, epmd);
    Node::start(config).await.unwrap()
}

/// Starts two connected nodes with the default scope.
async fn pair() -> (Node, Pg, Node, Pg) {
    let epmd = free_port();
    let (a, b) = (start("a", epmd).await, start("b", epmd).await);
    a.connect("b@127.0.0.1").await.unwrap();
    let (a_pg, b_pg) = (a.pg().unwrap(), b.pg().unwrap());
    (a, a_pg, b, b_pg)
}

/// Waits until a group has exactly these members.
async fn until(pg: &Pg, group: &str, mut members: Vec<Pid>) {
    members.sort();
    let (mut now, mut events) = pg.monitor(group);
    let reached = async {
        loop {
            now.sort();
            if now == members {
                return;
            }
            events.recv().await.expect("a node that runs");
            now = pg.members(group);
        }
    };
    if timeout(TIMEOUT, reached).await.is_err() {
        panic!("{group} has {:?}, not {members:?}", pg.members(group));
    }
}

async fn next(events: &mut PgEvents) -> PgEvent {
    timeout(TIMEOUT, events.recv())
        .await
        .expect("an event in time")
        .expect("a node that runs")
}

#[tokio::test]
async fn groups_replicate_across_nodes() {
    let (a, a_pg, b, b_pg) = pair().await;
    let (one, two) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    a_pg.join("g", one.pid()).unwrap();
    b_pg.join_many("g", [two.pid().clone(), two.pid().clone()])
        .unwrap();
    let all = vec![one.pid().clone(), two.pid().clone(), two.pid().clone()];
    until(&a_pg, "g", all.clone()).await;
    until(&b_pg, "g", all).await;
    assert_eq!(a_pg.local_members("g"), [one.pid().clone()]);
    assert_eq!(a_pg.groups(), [Term::from("g")]);

    b_pg.leave("g", two.pid()).unwrap();
    until(&a_pg, "g", vec![one.pid().clone(), two.pid().clone()]).await;
    // An exit removes the process, however many times it joined.
    b_pg.join("g", two.pid()).unwrap();
    drop(two);
    until(&a_pg, "g", vec![one.pid().clone()]).await;

    b.stop().await;
    until(&a_pg, "g", vec![one.pid().clone()]).await;
    drop(one);
    until(&a_pg, "g", vec![]).await;
    assert!(a_pg.groups().is_empty() && a_pg.local_groups().is_empty());
    a.stop().await;
}

#[tokio::test]
async fn groups_merge_on_connect_and_purge_on_disconnect() {
    let epmd = free_port();
    let (a, b) = (start("a", epmd).await, start("b", epmd).await);
    let (a_pg, b_pg) = (a.pg().unwrap(), b.pg().unwrap());
    let (one, two) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    let (one, two) = (one.pid(), two.pid());
    a_pg.join("g", one).unwrap();
    b_pg.join("g", two).unwrap();
    for _ in 0..3 {
        a.connect("b@127.0.0.1").await.unwrap();
        until(&a_pg, "g", vec![one.clone(), two.clone()]).await;
        until(&b_pg, "g", vec![one.clone(), two.clone()]).await;
        a.disconnect("b@127.0.0.1");
        until(&a_pg, "g", vec![one.clone()]).await;
        until(&b_pg, "g", vec![two.clone()]).await;
    }
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn scopes_are_independent_and_may_start_late() {
    let (a, a_pg, b, _) = pair().await;
    let one = a.spawn_anonymous().unwrap();
    let chat = a.pg_scope("chat").unwrap();
    chat.join("g", one.pid()).unwrap();
    assert!(a_pg.members("g").is_empty());
    let late = b.pg_scope("chat").unwrap();
    until(&late, "g", vec![one.pid().clone()]).await;
    assert_eq!(a.whereis("chat").as_ref(), Some(&chat.pid()));
    assert_eq!(a.pg_scope("chat").unwrap().pid(), chat.pid());
    assert!(matches!(
        a.pg_scope("net_kernel"),
        Err(SpawnError::NameTaken(_))
    ));
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn monitor_reports_changes_since_snapshot() {
    let (a, a_pg, b, b_pg) = pair().await;
    let (one, two) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    a_pg.join("g", one.pid()).unwrap();
    // From here on, b reports every change to a.
    b_pg.join("here", two.pid()).unwrap();
    until(&a_pg, "here", vec![two.pid().clone()]).await;
    let (members, mut group_events) = a_pg.monitor("g");
    assert_eq!(members, [one.pid().clone()]);
    let (groups, mut scope_events) = a_pg.monitor_scope();
    assert_eq!(groups.get(&Term::from("g")), Some(&members));

    b_pg.join("other", two.pid()).unwrap();
    b_pg.join("g", two.pid()).unwrap();
    drop(two);
    let join = |group: &str, pid: &Pid| PgEvent::Join {
        group: Term::from(group),
        pids: vec![pid.clone()],
    };
    let joined = next(&mut group_events).await;
    let PgEvent::Join { group, pids } = joined else {
        panic!("{joined:?}");
    };
    assert_eq!((group, pids.len()), (Term::from("g"), 1));
    let leave = PgEvent::Leave {
        group: Term::from("g"),
        pids: pids.clone(),
    };
    assert_eq!(next(&mut group_events).await, leave);
    assert_eq!(next(&mut scope_events).await, join("other", &pids[0]));
    assert_eq!(next(&mut scope_events).await, join("g", &pids[0]));
    // The three groups of a dead process, in any order.
    let mut leaves = Vec::new();
    for _ in 0..3 {
        leaves.push(next(&mut scope_events).await);
    }
    assert!(leaves.contains(&leave), "{leaves:?}");

    // The subscription closes when the node stops.
    a.stop().await;
    while timeout(TIMEOUT, group_events.recv())
        .await
        .unwrap()
        .is_some()
    {}
    b.stop().await;
}

#[tokio::test]
async fn slow_subscriber_gets_lag_event() {
    let node = start("a", free_port()).await;
    let pg = node.pg().unwrap();
    let one = node.spawn_anonymous().unwrap();
    let (_, mut events) = pg.monitor("g");
    for _ in 0..2_000 {
        pg.join("g", one.pid()).unwrap();
    }
    assert_eq!(next(&mut events).await, PgEvent::Missed(2_000 - 1_024));
    assert!(matches!(next(&mut events).await, PgEvent::Join { .. }));
    assert_eq!(pg.members("g").len(), 2_000);
    node.stop().await;
}

#[tokio::test]
async fn misuse_is_error_and_changes_nothing() {
    let (a, a_pg, b, b_pg) = pair().await;
    let (one, two) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    let unexpected = Err(PgError::NotLocal(two.pid().clone()));
    assert_eq!(a_pg.join("g", two.pid()), unexpected);
    assert_eq!(a_pg.leave("g", two.pid()), unexpected);
    let mixed = [one.pid().clone(), two.pid().clone()];
    assert_eq!(a_pg.join_many("g", mixed), unexpected);
    let stale_pid = Pid {
        creation: one.pid().creation ^ 1,
        ..one.pid().clone()
    };
    assert_eq!(
        a_pg.join("g", &stale_pid),
        Err(PgError::NotLocal(stale_pid.clone()))
    );
    assert_eq!(a_pg.leave("g", one.pid()), Err(PgError::NotJoined));
    let deep = (0..300).fold(Term::list([]), |inner, _| Term::list([inner]));
    for group in [
        Term::from(f64::NAN),
        Term::from(f64::INFINITY),
        Term::list([Term::tuple([Term::from(-0.0)])]),
        // Not in normal form: it is the integer 1.
        Term::Big(Box::new(1.into())),
        deep,
    ] {
        let joined = a_pg.join(group.clone(), one.pid());
        assert!(matches!(joined, Err(PgError::Group(_))), "{group:?}");
    }
    assert_eq!(a_pg.join_many("g", []), Ok(()));
    assert!(a_pg.groups().is_empty());

    // Any other term is a valid group name, distinct from similar terms.
    let groups = [
        Term::from(1),
        Term::from(1.0),
        Term::from(0.0),
        Term::from("1"),
        Term::charlist("1"),
        Term::atom("1"),
        Term::tuple([Term::from(one.pid()), Term::from(a.make_reference())]),
    ];
    for group in &groups {
        a_pg.join(group.clone(), one.pid()).unwrap();
    }
    until(&b_pg, "last", vec![]).await;
    a_pg.join("last", one.pid()).unwrap();
    until(&b_pg, "last", vec![one.pid().clone()]).await;
    for group in groups {
        assert_eq!(b_pg.members(group.clone()), [one.pid().clone()]);
    }

    // A dead process is removed again.
    let dead = one.pid().clone();
    drop(one);
    until(&a_pg, "g", vec![]).await;
    a_pg.join("g", &dead).unwrap();
    until(&a_pg, "g", vec![]).await;

    a.stop().await;
    let one = b.spawn_anonymous().unwrap();
    b.stop().await;
    assert_eq!(b_pg.join("g", one.pid()), Err(PgError::Stopped));
}

#[tokio::test]
async fn killed_scope_restarts_with_members() {
    let (a, a_pg, b, b_pg) = pair().await;
    let (one, two) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    a_pg.join("g", one.pid()).unwrap();
    b_pg.join("g", two.pid()).unwrap();
    let all = vec![one.pid().clone(), two.pid().clone()];
    until(&a_pg, "g", all.clone()).await;
    until(&b_pg, "g", all.clone()).await;
    for _ in 0..5 {
        let (old, (_, mut events)) = (a_pg.pid(), b_pg.monitor("g"));
        b.send_exit(&old, Term::atom("kill"));
        // Members leave with the old scope process, and rejoin with the new one.
        assert!(matches!(next(&mut events).await, PgEvent::Leave { .. }));
        until(&b_pg, "g", all.clone()).await;
        until(&a_pg, "g", all.clone()).await;
        assert_ne!(a_pg.pid(), old);
        assert_eq!(a.whereis("pg"), Some(a_pg.pid()));
    }
    // The new scope process monitors the existing members.
    drop(one);
    until(&b_pg, "g", vec![two.pid().clone()]).await;
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn scope_tolerates_unknown_messages_and_calls() {
    let (a, a_pg, b, b_pg) = pair().await;
    let one = a.spawn_anonymous().unwrap();
    a_pg.join("g", one.pid()).unwrap();
    until(&b_pg, "g", vec![one.pid().clone()]).await;
    let (before, to) = (b_pg.pid(), ("pg", "b@127.0.0.1"));
    let own = Term::from(a_pg.pid());
    for unexpected in [
        Term::atom("hello"),
        Term::tuple([Term::atom("nodeup"), Term::atom("c@127.0.0.1")]),
        Term::tuple([
            Term::atom("leave"),
            own.clone(),
            own.clone(),
            Term::list([Term::from("never")]),
        ]),
        Term::tuple([Term::atom("discover"), Term::atom("a@127.0.0.1")]),
    ] {
        a.send(to, unexpected.clone()).unwrap();
        a.cast_term(to, unexpected).unwrap();
    }
    // A later release sends an extra element.
    let discover = Term::tuple([Term::atom("discover"), own, Term::from(2)]);
    a.send(to, discover).unwrap();
    let reply = a
        .call_term(to, Term::atom("monitor"), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        reply,
        Term::tuple([Term::atom("error"), Term::atom("notsup")])
    );
    assert_eq!(b_pg.pid(), before);
    assert_eq!(b_pg.members("g"), [one.pid().clone()]);
    a.stop().await;
    b.stop().await;
}
