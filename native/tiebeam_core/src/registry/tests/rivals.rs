//! A process loses its name only to one that is alive.

use super::*;
use crate::registry::rivals::MAX_IN_FLIGHT;

/// Two connected nodes. Each has registered `names` names, `a` first, and has not sent them yet.
fn conflicting(names: usize, policy: OnConflict, resolver: bool) -> [Node; 2] {
    let mut nodes = ["a@h", "b@h"].map(|node| Node::new(node, Limits::default()));
    for (node, (pid, peer)) in nodes.iter_mut().zip([("older", "b@h"), ("younger", "a@h")]) {
        node.up(peer);
        for number in 0..names {
            let mut command = registration(&format!("n{number}"), pid);
            if let Command::Register {
                on_conflict,
                resolve,
                ..
            } = &mut command
            {
                (*on_conflict, *resolve) = (policy, resolver);
            }
            node.submit(command);
        }
    }
    nodes
}

/// Exchanges messages until there are none, and returns the tasks of both nodes. A node's process
/// is alive unless its index is `exited`, but only a check reveals that.
fn converge(nodes: &mut [Node; 2], exited: Option<usize>) -> Vec<Task> {
    let mut tasks = Vec::new();
    let mut inboxes: [Vec<(NodeName, Vec<u8>)>; 2] = Default::default();
    loop {
        for (index, from) in ["b@h", "a@h"].into_iter().enumerate() {
            let node = &mut nodes[index];
            let mut out = node.wake();
            for (_, bytes) in core::mem::take(&mut inboxes[index]) {
                let received = node.receive(from, &bytes);
                out.append(node.check(received, exited != Some(index)));
            }
            out.append(node.wake());
            assert!(queries(&out) <= MAX_IN_FLIGHT);
            tasks.extend(out.tasks);
            inboxes[1 - index].extend(out.messages);
        }
        if inboxes.iter().all(Vec::is_empty) {
            return tasks;
        }
    }
}

fn queries(ready: &Ready) -> usize {
    let is_query = |message: &&Message| matches!(message, Message::Query { .. });
    sent(ready).iter().filter(is_query).count()
}

#[test]
fn exited_process_wins_no_conflict() {
    for policy in [OnConflict::Exit, OnConflict::Notify, OnConflict::Standby] {
        for (resolver, exited, survivor) in [
            (false, 0, "younger"),
            (true, 0, "younger"),
            (true, 1, "older"),
        ] {
            let mut nodes = conflicting(1, policy, resolver);
            let tasks = converge(&mut nodes, Some(exited));
            assert_eq!(tasks, [], "{policy:?}, resolver: {resolver}");
            for node in &nodes {
                assert_eq!(node.pid("n0"), Some(survivor.into()));
                node.registry.check();
            }
        }
    }
}

#[test]
fn verdict_for_a_process_that_has_exited_is_void() {
    for (keep, exited, survivor) in [(Keep::Older, 0, "younger"), (Keep::Younger, 1, "older")] {
        let mut nodes = conflicting(1, OnConflict::Exit, true);
        let [Task::Resolve { id, .. }] = converge(&mut nodes, None)[..] else {
            panic!("the resolver was not called once");
        };
        let ([a, b], mut out) = (&mut nodes, Ready::default());
        a.registry.resolved(a.now, id, keep, &mut out);
        assert_eq!(out.tasks, []);
        // The next turn of `a` repeats a query that was lost.
        a.now = a.now + Duration::from_secs(1);
        b.now = a.now;
        assert_eq!(converge(&mut nodes, Some(exited)), []);
        for node in &nodes {
            assert_eq!(node.pid("n0"), Some(survivor.into()));
        }
    }
}

#[test]
fn many_conflicts_are_confirmed_in_windows() {
    let names = 3 * MAX_IN_FLIGHT + 1;
    let mut nodes = conflicting(names, OnConflict::Notify, false);
    assert_eq!(converge(&mut nodes, None).len(), names);
    for node in &nodes {
        assert!(node.registry.rows().all(|row| *row.pid == *b"older"));
        assert!(node.registry.is_quiet());
    }
}

#[test]
fn name_is_kept_until_the_rival_is_confirmed() {
    let [mut a, mut b] = conflicting(1, OnConflict::Exit, false);
    let first = b.deliver("a@h", &sent(&a.wake()).remove(0));
    assert_eq!((queries(&first), &first.names[..]), (1, &[][..]));
    for _ in 0..10 {
        b.now = b.now + Duration::from_secs(1);
        let out = b.wake();
        assert_eq!((queries(&out), &out.tasks[..]), (1, &[][..]));
    }
    assert_eq!(b.pid("n0"), Some("younger".into()));
    assert!(matches!(b.confirm("a@h", first).tasks[..], [Task::Lost(_)]));
}

#[test]
fn confirmation_does_not_count_against_a_later_registration() {
    let [mut a, mut b] = conflicting(1, OnConflict::Exit, false);
    let first = b.deliver("a@h", &sent(&a.wake()).remove(0));
    let mut out = Ready::default();
    b.registry.exited(b.now, &b"younger"[..].into(), &mut out);
    let mut claim = registration("n0", "latest");
    if let Command::Register { claimed, .. } = &mut claim {
        *claimed = true;
    }
    b.submit(claim);
    let out = b.confirm("a@h", first);
    assert_eq!((queries(&out), &out.tasks[..]), (2, &[][..]));
}

#[test]
fn one_live_process_per_node_stands_by_for_a_taken_name() {
    let stand_by = |node: &mut Node, pid, is_previous_alive| {
        let mut command = registration("n0", pid);
        if let Command::Register { on_conflict, .. } = &mut command {
            *on_conflict = OnConflict::Standby;
        }
        let out = node.submit(command);
        let out = node.check(out, is_previous_alive);
        node.confirm("a@h", out)
    };
    let mut nodes = conflicting(1, OnConflict::Notify, false);
    converge(&mut nodes, None);

    let out = stand_by(&mut nodes[1], "first", true);
    assert_eq!(replies(&out), [&Answer::Done]);
    assert!(matches!(&out.tasks[..], [Task::Lost(loss)] if *loss.pid == *b"first"));
    for node in &mut nodes {
        let out = stand_by(node, "duplicate", true);
        assert!(matches!(replies(&out)[..], [Answer::Taken { .. }]));
    }
    let out = stand_by(&mut nodes[1], "restarted", false);
    assert_eq!(replies(&out), [&Answer::Done]);
    assert_eq!(nodes[1].pid("n0"), Some("older".into()));

    nodes[0].submit(Command::Unregister {
        scope: "s".into(),
        name: b"n0"[..].into(),
        pid: None,
    });
    assert!(matches!(
        converge(&mut nodes, None)[..],
        [Task::Promoted { .. }]
    ));
    for node in &nodes {
        assert_eq!(node.pid("n0"), Some("restarted".into()));
        node.registry.check();
    }
}
