//! Integration tests of the state machines: membership changes reach the registry, and registry
//! effects reach the driver.

mod activity;
mod bootstrap;
mod capacity;
mod disks;
mod forced_start;
mod joining;
mod meetings;
mod outage;
mod serving;
mod unresponsive;
mod world;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use crate::raft::{MemberId, group};
use crate::registry::{self, Change, Departure, Key, OnConflict};
use crate::{
    Answer, CallId, Cluster, Command, Config, Event, Instant, Kind, NodeName, Ready, Task, Why,
};

fn name(text: &str) -> NodeName {
    NodeName::parse(text).unwrap()
}

fn cluster(node: &str, kind: Kind) -> Cluster {
    Cluster::new(Config::new(name(node), 1, kind)).unwrap()
}

fn step(cluster: &mut Cluster, millis: u64, event: Event) -> Ready {
    cluster.handle(Instant::from_millis(millis), event);
    cluster.ready()
}

fn register(name: &str, pid: &str) -> Event {
    Event::Asked {
        call: CallId(1),
        command: Command::Registry(registry::Command::Register {
            scope: "default".into(),
            name: name.as_bytes().into(),
            pid: pid.as_bytes().into(),
            meta: b""[..].into(),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: false,
            replace: registry::Replace::No,
        }),
    }
}

/// Relays messages between `a` and `b`, waking both, until they are idle. Returns their remaining
/// effects.
fn exchange(a: &mut Cluster, b: &mut Cluster, millis: u64, first: Ready) -> [Ready; 2] {
    let (node_a, node_b) = (a.view().me().node.clone(), b.view().me().node.clone());
    let mut all = [first, Ready::default()];
    for _ in 0..20 {
        for (local, remote, from) in [(0, 1, &node_a), (1, 0, &node_b)] {
            for (_, bytes) in core::mem::take(&mut all[local].messages) {
                let from = from.clone();
                let receiver = if remote == 1 { &mut *b } else { &mut *a };
                all[remote].append(step(receiver, millis, Event::Received { from, bytes }));
            }
        }
        all[0].append(step(a, millis, Event::Woke));
        all[1].append(step(b, millis, Event::Woke));
    }
    all
}

fn connect(a: &mut Cluster, b: &mut Cluster) -> [Ready; 2] {
    let (to_a, to_b) = (a.view().me().node.clone(), b.view().me().node.clone());
    let first = step(
        a,
        5,
        Event::Connected {
            to: to_b,
            visible: true,
        },
    );
    let mut output = step(
        b,
        5,
        Event::Connected {
            to: to_a,
            visible: true,
        },
    );
    let [rest_b, rest_a] = exchange(b, a, 5, core::mem::take(&mut output));
    let [mut all_a, mut all_b] = exchange(a, b, 5, first);
    all_a.append(rest_a);
    all_b.append(rest_b);
    [all_a, all_b]
}

/// A driver offloads long steps, so it must know about them in advance.
#[test]
fn large_purge_runs_in_separate_step() {
    let (mut a, mut b) = (cluster("a@h", Kind::Rust), cluster("b@h", Kind::Beam));
    for number in 0..=super::FEW_ENTRIES {
        step(&mut a, 1, register(&format!("{number}"), "p1"));
    }
    connect(&mut a, &mut b);
    let names = b.view().entries().count();
    assert!(names > super::FEW_ENTRIES && !b.is_long());

    let leave = Event::Asked {
        call: CallId(2),
        command: Command::Leave,
    };
    for (_, bytes) in step(&mut a, 7, leave).messages {
        let from = name("a@h");
        let notified = step(&mut b, 7, Event::Received { from, bytes });
        assert!(notified.names.is_empty());
    }
    assert!(b.is_long());
    assert_eq!(b.deadline(), Some(Instant::from_millis(7)));
    let notified = step(&mut b, 7, Event::Woke);
    assert!(
        matches!(&notified.names[..], [Change::Purged { keys, .. }] if keys.len() == names),
        "{notified:?}"
    );
    assert!(!b.is_long());
}

/// A driver holds the notice of a departure back meanwhile.
#[test]
fn purge_is_pending_from_the_notice_to_the_last_batch() {
    for count in [1, super::FEW_ENTRIES + 1, 1_500] {
        let (mut a, mut b) = (cluster("a@h", Kind::Rust), cluster("b@h", Kind::Beam));
        for number in 0..count {
            step(&mut a, 1, register(&format!("{number}"), "p1"));
        }
        connect(&mut a, &mut b);
        assert!(!b.is_purging());
        let mut remaining = b.view().entries().count();
        assert_eq!(remaining, count);

        let leave = Event::Asked {
            call: CallId(2),
            command: Command::Leave,
        };
        let mut purged = |b: &mut Cluster, event| {
            let ready = step(b, 7, event);
            for change in ready.names {
                if let Change::Purged { keys, .. } = change {
                    remaining -= keys.len();
                }
            }
            for batch in ready.purge_batches {
                remaining -= batch.keys.len();
            }
            remaining == 0
        };
        let mut is_purged = false;
        for (_, bytes) in step(&mut a, 7, leave).messages {
            let from = name("a@h");
            is_purged = purged(&mut b, Event::Received { from, bytes });
        }
        while !is_purged {
            assert!(b.is_purging());
            is_purged = purged(&mut b, Event::Woke);
        }
        assert!(!b.is_purging());
    }
}

#[test]
fn every_join_of_a_burst_is_sent_with_its_reply() {
    let (mut a, mut b) = (cluster("a@h", Kind::Rust), cluster("b@h", Kind::Beam));
    connect(&mut a, &mut b);
    for number in 0..200_u8 {
        // A stream of names exhausts the pacer.
        a.handle(Instant::from_millis(6), register(&format!("{number}"), "p"));
        let command = Command::Registry(registry::Command::Join {
            scope: "default".into(),
            group: [number].into(),
            pid: b"p"[..].into(),
            meta: b""[..].into(),
        });
        let call = CallId(2);
        a.handle(Instant::from_millis(6), Event::Asked { call, command });
        if number < 100 {
            a.handle(Instant::from_millis(6), Event::Woke);
        }
        let ready = a.ready();
        assert_eq!(ready.answers.len(), 2);
        for (_, bytes) in ready.messages {
            let from = name("a@h");
            b.handle(Instant::from_millis(6), Event::Received { from, bytes });
        }
        assert_eq!(b.view().entries().count(), 2 * (usize::from(number) + 1));
    }
}

#[test]
fn name_replicates_and_leaves_with_its_node() {
    let (mut a, mut b) = (cluster("a@h", Kind::Rust), cluster("b@h", Kind::Beam));
    let local = step(&mut a, 1, register("before", "p1"));
    assert!(matches!(&local.names[..], [Change::Registered(_)]));
    let reply = Answer::Registry(registry::Answer::Done);
    assert_eq!(local.answers, [(CallId(1), reply)]);

    let [_, seen] = connect(&mut a, &mut b);
    assert!(
        matches!(&seen.names[..], [Change::Registered(entry)] if entry.key.name() == b"before" && entry.node == name("a@h")),
        "{seen:?}"
    );
    let first = step(&mut a, 6, register("after", "p2"));
    let [_, seen] = exchange(&mut a, &mut b, 6, first);
    assert!(matches!(&seen.names[..], [Change::Registered(entry)] if entry.key.name() == b"after"));
    assert_eq!(b.view().entries().count(), 2);

    let first = step(
        &mut a,
        7,
        Event::Exited {
            pid: b"p2"[..].into(),
        },
    );
    let [_, seen] = exchange(&mut a, &mut b, 7, first);
    assert!(matches!(&seen.names[..], [Change::Unregistered { .. }]));

    let leave = Event::Asked {
        call: CallId(2),
        command: Command::Leave,
    };
    let first = step(&mut a, 8, leave);
    let [_, seen] = exchange(&mut a, &mut b, 8, first);
    assert!(matches!(
        &seen.names[..],
        [Change::Purged { node, creation: 1, departure: Departure::Left, .. }] if *node == name("a@h")
    ));
    assert_eq!(b.view().entries().count(), 0);
    let late = step(&mut a, 9, register("too late", "p3"));
    assert_eq!(late.answers, [(CallId(1), Answer::Left)]);
}

#[test]
fn invalid_registry_message_is_ignored() {
    let mut a = cluster("a@h", Kind::Rust);
    let ignored = step(
        &mut a,
        1,
        Event::Received {
            from: name("b@h"),
            bytes: [&registry::PREFIX[..], &[99]].concat(),
        },
    );
    assert!(ignored.notices.iter().any(|notice| matches!(
        notice,
        crate::Notice::Ignored {
            why: Why::MalformedEntry(_),
            ..
        }
    )));
}

/// Members on a virtual clock. They connect on demand unless partitioned.
struct Net {
    now: u64,
    sequence: u64,
    clusters: BTreeMap<NodeName, Cluster>,
    links: BTreeMap<(NodeName, NodeName), u64>,
    cut: BTreeSet<(NodeName, NodeName)>,
    queue: BTreeMap<(u64, u64), (NodeName, Option<u64>, Event)>,
    tables: BTreeMap<NodeName, BTreeMap<Key, Vec<u8>>>,
    losses: Vec<(NodeName, Key)>,
    /// The Raft voters. They persist nothing.
    voters: Vec<NodeName>,
    /// Raft reports from all nodes, in order.
    reports: Vec<(NodeName, group::Report)>,
}

fn pair(a: &NodeName, b: &NodeName) -> (NodeName, NodeName) {
    (a.min(b).clone(), a.max(b).clone())
}

impl Net {
    fn new() -> Self {
        Self::with_voters(Vec::new())
    }

    fn with_voters(voters: Vec<NodeName>) -> Self {
        let mut net = Self {
            now: 0,
            sequence: 0,
            clusters: BTreeMap::new(),
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            queue: BTreeMap::new(),
            tables: BTreeMap::new(),
            losses: Vec::new(),
            voters,
            reports: Vec::new(),
        };
        (0..3).for_each(|number| net.start(number, 1));
        net.run(10_000);
        net
    }

    fn start(&mut self, number: u64, creation: u32) {
        let node = name(&format!("n{number}@h"));
        let config = Config {
            join: vec![name("n0@h"), name("n1@h"), name("n2@h")],
            seed: number,
            timing: crate::Timing::fast(),
            leadership: (!self.voters.is_empty()).then(|| group::Config {
                member: MemberId(number + 100 * u64::from(creation)),
                voters: group::Voters::Named(self.voters.clone()),
                timing: group::Timing::LAN,
                stored: group::Stored::default(),
            }),
            ..Config::new(node.clone(), creation, Kind::Rust)
        };
        self.tables.insert(node.clone(), BTreeMap::new());
        self.clusters
            .insert(node.clone(), Cluster::new(config).unwrap());
        self.schedule(0, &node, None, Event::Woke);
    }

    fn schedule(&mut self, micros: u64, node: &NodeName, link: Option<u64>, event: Event) {
        self.sequence += 1;
        self.queue.insert(
            (self.now + micros, self.sequence),
            (node.clone(), link, event),
        );
    }

    fn disconnect(&mut self, a: &NodeName, b: &NodeName) {
        if self.links.remove(&pair(a, b)).is_some() {
            self.schedule(0, a, None, Event::Disconnected { from: b.clone() });
            self.schedule(0, b, None, Event::Disconnected { from: a.clone() });
        }
    }

    /// Steps one node, and wakes it at the end of its turn if it is due.
    fn step(&mut self, node: &NodeName, event: Event) {
        let now = Instant::from_micros(self.now);
        let Some(cluster) = self.clusters.get_mut(node) else {
            return;
        };
        cluster.handle(now, event);
        if cluster.deadline().is_some_and(|deadline| deadline <= now) {
            cluster.handle(now, Event::Woke);
        }
        let ready = cluster.ready();
        let table = self.tables.get_mut(node).expect("every node has a table");
        for change in ready.names {
            match change {
                Change::Registered(row) | Change::Updated(row) => {
                    table.insert(row.key, row.pid.to_vec());
                }
                Change::Replaced { entry, .. } => {
                    table.insert(entry.key, entry.pid.to_vec());
                }
                Change::Unregistered { key, .. } => {
                    table.remove(&key);
                }
                Change::Purged { node, .. } => {
                    table.retain(|_, pid| !pid.starts_with(node.as_str().as_bytes()));
                }
                _ => {}
            }
        }
        let reports = ready.reports.into_iter();
        self.reports
            .extend(reports.map(|report| (node.clone(), report)));
        for disk in ready.writes {
            let token = disk.write.token;
            self.schedule(0, node, None, Event::Persisted { token });
        }
        for question in ready.questions {
            if let crate::Question::Check { id, .. } = question {
                self.schedule(0, node, None, Event::Checked { id, alive: true });
            }
        }
        for (to, bytes) in ready.messages {
            self.send(node, &to, bytes);
        }
        for task in ready.tasks {
            if let Task::Lost(loss) = task {
                self.losses.push((node.clone(), loss.key));
            }
        }
    }

    fn send(&mut self, from: &NodeName, to: &NodeName, bytes: Vec<u8>) {
        let key = pair(from, to);
        if self.cut.contains(&key) || !self.clusters.contains_key(to) {
            return;
        }
        if let Some(&link) = self.links.get(&key) {
            let from = from.clone();
            return self.schedule(500, to, Some(link), Event::Received { from, bytes });
        }
        self.sequence += 1;
        self.links.insert(key, self.sequence);
        for (local, remote) in [(from, to), (to, from)] {
            let to = remote.clone();
            self.schedule(500, local, None, Event::Connected { to, visible: true });
        }
    }

    fn run(&mut self, millis: u64) {
        let end = self.now + millis * 1000;
        loop {
            let deadlines = self.clusters.iter().filter_map(|(node, cluster)| {
                Some((cluster.deadline()?.as_micros().max(self.now), node.clone()))
            });
            let due = deadlines.min();
            let next = self.queue.keys().next().map(|&(at, _)| at);
            match (next, due) {
                (Some(at), due) if at <= end && due.as_ref().is_none_or(|due| at <= due.0) => {
                    let Some((_, (node, link, event))) = self.queue.pop_first() else {
                        break;
                    };
                    self.now = at;
                    let open = match (&event, link) {
                        (Event::Received { from, .. }, Some(link)) => {
                            self.links.get(&pair(from, &node)) == Some(&link)
                        }
                        _ => true,
                    };
                    if open {
                        self.step(&node, event);
                    }
                }
                (_, Some((at, node))) if at <= end => {
                    self.now = at;
                    self.step(&node, Event::Woke);
                }
                _ => break,
            }
        }
        self.now = end;
    }

    fn register(&mut self, node: &str, description: &str) {
        self.step(
            &name(node),
            register(description, &format!("{node}/{description}")),
        );
    }
}

/// Membership and registry together: both sides of a netsplit register conflicting and distinct
/// names.
#[test]
fn names_are_unique_after_partition_heals() {
    const NAMES: u64 = 50;
    let mut net = Net::new();
    let nodes: Vec<NodeName> = net.clusters.keys().cloned().collect();
    net.register("n0@h", "before");
    net.run(1000);
    assert!(net.tables.values().all(|table| table.len() == 1));
    for other in [&nodes[1], &nodes[2]] {
        net.cut.insert(pair(&nodes[0], other));
        net.disconnect(&nodes[0], other);
    }
    net.run(30_000);
    assert_eq!(net.tables[&nodes[1]].len(), 0, "its node is down");
    for number in 0..NAMES {
        net.register("n0@h", &format!("shared {number}"));
        net.register("n0@h", &format!("left {number}"));
        net.register("n2@h", &format!("shared {number}"));
        net.register("n2@h", &format!("right {number}"));
    }
    net.run(1000);
    assert_eq!(net.tables[&nodes[1]].len() as u64, 2 * NAMES);
    net.cut.clear();
    net.run(60_000);
    let expected = &net.tables[&nodes[0]];
    assert_eq!(expected.len() as u64, 3 * NAMES + 1);
    assert!(net.tables.values().all(|table| table == expected));
    let notified: BTreeSet<_> = net.losses.iter().map(|(_, key)| key.clone()).collect();
    assert_eq!(
        (notified.len(), net.losses.len()),
        (NAMES as usize, NAMES as usize),
        "every loser is told once"
    );

    // After a crash and restart, every table has the new instance's entries and none of the old
    // ones.
    let crashed = nodes[2].clone();
    net.clusters.remove(&crashed);
    (0..2).for_each(|other| net.disconnect(&nodes[other], &crashed));
    net.run(1000);
    net.start(2, 2);
    net.register("n2@h", "again");
    net.run(60_000);
    let expected = &net.tables[&nodes[0]];
    let crashed_entries: Vec<_> = expected
        .iter()
        .filter(|(_, pid)| pid.starts_with(b"n2@h"))
        .collect();
    assert_eq!(crashed_entries.len(), 1, "{crashed_entries:?}");
    assert!(net.tables.values().all(|table| table == expected));
}

/// Membership and Raft together: the nodes connect and elect a leader, which transfers leadership
/// when it leaves.
#[test]
fn leaving_leader_transfers_leadership() {
    let voters: Vec<NodeName> = (0..3).map(|number| name(&format!("n{number}@h"))).collect();
    let mut net = Net::with_voters(voters);
    let leader_of = |net: &Net| {
        let lease = net
            .reports
            .iter()
            .rev()
            .find_map(|(node, output)| match output {
                group::Report::Lease {
                    until: Some(until), ..
                } if *until > Instant::from_micros(net.now) => Some(node.clone()),
                _ => None,
            });
        lease.expect("there is a leader")
    };
    let before = leader_of(&net);
    let leave = Event::Asked {
        call: CallId(1),
        command: Command::Leave,
    };
    net.step(&before, leave);
    net.run(200);
    assert_ne!(leader_of(&net), before);
    // It stays for three heartbeats, in case another voter is leaving too.
    net.run(50);
    let left = group::Report::Stopped(group::Stopped::Left);
    assert!(net.reports.contains(&(before, left)));
}
