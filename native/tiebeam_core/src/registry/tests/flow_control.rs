//! Replication keeps flowing under load when no message is lost.

use core::ops::Range;

use super::*;

/// An owner, `a@h`, and its peer, `b@h`, which is up to date.
fn pair() -> (Node, Node) {
    let mut owner = Node::new("a@h", Limits::default());
    let mut peer = Node::new("b@h", Limits::default());
    let (hello, reply) = (owner.up("b@h"), peer.up("a@h"));
    let served = deliver(&mut owner, "b@h", reply);
    exchange(&mut owner, &mut peer, hello);
    exchange(&mut owner, &mut peer, served);
    (owner, peer)
}

/// Returns the messages that `to` sends in reply.
fn deliver(to: &mut Node, from: &str, ready: Ready) -> Ready {
    let mut replies = Ready::default();
    for (_, bytes) in ready.messages {
        replies.messages.extend(to.receive(from, &bytes).messages);
    }
    replies
}

/// Delivers the owner's messages, and all replies in both directions.
fn exchange(owner: &mut Node, peer: &mut Node, mut ready: Ready) {
    while !ready.messages.is_empty() {
        ready = deliver(owner, "b@h", deliver(peer, "a@h", ready));
    }
}

/// Registers the names in one turn, and returns its messages.
fn register_all(owner: &mut Node, names: Range<usize>) -> Ready {
    let mut turn = Ready::default();
    for number in names {
        let ready = owner.register(&format!("{number:0100}"), "pid");
        turn.messages.extend(ready.messages);
    }
    turn.messages.extend(owner.wake().messages);
    turn
}

#[test]
fn reminder_replays_only_after_loss() {
    for lost in [false, true] {
        let (mut owner, mut peer) = pair();
        let first = register_all(&mut owner, 0..1);
        if !lost {
            exchange(&mut owner, &mut peer, first);
        }
        owner.now = owner.now + ANNOUNCE_DELAY;
        let replies = sent(&deliver(&mut peer, "a@h", register_all(&mut owner, 1..2)));
        let requests = |reply| {
            matches!(
                reply,
                &Message::Ack {
                    wants_more: true,
                    ..
                }
            )
        };
        assert_eq!(replies.iter().any(requests), lost, "{replies:?}");
    }
}

#[test]
fn replication_resumes_after_stale_request() {
    // From less than one window to several.
    for in_flight in [1, 500, 2_000, 5_000] {
        let (mut owner, mut peer) = pair();
        let mut request = Ready::default();
        peer.registry
            .connected(peer.now, &name("a@h"), &mut request);

        let crossing = register_all(&mut owner, 0..in_flight);
        let replay = deliver(&mut owner, "b@h", request);
        exchange(&mut owner, &mut peer, crossing);
        exchange(&mut owner, &mut peer, replay);
        let later = register_all(&mut owner, in_flight..in_flight + 10);
        exchange(&mut owner, &mut peer, later);

        peer.now = peer.now + ACKNOWLEDGE_AFTER;
        let resumed = deliver(&mut owner, "b@h", peer.wake());
        exchange(&mut owner, &mut peer, resumed);
        assert_eq!(peer.registry.entries_of(&name("a@h")), in_flight + 10);
    }
}

#[test]
fn announcements_exclude_unflushed_operations() {
    let triggers: [fn(&mut Node) -> Ready; 3] = [
        |owner| owner.up("c@h"),
        |owner| {
            let mut ready = Ready::default();
            owner
                .registry
                .connected(owner.now, &name("b@h"), &mut ready);
            ready
        },
        |owner| {
            let instance_id = InstanceId {
                creation: 1,
                epoch: 0,
            };
            owner.deliver(
                "b@h",
                &Message::Compare {
                    instance_id,
                    request_id: 1,
                    ranges: Vec::new(),
                },
            )
        },
    ];
    for trigger in triggers {
        let (mut owner, _) = pair();
        register_all(&mut owner, 0..2);
        owner.register("unflushed", "pid");
        let messages = sent(&trigger(&mut owner));
        let announced = matches!(
            messages[0],
            Message::Operations {
                from: 2,
                head: 2,
                ..
            }
        );
        assert!(announced, "{messages:?}");
    }
}

/// The peer misses more exits than the log retains, and learns of them from a comparison.
#[test]
fn comparison_drops_names_in_bounded_steps() {
    const NAMES: usize = 20_000;
    for kept in [0, 40, 5_000] {
        let limits = Limits {
            log: 64,
            ..Limits::default()
        };
        let mut owner = Node::new("a@h", limits);
        let mut peer = Node::new("b@h", Limits::default());
        for number in 0..NAMES {
            owner.register(
                &format!("{number}"),
                if number < kept { "kept" } else { "gone" },
            );
        }
        let (hello, request) = (owner.up("b@h"), peer.up("a@h"));
        let served = deliver(&mut owner, "b@h", request);
        exchange(&mut owner, &mut peer, hello);
        exchange(&mut owner, &mut peer, served);
        assert_eq!(peer.registry.entries_of(&name("a@h")), NAMES);

        let mut lost = Ready::default();
        owner
            .registry
            .exited(owner.now, &b"gone"[..].into(), &mut lost);
        while owner.registry.items.len() > kept {
            owner.wake();
        }
        let mut request = Ready::default();
        peer.registry
            .connected(peer.now, &name("a@h"), &mut request);
        let mut removed = 0;
        while !request.messages.is_empty() {
            let replies = deliver(&mut owner, "b@h", core::mem::take(&mut request));
            for (_, bytes) in replies.messages {
                let step = peer.receive("a@h", &bytes);
                assert!(step.names.len() < 2_000, "{}", step.names.len());
                removed += step.names.len();
                request.messages.extend(step.messages);
            }
        }
        assert_eq!(removed, NAMES - kept);
        assert!(peer.registry.rows().all(|row| *row.pid == *b"kept"));
        assert!(peer.registry.is_quiet());
        peer.registry.check();
    }
}
