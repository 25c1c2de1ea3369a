//! Many watchers and readers cost their node no lock, and change no order.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tiebeam_core::raft::fsm::MAX_WATCHES;
use tiebeam_node::{Consistency, Kv, KvChange, KvChanges, StateMachine};
use tokio::task::JoinSet;

use super::*;

async fn start() -> (TestCluster, Kv) {
    let nodes = TestCluster::start_with(1, |_, config| config.session(SESSION)).await;
    let kv = nodes.handle(0).kv().timeout(DEADLINE);
    (nodes, kv)
}

fn number(change: Option<KvChange>) -> u32 {
    match change {
        Some(KvChange::Put(entry)) => entry.value().unwrap(),
        other => panic!("expected a put, got {other:?}"),
    }
}

async fn watch_many(kv: &Kv, count: usize) -> Vec<KvChanges> {
    let watches = try_join_all((0..count).map(|_| kv.watch("flags/")));
    watches.await.unwrap()
}

#[tokio::test]
async fn extended_many_watchers_get_every_change_and_the_lock_is_kept() {
    const CHANGES: u32 = 100;
    let (nodes, kv) = start().await;
    let lock = nodes.handle(0).locks().acquire("lock", None).await.unwrap();
    let mut watchers = JoinSet::new();
    for mut changes in watch_many(&kv, MAX_WATCHES - 1).await {
        watchers.spawn(async move {
            for expected in 0..CHANGES {
                assert_eq!(number(changes.recv().await), expected);
            }
        });
    }
    let mut own = kv.watch("flags/").await.unwrap();
    for value in 0..CHANGES {
        kv.put("flags/all", &value).await.unwrap();
        let change = tokio::task::coop::unconstrained(own.recv()).now_or_never();
        assert_eq!(number(change.flatten()), value);
    }
    with_deadline("the changes", watchers.join_all()).await;
    assert!(lock.is_held());
}

#[tokio::test]
async fn later_watcher_of_a_prefix_gets_only_later_changes() {
    let (_nodes, kv) = start().await;
    let mut first = kv.watch("flags/").await.unwrap();
    kv.put("flags/all", &1).await.unwrap();
    let mut second = kv.watch("flags/").await.unwrap();
    kv.put("flags/all", &2).await.unwrap();
    assert_eq!(number(first.recv().await), 1);
    drop(first);
    kv.put("flags/all", &3).await.unwrap();
    for expected in [2, 3] {
        let change = with_deadline("a change", second.recv()).await;
        assert_eq!(number(change), expected);
    }
}

#[tokio::test]
async fn extended_many_lists_and_exports_are_served_and_the_lock_is_kept() {
    let (nodes, kv) = start().await;
    let lock = nodes.handle(0).locks().acquire("lock", None).await.unwrap();
    let puts = (0..1000).map(|number| kv.put(format!("settings/{number}"), &true));
    try_join_all(puts).await.unwrap();
    let mut readers = JoinSet::new();
    for consistency in [Consistency::Linearizable, Consistency::AtLeast(0)].repeat(1000) {
        let kv = kv.consistency(consistency);
        readers.spawn(async move { kv.list("settings/").await.unwrap().len() });
    }
    assert_eq!(readers.join_all().await, [1000; 2000]);
    let backups = try_join_all((0..1000).map(|_| kv.export())).await.unwrap();
    assert!(backups.iter().all(|backup| *backup == backups[0]));
    assert!(lock.is_held());
}

#[tokio::test]
async fn extended_long_listing_shows_one_revision() {
    let (_nodes, kv) = start().await;
    let puts = (0..1100).map(|number| kv.put(format!("job/finished/{number}"), &false));
    try_join_all(puts).await.unwrap();
    kv.put("job/active", &true).await.unwrap();
    // The job always has the first key or the last one.
    let writer = kv.clone();
    let mover = tokio::spawn(async move {
        for (from, to) in [("active", "waiting"), ("waiting", "active")].repeat(100) {
            writer.put(format!("job/{to}"), &true).await.unwrap();
            writer.delete(format!("job/{from}")).await.unwrap();
        }
    });
    while !mover.is_finished() {
        for consistency in [
            Consistency::Linearizable,
            Consistency::AtLeast(0),
            Consistency::Local,
        ] {
            let listed = kv.consistency(consistency).list("job/").await.unwrap();
            assert!((1101..=1102).contains(&listed.len()), "{consistency:?}");
        }
    }
    mover.await.unwrap();
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;

    fn handle_command(&mut self, count: u64) -> u64 {
        self.0 += count;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_of_a_state_machine_does_not_count_toward_the_limit() {
    let (nodes, kv) = start().await;
    let counter = |name| {
        let machine = nodes.handle(0).machine(name).start(Counter::default);
        machine.unwrap().timeout(DEADLINE)
    };
    let first = counter("first");
    assert_eq!(first.command(&1).await.unwrap(), 1);
    let watches = try_join_all((0..MAX_WATCHES).map(|number| kv.watch(format!("{number}/"))));
    let _watches = watches.await.unwrap();
    let excess = kv.watch("0/").await;
    assert!(matches!(excess, Err(LeadershipError::Busy { .. })));
    assert_eq!(counter("second").command(&2).await.unwrap(), 2);
}
