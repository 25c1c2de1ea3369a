//! Singletons: activation and failover.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_node::{PassiveReason, Singleton, SingletonHolder, Standby};
use tokio::sync::Semaphore;

use tiebeam_node::Keep;

use super::*;

#[derive(Debug, Clone, PartialEq)]
enum Event {
    Active(usize, Token),
    Dropped(usize, Token),
    Passive(usize, PassiveReason),
}

struct Work(usize, Token, History<Event>);

impl Drop for Work {
    fn drop(&mut self) {
        self.2.lock().unwrap().push(Event::Dropped(self.0, self.1));
    }
}

/// Starts a standby on a node, and records its events.
fn start_standby(singleton: &Singleton, at: usize, history: &History<Event>) -> Standby {
    let (active_history, passive_history) = (Arc::clone(history), Arc::clone(history));
    let on_active = move |token| {
        let history = Arc::clone(&active_history);
        async move {
            history.lock().unwrap().push(Event::Active(at, token));
            let _work = Work(at, token, history);
            std::future::pending().await
        }
    };
    let on_passive = move |reason| {
        let history = Arc::clone(&passive_history);
        async move {
            history.lock().unwrap().push(Event::Passive(at, reason));
        }
    };
    singleton.start(on_active, on_passive).unwrap()
}

/// Waits for the next activation after `before`.
async fn next_active(history: &History<Event>, before: Option<Token>) -> (usize, Token) {
    eventually("an active node", || {
        let history = history.lock().unwrap();
        history.iter().find_map(|event| match event {
            &Event::Active(at, token) if Some(token) > before => Some((at, token)),
            _ => None,
        })
    })
    .await
}

/// Asserts the event order: active, work dropped, passive.
fn check(history: &History<Event>) {
    let history = history.lock().unwrap();
    let mut latest = None;
    for events in history.chunks(3) {
        let Event::Active(at, token) = events[0] else {
            panic!("{history:?}");
        };
        assert!(Some(token) > latest, "tokens grow: {history:?}");
        latest = Some(token);
        if let Some(event) = events.get(1) {
            assert_eq!(*event, Event::Dropped(at, token), "{history:?}");
        }
        if let Some(event) = events.get(2) {
            assert!(
                matches!(event, Event::Passive(member, _) if *member == at),
                "{history:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn singleton_runs_on_one_node() {
    let fixture = Fixture::start().await;
    let history = History::default();
    let singleton_on = |at: usize| {
        let cluster: &ClusterHandle = &fixture.clusters[at];
        cluster.singleton("db").meta(&at).unwrap()
    };
    let mut standbys = Vec::new();
    for at in 0..3 {
        standbys.push(start_standby(&singleton_on(at), at, &history));
    }
    let (first, token) = next_active(&history, None).await;
    assert_eq!(standbys[first].wait_until_active().await, Some(token));
    for at in 0..3 {
        let active = eventually("the active node", || singleton_on(at).active()).await;
        assert_eq!((&active.pid, active.token), (standbys[first].pid(), token));
        assert_eq!(active.meta, Term::from(first as i64));
    }

    // A graceful step-down, requested from another node. The old node defers to others for a while.
    let other = singleton_on((first + 1) % 3);
    assert!(
        with_deadline("the end", other.step_down(DEADLINE))
            .await
            .unwrap()
    );
    let (second, token) = next_active(&history, Some(token)).await;
    assert_ne!(second, first);

    with_deadline("the end", standbys[second].stop()).await;
    assert!(!fixture.nodes[second].is_process_alive(standbys[second].pid()));
    let (third, token) = next_active(&history, Some(token)).await;
    assert_ne!(third, second);

    // Its node leaves.
    with_deadline("the node to leave", fixture.clusters[third].leave()).await;
    let (fourth, _) = next_active(&history, Some(token)).await;
    assert!(fourth != third && fourth != second);
    check(&history);
    let reasons = history.lock().unwrap().clone();
    let reasons = reasons.into_iter().filter_map(|event| match event {
        Event::Passive(_, reason) => Some(reason),
        _ => None,
    });
    let expected = [
        PassiveReason::StepDown,
        PassiveReason::Shutdown,
        PassiveReason::Shutdown,
    ];
    assert_eq!(reasons.collect::<Vec<_>>(), expected);
    fixture.stop().await;
}

/// A late starter would miss the leave notification, and the node would wait for it forever.
#[tokio::test(flavor = "multi_thread")]
async fn leaving_node_starts_nothing() {
    let (node, cluster) = single_node().await;
    let (stopping, may_stop) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let (passive, resume) = (Arc::clone(&stopping), Arc::clone(&may_stop));
    let on_passive = move |_| {
        let (passive, resume) = (Arc::clone(&passive), Arc::clone(&resume));
        async move {
            passive.add_permits(1);
            resume.acquire().await.unwrap().forget();
        }
    };
    // A node becomes active just before its work starts, and `on_passive` only follows started
    // work.
    let (start_signal, mut started) = watch::channel(false);
    let on_active = move |_| {
        start_signal.send_replace(true);
        pending()
    };
    let first = cluster.singleton("first");
    first.start(on_active, on_passive).unwrap();
    with_deadline("the work", started.changed()).await.unwrap();
    let leaver = cluster.clone();
    let leave = tokio::spawn(async move { leaver.leave().await });
    with_deadline("its end", stopping.acquire())
        .await
        .unwrap()
        .forget();
    let second = cluster.singleton("second");
    let second = second.start(|_| pending(), |_| async {});
    may_stop.add_permits(1);
    with_deadline("the node to leave", leave).await.unwrap();
    assert!(matches!(second, Err(LeadershipError::Left)), "{second:?}");

    let restarted = node
        .cluster(
            ClusterConfig::lan()
                .expect(1)
                .join([node.name().as_str()])
                .in_memory(),
        )
        .await
        .unwrap();
    let third = restarted.singleton("first");
    let third = third.start(|_| pending(), |_| async {}).unwrap();
    let active = with_deadline("the work", third.wait_until_active()).await;
    assert!(active.is_some());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_singleton_deactivates_before_failover() {
    let fixture = Fixture::with_session(SESSION).await;
    let history = History::default();
    let singleton_on = |at: usize| fixture.clusters[at].singleton("db");
    // The node stays on standby after the handle is dropped.
    drop(start_standby(&singleton_on(2), 2, &history));
    let (first, token) = next_active(&history, None).await;
    assert_eq!(first, 2);
    let mut standbys: Vec<_> = (0..2)
        .map(|at| start_standby(&singleton_on(at), at, &history))
        .collect();
    fixture.cut().await;
    let (second, token) = next_active(&history, Some(token)).await;
    assert_eq!(
        history.lock().unwrap()[2],
        Event::Passive(2, PassiveReason::Lost)
    );
    check(&history);

    // Without the cluster process, a lost claim would go unreported, so the standby also exits.
    fixture.kill(second);
    let standby = standbys.remove(second);
    let reason = with_deadline(
        "its end",
        fixture.nodes[second].wait_for_exit(standby.pid()),
    )
    .await;
    assert!(!reason.is_atom("normal"), "{reason}");
    eventually("the end of the work", || {
        let history = history.lock().unwrap();
        let lost = Event::Passive(second, PassiveReason::Lost);
        history.contains(&lost).then_some(())
    })
    .await;
    assert_ne!(standby.is_active(), Some(token));
    check(&history);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_work_observes_deactivation() {
    let fixture = Fixture::with_session(SESSION).await;
    let history = History::default();
    let (holds, held) = std::sync::mpsc::channel::<()>();
    let (started, held) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(held)));
    let start_signal = Arc::clone(&started);
    let on_active = move |_| {
        let (held, started) = (Arc::clone(&held), Arc::clone(&start_signal));
        async move {
            started.store(true, Ordering::SeqCst);
            // Returns when the sender is dropped.
            let _ = held.lock().unwrap().recv();
            std::future::pending().await
        }
    };
    let passive_history = Arc::clone(&history);
    let on_passive = move |reason| {
        let history = Arc::clone(&passive_history);
        async move { history.lock().unwrap().push(Event::Passive(2, reason)) }
    };
    let cut_off = fixture.clusters[2].singleton("db");
    cut_off.start(on_active, on_passive).unwrap();
    eventually("the work", || started.load(Ordering::SeqCst).then_some(())).await;
    fixture.cut().await;
    start_standby(&fixture.clusters[0].singleton("db"), 0, &history);
    next_active(&history, None).await;
    drop(holds);
    let lost = Event::Passive(2, PassiveReason::Lost);
    let is_notified = || history.lock().unwrap().contains(&lost).then_some(());
    eventually("it is told", is_notified).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn eventual_singleton_runs_per_side_until_heal() {
    let a = start(NAMES[0], &[]).await;
    let b = start(NAMES[1], &[(NAMES[0], a.port())]).await;
    let (mut clusters, mut standbys) = (Vec::new(), Vec::new());
    let history = History::default();
    for (at, node) in [&a, &b].into_iter().enumerate() {
        let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
        // An application's resolver would end both copies.
        cluster.registry().resolve_with(|_| async { Keep::Neither });
        let singleton = cluster.singleton("db").eventual().meta(&at).unwrap();
        standbys.push(start_standby(
            &singleton.settle(Duration::from_millis(100)),
            at,
            &history,
        ));
        clusters.push(cluster);
    }
    let singleton = |at: usize| clusters[at].singleton("db").eventual();
    for standby in &standbys {
        let active = with_deadline("both are active", standby.wait_until_active());
        assert_eq!(active.await, Some(Token(0)));
    }
    let restarted = singleton(0).start(|_| async { Ok(()) }, |_| async {});
    assert!(matches!(
        restarted,
        Err(LeadershipError::AlreadyStarted { .. })
    ));

    // One node stops its work gracefully, and sees the other as active.
    b.connect(NAMES[0]).await.unwrap();
    let other = eventually("a passive node", || {
        let history = history.lock().unwrap();
        history.iter().find_map(|event| match event {
            Event::Passive(at, PassiveReason::Lost) => Some(*at),
            _ => None,
        })
    })
    .await;
    let survivor = 1 - other;
    for at in 0..2 {
        let is_survivor = |found: &SingletonHolder| found.pid == *standbys[survivor].pid();
        let found = eventually("the same node", || {
            singleton(at).active().filter(is_survivor)
        })
        .await;
        assert_eq!(found.meta, Term::from(survivor as i64));
    }
    assert_eq!(standbys[survivor].is_active(), Some(Token(0)));

    // It stays on standby, and later takes over.
    assert!(standbys[other].is_active().is_none());
    let handle = singleton(other);
    assert!(
        with_deadline("the end", handle.step_down(DEADLINE))
            .await
            .unwrap()
    );
    let expected = [
        Event::Dropped(survivor, Token(0)),
        Event::Passive(survivor, PassiveReason::StepDown),
        Event::Active(other, Token(0)),
    ];
    let is_recorded = || history.lock().unwrap().ends_with(&expected).then_some(());
    eventually("the other node", is_recorded).await;
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_work_moves_to_another_node() {
    let fixture = Fixture::start().await;
    let history: History<(usize, &str)> = History::default();
    let mut standbys = Vec::new();
    for (at, cluster) in fixture.clusters.iter().enumerate() {
        let singleton = cluster.singleton("db").cooldown(DEADLINE).rejoin(false);
        let active_history = Arc::clone(&history);
        let on_active = move |_| {
            let history = Arc::clone(&active_history);
            async move {
                let failed = history.lock().unwrap().len();
                match failed {
                    0 => Err(Term::atom("no_disk")),
                    1 => panic!("on purpose"),
                    _ => {
                        history.lock().unwrap().push((at, "active"));
                        Ok(())
                    }
                }
            }
        };
        let passive_history = Arc::clone(&history);
        let on_passive = move |reason| {
            let history = Arc::clone(&passive_history);
            async move {
                let reason = match reason {
                    PassiveReason::Failed(reason) if reason.is_atom("no_disk") => "error",
                    PassiveReason::Failed(_) => "panic",
                    _ => "other",
                };
                history.lock().unwrap().push((at, reason));
            }
        };
        standbys.push(singleton.start(on_active, on_passive).unwrap());
    }
    let history = eventually("three attempts", || {
        let history = history.lock().unwrap();
        (history.len() == 3).then(|| history.clone())
    })
    .await;
    assert_eq!(
        history
            .iter()
            .map(|(_, description)| *description)
            .collect::<Vec<_>>(),
        ["error", "panic", "active"]
    );
    // Work that returns leaves its node active.
    let last = &standbys[history[2].0];
    let token = with_deadline("the active node", last.wait_until_active()).await;
    assert!(token.is_some());
    let mut nodes: Vec<usize> = history.iter().map(|(at, _)| *at).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [0, 1, 2]);

    // A killed standby also releases its claim.
    let singleton = fixture.clusters[0].singleton("db");
    fixture.nodes[history[2].0].send_exit(last.pid(), Term::atom("kill"));
    eventually("nobody", || singleton.active().is_none().then_some(())).await;
    assert!(!singleton.step_down(DEADLINE).await.unwrap());
    fixture.stop().await;
}

/// A BEAM cannot represent non-finite floats.
#[tokio::test]
async fn invalid_settings_are_rejected() {
    let (node, cluster) = single_node().await;
    let value = Term::tuple([Term::from(f64::NAN)]);
    let refused = cluster.kv().put_term("k", &value).await;
    assert!(
        matches!(refused, Err(LeadershipError::Value(_))),
        "{refused:?}"
    );
    let refused = cluster.singleton("db").meta(&value);
    assert!(
        matches!(refused, Err(LeadershipError::Value(_))),
        "{refused:?}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn placement_requires_voters() {
    let node = start("alone@127.0.0.1", &[]).await;
    let cluster = node.cluster(ClusterConfig::lan()).await.unwrap();
    let refused = cluster
        .singleton("db")
        .start(|_| async { Ok(()) }, |_| async {});
    assert!(
        matches!(refused, Err(LeadershipError::NoGroup)),
        "{refused:?}"
    );
    // `main` prints a returned error with `Debug`.
    let error = refused.unwrap_err();
    for text in [error.to_string(), format!("{error:?}")] {
        assert!(text.contains("Singleton::eventual"), "{text}");
        assert!(text.contains("consistency: :eventual"), "{text}");
    }
    node.stop().await;
}
