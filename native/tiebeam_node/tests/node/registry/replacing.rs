//! Registrations that take a name from its holder.

use tiebeam_node::testing::eventually;

use super::*;

async fn next(events: &mut RegistryEvents) -> RegistryEvent {
    with_deadline("an event", events.recv()).await.unwrap()
}

#[tokio::test]
async fn name_changes_hands_in_one_event() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (name, mut events) = (Name::from("device"), on_b.registry().subscribe());
    let first = a.spawn_anonymous().unwrap();
    let exit = RegisterOptions::new().on_conflict(OnConflict::Exit);
    let names = on_a.registry();
    names.register_with(&name, first.pid(), exit).await.unwrap();
    assert!(matches!(
        next(&mut events).await,
        RegistryEvent::Registered { .. }
    ));

    let (names, mut was) = (on_b.registry(), first.pid().clone());
    let holders = [(); 2].map(|()| b.spawn_anonymous().unwrap());
    for pid in holders.iter().map(Process::pid) {
        let options = RegisterOptions::new().replace();
        names.register_with(&name, pid, options).await.unwrap();
        assert_eq!(names.whereis(&name).as_ref(), Some(pid));
        let (name, pid) = (name.clone(), pid.clone());
        let was = std::mem::replace(&mut was, pid.clone());
        assert_eq!(
            next(&mut events).await,
            RegistryEvent::Replaced { name, pid, was }
        );
    }
    let lost = RegistryEvent::Lost {
        name: name.clone(),
        pid: holders[0].pid().clone(),
        kept: Some(was.clone()),
    };
    assert_eq!(next(&mut events).await, lost);
    for cluster in [&on_a, &on_b] {
        eventually("it is counted", async || {
            cluster.metrics().name_replacements == 1
        })
        .await;
        assert_eq!(cluster.metrics().name_conflicts, 0);
    }
    eventually("the first holder exits", async || {
        !a.is_process_alive(first.pid())
    })
    .await;
    eventually("a agrees", async || {
        on_a.registry().whereis(&name).as_ref() == Some(&was)
    })
    .await;
}

#[tokio::test]
async fn supervised_child_replaces_only_in_its_first_start() {
    struct Idle;

    impl GenServer for Idle {
        type Call = ();
        type Cast = ();
        type Reply = ();
    }

    let node = start("a", &[]).await;
    let names = node.cluster(settings()).await.unwrap().registry();
    let holder = node.spawn_anonymous().unwrap();
    names.register("device", holder.pid()).await.unwrap();
    let options = RegisterOptions::new().replace();
    let child =
        ChildSpec::server("device", || Idle).registered_with(&names, "device", options.clone());
    let supervisor = Supervisor::new(Strategy::OneForOne);
    let supervisor = supervisor.start(&node).await.unwrap();
    let first = supervisor.start_child(child).await.unwrap();
    assert_eq!(names.whereis("device").as_ref(), Some(&first));

    names
        .register_with("device", holder.pid(), options)
        .await
        .unwrap();
    with_deadline("its exit", node.wait_for_exit(&first)).await;
    eventually("it stays down", async || {
        let children = supervisor.which_children().await.unwrap();
        children
            .iter()
            .all(|child| child.status == tiebeam_node::ChildStatus::Down)
    })
    .await;
    assert_eq!(names.whereis("device").as_ref(), Some(holder.pid()));
}

#[tokio::test]
async fn events_with_metadata_add_up_to_the_entries() {
    use std::collections::BTreeMap;
    use tiebeam_node::EntryEvents;

    async fn add_up(events: &mut EntryEvents, count: usize, totals: &mut BTreeMap<u8, i64>) {
        for _ in 0..count {
            let event = loop {
                let event = with_deadline("an event", events.recv()).await.unwrap();
                if event.previous.is_some() || event.current.is_some() {
                    break event;
                }
            };
            for (entry, change) in [(event.previous, -1), (event.current, 1)] {
                if let Some(entry) = entry {
                    *totals.entry(entry.meta().unwrap()).or_default() += change;
                }
            }
        }
        totals.retain(|_, total| *total != 0);
    }

    // The core lists the keys of a departed node at once, or in batches.
    for count in [3_u32, 1_500] {
        let ([a, b], [on_a, on_b]) = pair().await;
        let mut names = on_b.registry().subscribe().with_metadata();
        let mut groups = on_b.groups().subscribe().with_metadata();
        let [old, new] = [&a, &b].map(|node| node.spawn_anonymous().unwrap());
        let options = |customer: u8| RegisterOptions::new().meta(&customer).unwrap();
        let (registry, mut totals) = (on_a.registry(), BTreeMap::new());
        for name in 0..count {
            registry
                .register_with(name, old.pid(), options(1))
                .await
                .unwrap();
        }
        // A first sync would skip the changes that later ones overwrite.
        add_up(&mut names, count as usize, &mut totals).await;
        registry.update_meta(0, &2_u8).await.unwrap();
        registry.unregister(1).await.unwrap();
        on_a.groups()
            .join_with("g", old.pid(), &4_u8)
            .await
            .unwrap();
        add_up(&mut names, 2, &mut totals).await;
        add_up(&mut groups, 1, &mut totals).await;
        assert_eq!(totals, [(1, i64::from(count) - 2), (2, 1), (4, 1)].into());

        on_b.registry()
            .register_with(0, new.pid(), options(3).replace())
            .await
            .unwrap();
        on_a.leave().await;
        add_up(&mut names, count as usize - 1, &mut totals).await;
        add_up(&mut groups, 1, &mut totals).await;
        assert_eq!(totals, [(3, 1)].into());
    }
}
