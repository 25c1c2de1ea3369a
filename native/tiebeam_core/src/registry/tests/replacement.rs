//! Replacing registrations, in each order in which their messages can arrive.

use super::*;

const NODES: [&str; 3] = ["a@h", "b@h", "c@h"];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Three connected nodes, with the effects of each. A message stays there until it is delivered.
struct Trio {
    nodes: [Node; 3],
    out: [Ready; 3],
}

impl Trio {
    /// Each node's clock is an hour behind the previous one's.
    fn new() -> Self {
        let mut trio = Self {
            nodes: NODES.map(|node| Node::new(node, Limits::default())),
            out: Default::default(),
        };
        for (index, node) in trio.nodes.iter_mut().enumerate() {
            let micros = (10 - index as u64) * 3_600_000_000;
            node.registry.set_wall_clock(node.now, micros);
            for peer in NODES {
                trio.out[index].append(node.up(peer));
            }
        }
        trio.converge();
        trio
    }

    fn register(&mut self, node: usize, pid: &str, rank: Replace) {
        let mut command = registration("n", pid);
        if let Command::Register { replace, .. } = &mut command {
            *replace = rank;
        }
        let out = self.nodes[node].submit(command);
        assert_eq!(replies(&out), [&Answer::Done]);
        self.out[node].append(out);
    }

    /// Returns whether there were any messages.
    fn deliver(&mut self, from: usize, to: usize) -> bool {
        for _ in 0..3 {
            self.out[from].append(self.nodes[from].wake());
        }
        let messages = &mut self.out[from].messages;
        let due: Vec<_> = (messages.extract_if(.., |it| it.0 == name(NODES[to]))).collect();
        for (_, bytes) in &due {
            let out = self.nodes[to].receive(NODES[from], bytes);
            self.out[to].append(self.nodes[to].check(out, true));
        }
        !due.is_empty()
    }

    fn converge(&mut self) {
        while (0..9)
            .filter(|pair| self.deliver(pair / 3, pair % 3))
            .count()
            > 0
        {}
    }

    fn down(&mut self, at: usize, node: usize, departure: Departure) {
        let Node { registry, now, .. } = &mut self.nodes[at];
        registry.down(*now, &name(NODES[node]), departure, &mut self.out[at]);
    }

    /// The holders that a node's table has had, with "-" for none.
    fn holders(&self, node: usize) -> Vec<&str> {
        let holders = self.out[node].names.iter().map(|change| match change {
            Change::Registered(entry) | Change::Replaced { entry, .. } => {
                str::from_utf8(&entry.pid).unwrap()
            }
            _ => "-",
        });
        holders.collect()
    }

    fn losers(&self) -> Vec<(&str, bool)> {
        let tasks = self.out.iter().flat_map(|out| &out.tasks);
        let losers = tasks.map(|task| match task {
            Task::Lost(loss) => (str::from_utf8(&loss.pid).unwrap(), loss.is_replaced),
            other => panic!("{other:?}"),
        });
        losers.collect()
    }

    /// Asserts that nothing but one registration is left of the name.
    fn assert_settled(&mut self, holder: &str) {
        self.converge();
        for node in &self.nodes {
            assert_eq!(node.pid("n"), Some(holder.into()));
            assert!(
                node.registry
                    .names
                    .single(&Key::name_in("s", b"n"))
                    .is_some()
            );
            assert!(node.registry.vacated.is_empty());
            node.registry.check();
        }
    }
}

#[test]
fn name_changes_hands_once_although_the_withdrawal_overtakes() {
    for (first, node) in [(Replace::No, A), (Replace::No, B), (Replace::Yes, B)] {
        let mut trio = Trio::new();
        trio.register(A, "old", first);
        trio.converge();
        trio.register(node, "new", Replace::Yes);
        trio.deliver(node, A);
        assert_eq!(trio.losers(), [("old", true)], "without a liveness query");
        trio.deliver(A, C);
        trio.assert_settled("new");
        for node in [A, B, C] {
            assert_eq!(trio.holders(node), ["old", "new"]);
        }
        assert_eq!(trio.losers().len(), 1);
    }
}

#[test]
fn row_goes_if_the_successor_never_arrives() {
    for has_departed in [false, true] {
        let mut trio = Trio::new();
        trio.register(A, "old", Replace::No);
        trio.converge();
        trio.register(B, "new", Replace::Yes);
        trio.deliver(B, A);
        trio.deliver(A, C);
        match has_departed {
            true => trio.down(C, A, Departure::Down),
            false => trio.nodes[C].now = trio.nodes[C].now + Limits::default().ask_timeout,
        }
        trio.deliver(C, A);
        assert_eq!(trio.holders(C), ["old", "-"]);
    }
}

#[test]
fn concurrent_registrations_rank_by_kind_and_then_by_age() {
    for (on_a, on_b, winner) in [
        (Replace::Yes, Replace::No, "a"),
        (Replace::No, Replace::Yes, "b"),
        (Replace::Yes, Replace::Yes, "a"),
        (Replace::Restore { stamp: 1 }, Replace::Yes, "b"),
        (Replace::Restore { stamp: 1 }, Replace::No, "a"),
        (Replace::No, Replace::No, "b"),
    ] {
        let mut trio = Trio::new();
        trio.register(A, "a", on_a);
        trio.register(B, "b", on_b);
        trio.assert_settled(winner);
        let is_replaced = (on_a, on_b) != (Replace::No, Replace::No);
        assert!(matches!(trio.losers()[..], [(_, reason)] if reason == is_replaced));
        let loser = &trio.nodes[usize::from(winner == "a")].registry;
        assert_eq!(
            (loser.conflicts, loser.replacements),
            (u64::from(!is_replaced), u64::from(is_replaced))
        );
    }
}

#[test]
fn hidden_holder_does_not_return() {
    for first in [Replace::No, Replace::Yes] {
        let mut trio = Trio::new();
        trio.register(A, "old", first);
        trio.converge();
        trio.down(B, A, Departure::Down);
        trio.down(C, A, Departure::Down);
        trio.register(B, "new", Replace::Yes);
        trio.deliver(B, C);
        for node in [B, C] {
            trio.out[node].append(trio.nodes[node].up(NODES[A]));
        }
        for _ in 0..3 {
            trio.deliver(C, A);
            trio.deliver(A, C);
        }
        trio.assert_settled("new");
        assert_eq!(trio.holders(C), ["old", "-", "new"]);
    }
}

#[test]
fn third_node_upholds_a_replacement_whose_node_is_gone() {
    for departure in [Departure::Down, Departure::Restarted] {
        let mut trio = Trio::new();
        trio.register(A, "old", Replace::No);
        trio.converge();
        trio.register(B, "new", Replace::Yes);
        trio.deliver(B, C);
        trio.down(C, B, departure);
        trio.deliver(C, A);
        trio.deliver(A, C);
        assert_eq!(trio.holders(C), ["old", "new", "-"]);
        assert_eq!(trio.losers(), [("old", true)]);
        assert_eq!(trio.nodes[C].registry.items.len(), 0);
    }
}
