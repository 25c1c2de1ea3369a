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
