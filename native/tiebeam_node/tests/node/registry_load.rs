//! Many subscribers or names cost a node no lock.

use std::time::Duration;

use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{ClusterConfig, RegistryEvent, ServiceChange, ServiceFilter, ServiceOptions};
use tokio::task::JoinSet;

const DEADLINE: Duration = Duration::from_secs(60);

/// Three nodes whose timeouts tolerate a loaded machine.
async fn start() -> TestCluster {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let config = ClusterConfig::lan().join(names).voters(names).in_memory();
    TestCluster::start_with(3, |_, _| config.clone().session(Duration::from_secs(10))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_subscribers_cost_no_lock() {
    const SUBSCRIBERS: usize = 500;
    const WORKERS: usize = 50;
    let nodes = start().await;
    let web = nodes.handle(0);
    let lock = web.locks().acquire("lock", None).await.unwrap();
    let (mut up, mut down) = (JoinSet::new(), JoinSet::new());
    for _ in 0..SUBSCRIBERS {
        let mut changes = web.services().watch(ServiceFilter::any());
        let mut events = web.groups().scope("services").subscribe();
        up.spawn(async move {
            for _ in 0..WORKERS {
                assert!(matches!(changes.recv().await, Some(ServiceChange::Up(_))));
                assert!(matches!(
                    events.recv().await,
                    Some(RegistryEvent::Joined { .. })
                ));
            }
            (changes, events)
        });
    }
    let mut workers = Vec::new();
    for _ in 0..WORKERS {
        let worker = nodes.node(1).spawn_anonymous().unwrap();
        let services = nodes.handle(1).services();
        services
            .register("worker", worker.pid(), ServiceOptions::new())
            .await
            .unwrap();
        workers.push(worker);
    }
    for (mut changes, mut events) in tokio::time::timeout(DEADLINE, up.join_all()).await.unwrap() {
        down.spawn(async move {
            for _ in 0..WORKERS {
                assert!(matches!(changes.recv().await, Some(ServiceChange::Down(_))));
                assert!(matches!(
                    events.recv().await,
                    Some(RegistryEvent::Left { .. })
                ));
            }
        });
    }
    drop(workers);
    tokio::time::timeout(DEADLINE, down.join_all())
        .await
        .unwrap();
    assert!(lock.is_held());
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_mass_exit_and_departure_cost_no_lock() {
    const DEVICES: i64 = 8_000;
    let nodes = start().await;
    let mut locks = Vec::new();
    for (index, handle) in nodes.handles().iter().enumerate() {
        let name = format!("lock {index}");
        locks.push(handle.locks().acquire(name.as_str(), None).await.unwrap());
    }
    // The node that stops must not be the leader.
    let leader = nodes.handle(0).leader().current().unwrap().0;
    let gateway = usize::from(leader.as_str() == nodes.node(0).name().as_str());
    let mut connecting = JoinSet::new();
    for id in 0..DEVICES {
        let device = nodes.node(gateway).spawn_anonymous().unwrap();
        let registry = nodes.handle(gateway).registry();
        connecting.spawn(async move {
            registry.register(id, device.pid()).await.unwrap();
            device
        });
    }
    let mut devices = connecting.join_all().await;
    let registry = nodes.handle(2).registry();
    eventually("all names", async || registry.count() == devices.len()).await;

    devices.truncate(2_000);
    eventually("the exits", async || registry.count() == devices.len()).await;
    assert!(locks.iter().all(|lock| lock.is_held()));

    drop(locks.remove(gateway));
    nodes.stop_node(gateway).await;
    eventually("the departure", async || registry.count() == 0).await;
    assert_eq!(registry.names(), []);
    assert!(locks.iter().all(|lock| lock.is_held()));
}
