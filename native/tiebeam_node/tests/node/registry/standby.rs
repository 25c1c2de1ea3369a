//! A successor that starts beside the holder of its name, as in a rollout.

use tiebeam_node::testing::eventually;

use super::*;

struct Idle;

impl GenServer for Idle {
    type Call = ();
    type Cast = ();
    type Reply = ();
}

fn child(id: &str) -> ChildSpec {
    ChildSpec::server(id, || Idle)
}

fn standby() -> RegisterOptions {
    RegisterOptions::new().on_conflict(OnConflict::Standby)
}

#[tokio::test]
async fn only_standbys_take_over_the_names_that_they_lose_at_the_join() {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let old_names = a.cluster(settings()).await.unwrap().registry();
    let names = b.cluster(settings()).await.unwrap().registry();
    let old = a.spawn_anonymous().unwrap();
    let all = ["alone", "added", "restarted", "plain", "meta", "asked"];
    for name in all {
        old_names.register(name, old.pid()).await.unwrap();
    }
    // Advances the logical clock, so that the registrations on b are the younger ones.
    let other = b.spawn_anonymous().unwrap();
    for name in 0..10 {
        names.register(name, other.pid()).await.unwrap();
    }
    let meta = RegisterOptions::new().meta(&1).unwrap();
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(child("plain").registered(&names, "plain"))
        .child(child("meta").registered_with(&names, "meta", meta));
    let supervisor = supervisor.start(&b).await.unwrap();
    for on_demand in [
        child("added").registered(&names, "added"),
        child("restarted").registered(&names, "restarted"),
        child("asked").registered_with(&names, "asked", standby()),
    ] {
        supervisor.start_child(on_demand).await.unwrap();
    }
    supervisor.terminate_child("restarted").await.unwrap();
    supervisor.restart_child("restarted").await.unwrap();
    b.start_registered_server(&names, "alone", Idle)
        .await
        .unwrap();
    let successors = all.map(|name| (name, names.whereis(name).unwrap()));

    b.connect(A).await.unwrap();
    for name in all {
        await_registered(&names, name, old.pid()).await;
    }
    let (duplicates, standbys) = successors.split_at(3);
    for (_, pid) in duplicates {
        with_deadline("the exit", b.wait_for_exit(pid)).await;
    }
    // Only a child that is neither running nor restarting can be deleted.
    for id in ["added", "restarted"] {
        eventually("it is down", async || supervisor.delete_child(id).await).await;
    }
    drop(old);
    for (name, pid) in standbys {
        await_registered(&old_names, *name, pid).await;
    }
    for (name, _) in duplicates {
        free(&names, *name).await;
        // A standby would have taken the name as soon as it was free.
        names.register(*name, other.pid()).await.unwrap();
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn child_started_on_demand_stays_down_if_its_name_is_taken_at_a_restart() {
    let ([a, b], clusters) = pair_of(tolerant_config).await;
    let [other_names, names] = clusters.map(|cluster| cluster.registry());
    let supervisor = Supervisor::new(Strategy::OneForOne).child(child("sibling"));
    let supervisor = supervisor.start(&b).await.unwrap();
    let sibling = supervisor.child("sibling").await;
    let session = child("session").registered(&names, "session");
    let pid = supervisor.start_child(session).await.unwrap();
    await_registered(&other_names, "session", &pid).await;
    names.unregister("session").await.unwrap();
    free(&other_names, "session").await;
    let holder = a.spawn_anonymous().unwrap();
    other_names.register("session", holder.pid()).await.unwrap();
    await_registered(&names, "session", holder.pid()).await;

    b.send_exit(&pid, Term::atom("kill"));
    // Only a child that is neither running nor restarting can be deleted.
    eventually("it is down", async || {
        supervisor.delete_child("session").await
    })
    .await;
    assert_eq!(supervisor.child("sibling").await, sibling);
    stop([a, b]).await;
}

#[tokio::test]
async fn child_stands_by_for_a_taken_name_across_restarts() {
    let ([a, b], clusters) = pair_of(tolerant_config).await;
    let [old_names, names] = clusters.map(|cluster| cluster.registry());
    let old = a.spawn_anonymous().unwrap();
    old_names.register("db", old.pid()).await.unwrap();
    await_registered(&names, "db", old.pid()).await;

    // One failed start would exceed the intensity.
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .intensity(20, DEADLINE)
        .child(child("db").registered(&names, "db"));
    let supervisor = supervisor.start(&b).await.unwrap();
    let mut pid = supervisor.child("db").await.unwrap();
    for _ in 0..20 {
        b.send_exit(&pid, Term::atom("kill"));
        let restarted = async || supervisor.child("db").await.filter(|new| *new != pid);
        pid = eventually("the restart", restarted).await;
    }
    assert_eq!(names.whereis("db").as_ref(), Some(old.pid()));
    drop(old);
    await_registered(&old_names, "db", &pid).await;
    stop([a, b]).await;
}

#[tokio::test]
async fn callers_that_need_the_name_now_get_no_standby() {
    let ([a, b], clusters) = pair_of(tolerant_config).await;
    let [old_names, names] = clusters.map(|cluster| cluster.registry());
    let (old, new) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    old_names.register("db", old.pid()).await.unwrap();
    await_registered(&names, "db", old.pid()).await;

    let retried = names.register_with_retry("db", new.pid(), standby(), Duration::ZERO);
    assert!(matches!(retried.await, Err(RegistryError::Taken { .. })));
    let error = b
        .start_registered_server(&names, "db", Idle)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("already_started"), "{error}");
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .start(&b)
        .await
        .unwrap();
    let error = supervisor
        .start_child(child("db").registered(&names, "db"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("already_started"), "{error}");

    let explicit = child("db").registered_with(&names, "db", standby());
    let pid = supervisor.start_child(explicit).await.unwrap();
    drop(old);
    await_registered(&old_names, "db", &pid).await;
    stop([a, b]).await;
}
