use super::*;

fn pid_on(node: &'static str, id: u32) -> Pid {
    Pid {
        node: Atom::of(node),
        id,
        serial: 0,
        creation: 1,
    }
}

/// A local pid. Id 1 is the scope's process.
fn local_pid(id: u32) -> Pid {
    pid_on("a@h", id)
}

/// A pid on the peer's node. Id 1 is the scope's process.
fn peer(id: u32) -> Pid {
    pid_on("b@h", id)
}

fn group(name: &'static str) -> Term {
    Term::atom(name)
}

fn join(name: &'static str, pids: impl Into<Vec<Pid>>) -> Event {
    Event::Join {
        group: group(name),
        pids: pids.into(),
    }
}

fn leave(name: &'static str, pids: impl Into<Vec<Pid>>) -> Event {
    Event::Leave {
        group: group(name),
        pids: pids.into(),
    }
}

fn sync(groups: impl IntoIterator<Item = (&'static str, Vec<Pid>)>) -> Event {
    Event::Received(Message::Sync {
        peer: peer(1),
        groups: groups
            .into_iter()
            .map(|(name, pids)| (group(name), pids))
            .collect(),
    })
}

fn discover() -> Event {
    Event::Received(Message::Discover(peer(1)))
}

fn joined(name: &'static str, pids: impl Into<Vec<Pid>>) -> Action {
    Action::Change(Change::Join {
        group: group(name),
        pids: pids.into(),
    })
}

fn left(name: &'static str, pids: impl Into<Vec<Pid>>) -> Action {
    Action::Change(Change::Leave {
        group: group(name),
        pids: pids.into(),
    })
}

fn to_peer(message: Message) -> Action {
    Action::Send {
        to: peer(1),
        message,
    }
}

fn own_sync(groups: impl IntoIterator<Item = (&'static str, Vec<Pid>)>) -> Action {
    to_peer(Message::Sync {
        peer: local_pid(1),
        groups: groups
            .into_iter()
            .map(|(name, pids)| (group(name), pids))
            .collect(),
    })
}

/// A scope with one synced peer.
fn with_peer() -> Scope {
    let mut scope = Scope::new(local_pid(1));
    scope.step(discover());
    scope.step(sync([]));
    scope
}

#[test]
fn nodeup_sends_discover() {
    let mut scope = Scope::new(local_pid(1));
    assert_eq!(
        scope.step(Event::NodeUp(Atom::of("b@h"))),
        [Action::Discover(Atom::of("b@h"))]
    );
}

#[test]
fn discover_syncs_new_and_known_peers() {
    let mut scope = Scope::new(local_pid(1));
    scope.step(join("g", [local_pid(2), local_pid(2)]));
    let all = own_sync([("g", vec![local_pid(2), local_pid(2)])]);
    assert_eq!(
        scope.step(discover()),
        [
            Action::Monitor(peer(1)),
            all.clone(),
            to_peer(Message::Discover(local_pid(1)))
        ]
    );
    assert_eq!(scope.step(discover()), [all]);
}

#[test]
fn unsolicited_sync_is_answered_before_updates() {
    let mut scope = Scope::new(local_pid(1));
    scope.step(join("g", [local_pid(2)]));
    assert_eq!(
        scope.step(sync([("g", vec![peer(2)])])),
        [
            Action::Monitor(peer(1)),
            own_sync([("g", vec![local_pid(2)])]),
            joined("g", [peer(2)])
        ]
    );
    assert_eq!(scope.step(sync([("g", vec![peer(2)])])), []);
    let leave_message = to_peer(Message::Leave {
        peer: local_pid(1),
        pids: vec![local_pid(2)],
        groups: vec![group("g")],
    });
    assert_eq!(
        scope.step(leave("g", [local_pid(2)])).last(),
        Some(&leave_message)
    );
}

#[test]
fn disconnect_clears_peer_state() {
    let mut scope = with_peer();
    scope.step(join("g", [local_pid(2)]));
    scope.step(sync([("g", vec![peer(2)])]));
    assert_eq!(
        scope.step(Event::NodeDown(Atom::of("b@h"))),
        [Action::Demonitor(peer(1)), left("g", [peer(2)])]
    );
    // The peer may know this scope again by now, but none of its groups.
    assert_eq!(
        scope.step(leave("g", [local_pid(2)])),
        [Action::Demonitor(local_pid(2)), left("g", [local_pid(2)])]
    );
    assert_eq!(scope.step(Event::NodeDown(Atom::of("c@h"))), []);
    assert_eq!(scope.step(Event::Down(peer(1))), []);
}

#[test]
fn process_joins_twice_and_leaves_twice() {
    let mut scope = with_peer();
    let join_message = |pids: Vec<Pid>| {
        to_peer(Message::Join {
            peer: local_pid(1),
            group: group("g"),
            pids,
        })
    };
    let leave_message = |pids: Vec<Pid>| {
        to_peer(Message::Leave {
            peer: local_pid(1),
            pids,
            groups: vec![group("g")],
        })
    };
    assert_eq!(
        scope.step(join("g", [local_pid(2)])),
        [
            Action::Monitor(local_pid(2)),
            joined("g", [local_pid(2)]),
            join_message(vec![local_pid(2)])
        ]
    );
    assert_eq!(
        scope.step(join("g", [local_pid(2), local_pid(3)])),
        [
            Action::Monitor(local_pid(3)),
            joined("g", [local_pid(2), local_pid(3)]),
            join_message(vec![local_pid(2), local_pid(3)])
        ]
    );
    assert_eq!(
        scope.step(leave("g", [local_pid(2)])),
        [left("g", [local_pid(2)]), leave_message(vec![local_pid(2)])]
    );
    // Only members leave.
    assert_eq!(
        scope.step(leave("g", [local_pid(2), local_pid(2), local_pid(9)])),
        [
            Action::Demonitor(local_pid(2)),
            left("g", [local_pid(2)]),
            leave_message(vec![local_pid(2)])
        ]
    );
    assert_eq!(scope.step(leave("g", [local_pid(2)])), []);
    assert_eq!(scope.step(leave("never", [local_pid(3)])), []);
    assert_eq!(scope.step(join("g", [])), []);
}

#[test]
fn exit_sends_one_leave_for_all_groups() {
    let mut scope = with_peer();
    scope.step(join("g", [local_pid(2), local_pid(2)]));
    scope.step(join("h", [local_pid(2), local_pid(3)]));
    let mut actions = scope.step(Event::Down(local_pid(2)));
    let Some(Action::Send {
        to,
        message: Message::Leave { peer, pids, groups },
    }) = actions.pop()
    else {
        panic!("the last action is a leave: {actions:?}");
    };
    assert_eq!(
        (to, peer, pids),
        (self::peer(1), local_pid(1), vec![local_pid(2)])
    );
    let count = |name| groups.iter().filter(|other| **other == group(name)).count();
    assert_eq!((groups.len(), count("g"), count("h")), (3, 2, 1));
    assert!(actions.contains(&left("g", [local_pid(2), local_pid(2)])));
    assert!(actions.contains(&left("h", [local_pid(2)])));
    assert_eq!(scope.step(Event::Down(local_pid(2))), []);
    assert_eq!(scope.capacity(), MEMBERSHIPS_MAX - 1);
}

#[test]
fn remote_joins_and_leaves_apply() {
    let mut scope = with_peer();
    let join = |pids: Vec<Pid>| {
        Event::Received(Message::Join {
            peer: peer(1),
            group: group("g"),
            pids,
        })
    };
    let leave = |pids: Vec<Pid>, names: &[&'static str]| {
        Event::Received(Message::Leave {
            peer: peer(1),
            pids,
            groups: names.iter().map(|name| group(name)).collect(),
        })
    };
    assert_eq!(
        scope.step(join(vec![peer(2), peer(3), peer(2)])),
        [joined("g", [peer(2), peer(3), peer(2)])]
    );
    assert_eq!(
        scope.step(leave(vec![peer(2)], &["g", "g", "g", "h"])),
        [left("g", [peer(2)]), left("g", [peer(2)])]
    );
    assert_eq!(scope.step(Event::Down(peer(1))), [left("g", [peer(3)])]);
    // Stale messages from before the peer exited.
    assert_eq!(scope.step(join(vec![peer(2)])), []);
    assert_eq!(scope.step(leave(vec![peer(3)], &["g"])), []);
}

#[test]
fn sync_replaces_peer_state() {
    let mut scope = with_peer();
    scope.step(sync([("g", vec![peer(2), peer(2)]), ("h", vec![peer(3)])]));
    let mut actions = scope.step(sync([
        ("g", vec![peer(2), peer(4)]),
        ("i", vec![peer(5)]),
        ("none", vec![]),
    ]));
    actions.sort_by_key(|action| format!("{action:?}"));
    assert_eq!(
        actions,
        [
            joined("g", [peer(4)]),
            joined("i", [peer(5)]),
            left("g", [peer(2)]),
            left("h", [peer(3)]),
        ]
    );
    assert_eq!(
        scope.step(sync([("g", vec![peer(4), peer(2)]), ("i", vec![peer(5)])])),
        []
    );
}

#[test]
fn peer_may_report_only_own_processes() {
    let mut scope = with_peer();
    assert_eq!(
        scope.step(sync([("g", vec![local_pid(2), pid_on("c@h", 2), peer(2)])])),
        [joined("g", [peer(2)])]
    );
    // A node is not its own peer.
    assert_eq!(
        scope.step(Event::Received(Message::Discover(local_pid(7)))),
        []
    );
}

#[test]
fn scope_restart_keeps_local_members_and_resyncs() {
    let mut scope = with_peer();
    scope.step(join("g", [local_pid(2)]));
    scope.step(sync([("g", vec![peer(2)])]));
    assert_eq!(
        scope.step(Event::Restarted(local_pid(9))),
        [left("g", [peer(2)]), Action::Monitor(local_pid(2))]
    );
    let actions = scope.step(discover());
    let all = Message::Sync {
        peer: local_pid(9),
        groups: vec![(group("g"), vec![local_pid(2)])],
    };
    assert_eq!(
        actions,
        [
            Action::Monitor(peer(1)),
            to_peer(all),
            to_peer(Message::Discover(local_pid(9)))
        ]
    );
}

#[test]
fn peer_state_is_bounded() {
    let mut scope = with_peer();
    let many = |count: usize| {
        Event::Received(Message::Join {
            peer: peer(1),
            group: group("g"),
            pids: vec![peer(2); count],
        })
    };
    scope.step(many(PEER_MEMBERSHIPS_MAX - 1));
    assert_eq!(scope.step(many(3)), [joined("g", [peer(2)])]);
    assert_eq!(scope.step(many(1)), []);
}
