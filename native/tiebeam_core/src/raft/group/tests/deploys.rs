//! Rolling deploys: every node of a Raft group is replaced in turn, while clients write.
//!
//! New nodes have new or reused names, run with or without disks, and start before or after their
//! predecessors stop. The platform either waits for readiness or does not. Crashes and link cuts
//! occur in between, within the Raft group's fault tolerance. Finally, every acknowledged write
//! must be present, and the voter count must be restored.
//!
//! Each run is determined by its seed, which is printed.
//!
//! To replay, set `TIEBEAM_SEED=42` and run `cargo test -p tiebeam_core
//! group::tests::deploys::manual_replay -- --ignored --nocapture`. Add `TIEBEAM_SEEDS=1000` to run
//! the next 999 seeds too.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::leader::assert_one_leader;
use super::net::{Net, Recorded, get, node, put, text};
use super::seeds;
use crate::call_id::CallId;
#[cfg(feature = "mutants")]
use crate::raft::Mutation;
use crate::raft::group::{Answer, Read, Report, Voters};
use crate::time::{Duration, Instant};

const SEEDS: u64 = 60;

/// Interval between client writes, in milliseconds.
const PERIOD: u64 = 50;

/// Maximum gap between acknowledged writes in a fault-free deploy. Well above the duration of an
/// election here.
const MAX_WRITE_GAP: Duration = Duration::from_millis(500);

struct Deploy {
    net: Net,
    seed: u64,
    /// The number of voters.
    count: usize,
    voters: Voters,
    /// The running nodes, oldest first.
    running: Vec<char>,
    unused: Vec<char>,
    /// Whether the platform waits until a node is ready before it replaces the next one.
    awaits_readiness: bool,
    /// Whether to inject faults during the deploy.
    faults: bool,
    new_names: bool,
    disks: bool,
    /// Whether a new node starts before the old one stops.
    surge: bool,
    writes: BTreeMap<CallId, String>,
    acknowledged: Vec<String>,
    checked: usize,
    last: Instant,
    max_gap: Duration,
}

impl Deploy {
    fn new(seed: u64) -> Self {
        let mut net = Net::new(seed);
        let count = if net.random.below(2) == 0 { 3 } else { 5 };
        let mut chance = || net.random.below(2) == 0;
        let (awaits_readiness, faults, new_names, disks) = (chance(), chance(), chance(), chance());
        let surge = new_names && chance();
        let named = !new_names && chance();
        let unused: Vec<char> = ('a'..='z').chain('A'..='Z').rev().collect();
        let voters = if named {
            Voters::Named(unused.iter().rev().take(count).copied().map(node).collect())
        } else {
            Voters::Expect(count)
        };
        Self {
            last: net.now,
            net,
            seed,
            count,
            voters,
            running: Vec::new(),
            unused,
            awaits_readiness,
            faults,
            new_names,
            disks,
            surge,
            writes: BTreeMap::new(),
            acknowledged: Vec::new(),
            checked: 0,
            max_gap: Duration::ZERO,
        }
    }

    fn start(&mut self, name: char) {
        if !self.disks {
            self.net.diskless.insert(name);
        }
        self.net.start(name, self.voters.clone());
        self.running.push(name);
    }

    fn start_new(&mut self) -> char {
        let name = self.unused.pop().expect("there are names left");
        self.start(name);
        name
    }

    fn all_ready(&self) -> bool {
        self.running.iter().all(|&name| self.net.is_ready(name))
    }

    /// Advances time while clients write.
    fn pass(&mut self, millis: u64) {
        let end = self.net.now + Duration::from_millis(millis);
        while self.net.now < end {
            self.net
                .pass(PERIOD.min(end.since(self.net.now).as_micros().div_ceil(1000)));
            let at = self.net.random.below(self.running.len() as u64) as usize;
            let value = format!("{}", self.writes.len() + self.acknowledged.len());
            let next = self.net.next_call();
            self.writes.insert(next, value.clone());
            let timeout = Duration::from_secs(2);
            self.net
                .request_with_timeout(self.running[at], put(&value, &value), timeout);
            self.poll();
        }
    }

    fn poll(&mut self) {
        for (at, name, output) in &self.net.seen[self.checked..] {
            match output {
                Recorded::Reply { call, reply } => {
                    let Some(value) = self.writes.remove(call) else {
                        continue;
                    };
                    if matches!(reply, Answer::Done(_)) {
                        self.acknowledged.push(value);
                        self.max_gap = self.max_gap.max(at.since(self.last));
                        self.last = *at;
                    }
                }
                Recorded::Report(Report::Stopped(reason))
                    if *reason != crate::raft::group::Stopped::Left =>
                {
                    panic!("seed {}: {name} stopped: {reason}", self.seed)
                }
                _ => {}
            }
        }
        self.checked = self.net.seen.len();
    }

    fn until_ready(&mut self) {
        let end = self.net.now + Duration::from_secs(100);
        while !self.all_ready() {
            assert!(
                self.net.now < end,
                "seed {}: {:?} are not ready: {:?}",
                self.seed,
                self.running,
                self.running
                    .iter()
                    .map(|&name| (
                        name,
                        self.net.group(name).readiness(),
                        self.net.group(name).condition()
                    ))
                    .collect::<Vec<_>>()
            );
            self.pass(50);
        }
    }

    /// Stops a node gracefully while the others keep running.
    fn stop(&mut self, name: char) {
        self.running.retain(|running| *running != name);
        self.net.with_group(name, |group, now| group.leave(now));
        let end = self.net.now + Duration::from_secs(4);
        while !self.net.group(name).is_stopped() {
            assert!(
                self.net.now < end,
                "seed {}: {name} does not leave",
                self.seed
            );
            self.pass(PERIOD);
        }
        self.net.crash(name);
        let now = self.net.now;
        self.net.crashes.push((now, name));
    }

    /// Replaces the oldest node.
    fn replace(&mut self) {
        let old = self.running[0];
        if self.surge {
            self.start_new();
            self.wait();
        }
        self.stop(old);
        let down = self.net.random.below(1_000);
        self.pass(down);
        if !self.surge {
            if self.new_names {
                self.start_new();
            } else {
                self.start(old);
            }
        }
        self.wait();
    }

    /// Waits as the platform would before its next step.
    fn wait(&mut self) {
        if self.awaits_readiness {
            self.until_ready();
        } else {
            let millis = self.net.random.below(500);
            self.pass(millis);
        }
    }

    /// Injects a tolerable fault: one voter at a time, with full recovery before the next.
    fn fault(&mut self) {
        self.until_ready();
        let at = self.net.random.below(self.running.len() as u64) as usize;
        let name = self.running[at];
        match self.net.random.below(3) {
            0 => {
                self.running.remove(at);
                self.net.crash(name);
                let now = self.net.now;
                self.net.crashes.push((now, name));
                self.pass(100);
                if self.new_names {
                    self.start_new();
                } else {
                    self.start(name);
                }
            }
            1 => {
                self.net.isolate(name);
                let millis = self.net.random.below(5_000);
                self.pass(millis);
                self.net.heal();
            }
            _ => {
                self.net.pause(name);
                let millis = self.net.random.below(2_000);
                self.pass(millis);
                self.net.thaw(name);
            }
        }
        self.until_ready();
    }

    fn run(mut self) {
        for _ in 0..self.count {
            self.start_new();
        }
        self.until_ready();
        (self.last, self.max_gap) = (self.net.now, Duration::ZERO);
        for _ in 0..2 * self.count {
            self.replace();
            if self.faults && self.net.random.below(2) == 0 {
                self.fault();
            }
        }
        self.until_ready();
        self.pass(2_500);
        self.check_final_state();
    }

    fn check_final_state(mut self) {
        let seed = self.seed;
        assert_one_leader(&self.net);
        let one = self.running[0];
        let last = text(self.net.call(one, get("last", Read::Linear)));
        assert_eq!(last, None, "seed {seed}: nobody wrote that");
        // After the linearizable read the node has everything that was acknowledged before.
        let store = self.net.group(one).cx.copy.machine.store();
        for value in &self.acknowledged {
            let actual = store.get(value.as_bytes()).map(|stored| &stored.value[..]);
            assert_eq!(
                actual,
                Some(value.as_bytes()),
                "seed {seed}: it was acknowledged"
            );
        }
        assert!(
            self.acknowledged.len() > 50,
            "seed {seed}: hardly anything was written"
        );
        let configuration = self.net.group(one).state.member().unwrap().configuration();
        let voters: Vec<_> = configuration
            .voters()
            .filter_map(|voter| configuration.node(voter))
            .collect();
        assert_eq!(voters.len(), self.count, "seed {seed}: {voters:?}");
        if self.awaits_readiness && !self.faults {
            assert!(
                self.max_gap <= MAX_WRITE_GAP,
                "seed {seed}: nothing was acknowledged for {:?}",
                self.max_gap
            );
        }
    }
}

#[test]
fn group_survives_deploys() {
    seeds::run_each(0..SEEDS, |seed| Deploy::new(seed).run());
}

/// If leaving nodes keep their votes, the Raft group loses its quorum.
#[cfg(feature = "mutants")]
#[test]
fn retained_vote_mutant_is_caught() {
    let missed = (0..SEEDS).find(|&seed| {
        let mut deploy = Deploy::new(seed);
        deploy.net.mutation = Some(Mutation::VoteTakenAlong);
        std::panic::catch_unwind(|| deploy.run()).is_err()
    });
    std::println!("seed {}", missed.expect("no run misses it"));
}

#[test]
#[ignore = "runs the seeds from TIEBEAM_SEED on, as many as TIEBEAM_SEEDS says"]
fn manual_replay() {
    seeds::replay(|seed| Deploy::new(seed).run());
}
