//! `start_child` for a child that has lost its name, as after racing starts on two nodes, or has
//! given it up.

use tiebeam_node::testing::eventually;
use tiebeam_node::{ChildError, ChildStatus, Restart, SupervisorRef};

use super::*;

struct Room;

impl GenServer for Room {
    type Call = ();
    type Cast = ();
    type Reply = ();
}

/// A room that unregisters its name when it is called, and replies whether that succeeded.
struct ClosingRoom(Registry, String);

impl GenServer for ClosingRoom {
    type Call = ();
    type Cast = ();
    type Reply = bool;

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<bool> {
        Answer::Reply(self.0.unregister(&self.1).await.is_ok())
    }
}

/// A node whose rooms have all lost their names to a process on another.
struct Loser {
    nodes: [Node; 2],
    names: Registry,
    supervisor: SupervisorRef,
    winner: Process,
}

impl Loser {
    /// Returns the rooms' pids too.
    async fn start(ids: &[&str], room: impl Fn(&Registry, &str) -> ChildSpec) -> (Self, Vec<Pid>) {
        let a = start("a", &[]).await;
        let b = start("b", &[&a]).await;
        let other_names = a.cluster(tolerant_config()).await.unwrap().registry();
        let names = b.cluster(tolerant_config()).await.unwrap().registry();
        let winner = a.spawn_anonymous().unwrap();
        for id in ids {
            other_names.register(*id, winner.pid()).await.unwrap();
        }
        // Advances the logical clock, so that the registrations on b are the younger ones.
        let other = b.spawn_anonymous().unwrap();
        for name in 0..10 {
            names.register(name, other.pid()).await.unwrap();
        }
        let supervisor = Supervisor::new(Strategy::OneForOne);
        let supervisor = supervisor.start(&b).await.unwrap();
        let mut pids = Vec::new();
        for id in ids {
            pids.push(supervisor.start_child(room(&names, id)).await.unwrap());
        }
        b.connect(A).await.unwrap();
        for id in ids {
            await_registered(&names, *id, winner.pid()).await;
        }
        let loser = Self {
            nodes: [a, b],
            names,
            supervisor,
            winner,
        };
        (loser, pids)
    }
}

fn room(id: &str) -> ChildSpec {
    ChildSpec::server(id, || Room)
}

fn notified() -> RegisterOptions {
    RegisterOptions::new().on_conflict(OnConflict::Notify)
}

/// A room that traps exits, and reports its termination.
struct TrappingRoom(tokio::sync::mpsc::UnboundedSender<()>);

impl GenServer for TrappingRoom {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process.trap_exit(true);
        Ok(())
    }

    async fn terminate(&mut self, _: &Term, _: &Process) {
        self.0.send(()).unwrap();
    }
}

#[tokio::test]
async fn extended_duplicates_stop_even_if_they_trap_exits() {
    let (terminated, mut terminations) = tokio::sync::mpsc::unbounded_channel();
    let deaf = |mut process: Process| async move {
        process.trap_exit(true);
        while process.recv().await.is_some() {}
        Ok(())
    };
    let spec = |names: &Registry, id: &str| {
        let terminated = terminated.clone();
        let child = match id {
            "plain" => room(id),
            "trapping" => ChildSpec::server(id, move || TrappingRoom(terminated.clone())),
            _ => ChildSpec::process(id, deaf),
        };
        child.restart(Restart::Transient).registered(names, id)
    };
    let (loser, pids) = Loser::start(&["plain", "trapping", "deaf"], spec).await;
    with_deadline("terminate", terminations.recv()).await;
    for pid in &pids {
        with_deadline("the exit", loser.nodes[1].wait_for_exit(pid)).await;
    }
    assert_eq!(loser.supervisor.count_children().await.unwrap().specs, 3);
    stop(loser.nodes).await;
}

#[tokio::test]
async fn running_child_is_registered_again_once_its_name_is_free() {
    let meta = notified().meta(&7).unwrap();
    let spec = |names: &Registry, id: &str| room(id).registered_with(names, id, meta.clone());
    let (loser, pids) = Loser::start(&["lobby"], spec).await;
    let (names, supervisor) = (&loser.names, &loser.supervisor);
    let running = Err(ChildError::AlreadyStarted(pids[0].clone()));
    assert_eq!(supervisor.start_child(spec(names, "lobby")).await, running);
    assert_eq!(names.whereis("lobby").as_ref(), Some(loser.winner.pid()));

    drop(loser.winner);
    free(names, "lobby").await;
    for other in [room("lobby"), room("lobby").registered(names, "hall")] {
        assert_eq!(supervisor.start_child(other).await, running);
        assert!(names.whereis("lobby").or(names.whereis("hall")).is_none());
    }
    assert_eq!(supervisor.start_child(spec(names, "lobby")).await, running);
    let found = names.lookup("lobby").unwrap();
    assert_eq!((&found.pid, found.meta()), (&pids[0], Ok(7)));
    stop(loser.nodes).await;
}

#[tokio::test]
async fn child_that_gave_up_its_name_is_not_registered_again() {
    let spec = |names: &Registry, id: &str| {
        let (registry, name) = (names.clone(), id.to_owned());
        let room = move || ClosingRoom(registry.clone(), name.clone());
        ChildSpec::server(id, room).registered_with(names, id, notified())
    };
    let ids = ["closing", "regained", "bystander"];
    let (loser, pids) = Loser::start(&ids, spec).await;
    let (names, supervisor) = (&loser.names, &loser.supervisor);
    let reopen = async |id: &str| {
        let started = supervisor.start_child(spec(names, id)).await;
        assert!(matches!(started, Err(ChildError::AlreadyStarted(_))));
        names.whereis(id)
    };

    supervisor.start_child(spec(names, "held")).await.unwrap();
    names.unregister("held").await.unwrap();
    assert_eq!(reopen("held").await, None);

    let closed = loser.nodes[1].call(&pids[0], &(), DEADLINE).await;
    assert!(matches!(closed, Ok(false)));
    drop(loser.winner);
    for id in ids {
        free(names, id).await;
    }
    assert_eq!(reopen("closing").await, None);

    assert_eq!(reopen("regained").await.as_ref(), Some(&pids[1]));
    names.unregister("regained").await.unwrap();
    assert_eq!(reopen("regained").await, None);

    // Another process gives up the name, not the child.
    let other = loser.nodes[1].spawn_anonymous().unwrap();
    names.register("bystander", other.pid()).await.unwrap();
    names.unregister("bystander").await.unwrap();
    assert_eq!(reopen("bystander").await.as_ref(), Some(&pids[2]));
    stop(loser.nodes).await;
}

#[tokio::test]
async fn failed_unregister_by_another_caller_does_not_cost_a_child_its_name() {
    let spec = |names: &Registry, id: &str| room(id).registered_with(names, id, notified());
    let ids = ["taken", "free"];
    let (loser, pids) = Loser::start(&ids, spec).await;
    let (names, supervisor) = (&loser.names, &loser.supervisor);
    names.unregister("taken").await.unwrap_err();
    drop(loser.winner);
    for id in ids {
        free(names, id).await;
    }
    names.unregister("free").await.unwrap_err();
    for (id, pid) in ids.into_iter().zip(pids) {
        let started = supervisor.start_child(spec(names, id)).await;
        assert_eq!(started, Err(ChildError::AlreadyStarted(pid.clone())));
        assert_eq!(names.whereis(id), Some(pid), "{id}");
    }
    stop(loser.nodes).await;
}

#[tokio::test]
async fn only_a_child_that_a_conflict_has_ended_is_replaced() {
    let spec = |names: &Registry, id: &str| {
        let (on_conflict, restart) = match id {
            "transient" => (OnConflict::Exit, Restart::Transient),
            "crashed" => (OnConflict::Notify, Restart::Permanent),
            _ => (OnConflict::Exit, Restart::Permanent),
        };
        let options = RegisterOptions::new().on_conflict(on_conflict);
        let room = room(id).restart(restart);
        room.registered_with(names, id, options)
    };
    let ids = ["crashed", "permanent", "transient", "early", "terminated"];
    let (loser, pids) = Loser::start(&ids, spec).await;
    let (names, supervisor) = (&loser.names, &loser.supervisor);
    loser.nodes[1].send_exit(&pids[0], Term::atom("kill"));
    eventually("all are down", async || {
        let children = supervisor.which_children().await.unwrap();
        children.iter().all(|it| it.status == ChildStatus::Down)
    })
    .await;
    supervisor.terminate_child("terminated").await.unwrap();
    let taken = Term::tuple([Term::atom("already_started"), loser.winner.pid().into()]);
    let early = supervisor.start_child(spec(names, "early")).await;
    assert_eq!(early, Err(ChildError::Start(taken)));

    drop(loser.winner);
    for id in &ids[..4] {
        free(names, *id).await;
        let pid = supervisor.start_child(spec(names, id)).await.unwrap();
        assert_eq!(names.whereis(*id), Some(pid));
    }
    let terminated = supervisor.start_child(spec(names, "terminated")).await;
    assert_eq!(terminated, Err(ChildError::AlreadyPresent));
    assert_eq!(supervisor.count_children().await.unwrap().specs, ids.len());
    stop(loser.nodes).await;
}
