//! A new peer sees an owner's current entries, and none of their history.

use super::*;

/// Exchanges messages until both are idle, and returns the changes to the peer's table.
fn sync(owner: &mut Node, peer: &mut Node) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut to_peer = owner.up("b@h").messages;
    let mut to_owner = peer.up("a@h").messages;
    while !to_peer.is_empty() || !to_owner.is_empty() {
        for (_, bytes) in to_owner.drain(..) {
            to_peer.extend(owner.receive("b@h", &bytes).messages);
        }
        for (_, bytes) in to_peer.drain(..) {
            let ready = peer.receive("a@h", &bytes);
            changes.extend(ready.names);
            to_owner.extend(ready.messages);
        }
    }
    assert!(peer.registry.is_quiet());
    changes
}

/// Returns an owner with one name, after `history`.
fn owner_after(history: impl FnOnce(&mut Node)) -> Node {
    let mut owner = Node::new("a@h", Limits::default());
    owner.register("kept", "pid");
    history(&mut owner);
    owner.wake();
    owner
}

fn exit(owner: &mut Node, pid: &str) {
    let (now, pid) = (owner.now, pid.as_bytes().into());
    owner.registry.exited(now, &pid, &mut Ready::default());
}

fn assert_shows_only_current_rows(owner: &Node, changes: &[Change]) {
    let rows: Vec<_> = owner.registry.rows().map(Change::Registered).collect();
    assert_eq!(changes, rows);
}

#[test]
fn new_peer_sees_no_history() {
    let histories: [fn(&mut Node); 4] = [
        |_| {},
        |owner| {
            owner.register("removed", "exited");
            exit(owner, "exited");
        },
        |owner| {
            owner.submit(Command::Join {
                scope: "s".into(),
                group: b"group"[..].into(),
                pid: b"exited"[..].into(),
                meta: b""[..].into(),
            });
            exit(owner, "exited");
        },
        |owner| {
            owner.submit(Command::Update {
                scope: "s".into(),
                name: b"kept"[..].into(),
                meta: b"updated"[..].into(),
            });
        },
    ];
    for history in histories {
        let mut owner = owner_after(history);
        let changes = sync(&mut owner, &mut Node::new("b@h", Limits::default()));
        assert_shows_only_current_rows(&owner, &changes);
    }
}

#[test]
fn restarted_peer_sees_no_history() {
    let mut owner = owner_after(|owner| drop(owner.register("removed", "exited")));
    sync(&mut owner, &mut Node::new("b@h", Limits::default()));
    exit(&mut owner, "exited");
    owner.wake();
    let changes = sync(&mut owner, &mut Node::new("b@h", Limits::default()));
    assert_shows_only_current_rows(&owner, &changes);
}
