//! Node starts, partitions, crashes and admin requests.

use tiebeam_core::leadership::MemberId;
use tiebeam_core::leadership::group::{self, Stored, Voters};
use tiebeam_core::placement::Participant;
use tiebeam_core::placement::keeper::{Event, Keeper, Order, Settings};

use super::{SimEvent, World};
use crate::{ConfigHook, Fault, node};

impl World {
    pub(super) fn apply(&mut self, fault: Fault) -> Result<(), String> {
        if self.trace {
            println!("{} ! {fault}", self.now);
        }
        Ok(self.cluster.apply(fault)?)
    }

    /// Starts a node, and its reconciler shortly afterwards.
    pub(super) fn boot(&mut self, at: usize) -> Result<(), String> {
        self.hosts[at].runs = true;
        self.open_disk(at);
        self.schedule_within(100, at, SimEvent::Begin);
        self.apply(Fault::Restart(node(at)))
    }

    /// Starts a new core after a driver crash.
    pub(super) fn renew(&mut self, at: usize) -> Result<(), String> {
        self.open_disk(at);
        Ok(self.cluster.renew(at)?)
    }

    /// Configures the next core to use this host's disk.
    fn open_disk(&mut self, at: usize) {
        let (durable, empty) = (
            self.durable,
            (MemberId(self.random.bits()), Stored::default()),
        );
        let disk = &mut self.hosts[at].disk;
        let (member, stored) = disk.take().filter(|_| durable).unwrap_or(empty);
        *disk = Some((member, stored.clone()));
        let group = group::Config {
            member,
            voters: self.voters.clone(),
            timing: self.timing,
            stored,
        };
        let group = self.has_claims().then_some(group);
        self.cluster.retune(ConfigHook::new(move |config| {
            config.leadership.clone_from(&group);
            config.upkeep.durable = durable;
        }));
    }

    /// Starts a node's reconciler.
    pub(super) fn begin(&mut self, at: usize) -> Result<(), String> {
        let settings = Settings {
            me: node(at),
            participant: Participant {
                weight: 50 + self.random.below(100) as u32,
                ..Participant::default()
            },
            ..self.settings.clone()
        };
        self.hosts[at].reconciler = Some(Keeper::new(settings));
        self.dispatch(at, Event::Woke)
    }

    /// Kills a reconciler and its runners, and schedules a restart.
    pub(super) fn stop_reconciler(&mut self, at: usize) -> Result<(), String> {
        let pid = self.hosts[at].pid(at);
        self.hosts[at].stop_reconciler();
        self.schedule_within(1_000, at, SimEvent::Begin);
        self.dispatch_to_core(at, tiebeam_core::Event::Exited { pid })
    }

    /// Kills a node or its whole host, and schedules a restart.
    pub(super) fn crash(&mut self, at: usize) -> Result<(), String> {
        self.counters.crashed += 1;
        let host = &mut self.hosts[at];
        host.runs = false;
        host.stop_core();
        host.stop_reconciler();
        self.schedule_within(2_000, at, SimEvent::Boot);
        let fault = [Fault::Crash, Fault::Vanish][self.random.below(2) as usize];
        self.apply(fault(node(at)))
    }

    /// Stops a node's core but not its reconciler, and schedules a new core.
    fn crash_driver(&mut self, at: usize) -> Result<(), String> {
        if self.trace {
            println!("{} ! the driver of n{at} crashes", self.now);
        }
        self.cluster.stop_core(at);
        self.hosts[at].stop_core();
        self.schedule_within(500, at, SimEvent::Renew(self.hosts[at].core));
        self.dispatch(at, Event::ServerGone)
    }

    /// Isolates a node for up to four seconds.
    pub(super) fn cut(&mut self, at: usize) -> Result<(), String> {
        self.hosts[at].cuts += 1;
        self.schedule_within(4_000, at, SimEvent::Heal(self.hosts[at].cuts));
        self.apply(Fault::Split(vec![node(at)]))
    }

    pub(super) fn heal(&mut self, at: usize) -> Result<(), String> {
        for other in (0..self.hosts.len()).filter(|other| *other != at) {
            self.cluster.apply(Fault::Heal(node(at), node(other)))?;
        }
        Ok(())
    }

    pub(super) fn admin_request(&mut self, at: usize, order: Order) -> Result<(), String> {
        self.next += 1;
        let call = self.next;
        if order == Order::Drain && self.hosts[at].reconciler.is_some() {
            self.hosts[at].drained = true;
            self.hosts[at].drains.insert(call);
        }
        self.dispatch(at, Event::Ordered { order, call })
    }

    /// Whether a node's disk may fail. Bootstrap needs all voters, and afterwards a quorum must
    /// remain.
    fn may_stop(&self, at: usize) -> bool {
        let Voters::Named(voters) = &self.voters else {
            return false;
        };
        let others = (0..voters.len()).filter(|voter| *voter != at && !self.hosts[*voter].stopped);
        self.hosts[at].has_leader && others.count() * 2 > voters.len()
    }

    pub(super) fn fault(&mut self) -> Result<(), String> {
        let at = self.random.below(self.hosts.len() as u64) as usize;
        let slot = self.random.below(self.settings.slots as u64) as usize;
        // Unlike a real driver, this one does not restore the node's names in a new core.
        let served = self.has_claims() && self.cluster.core(at).is_some();
        let request = match self.random.below(17) {
            0..=2 => return self.cut(at),
            3 if self.hosts[at].runs => return self.crash(at),
            4 | 5 if served => return self.crash_driver(at),
            6 if self.hosts[at].reconciler.is_some() => return self.stop_reconciler(at),
            7 => return self.dispatch(at, Event::Stop),
            8 => Order::Drain,
            9 if self.settings.slots == 1 => {
                let runner = self.hosts[at].runners.get(&0);
                Order::StepDown(runner.and_then(|runner| runner.token).unwrap_or_default())
            }
            9 => Order::Cordon(true),
            10 => Order::Cordon(false),
            11 => Order::Pin(slot),
            12 => Order::Unpin(slot),
            13 => Order::Weight(1 + self.random.below(300) as u32),
            14 if served && self.may_stop(at) => {
                self.hosts[at].stopped = true;
                if self.trace {
                    println!("{} ! the disk of n{at} fails", self.now);
                }
                let reason = "the disk is full".to_owned();
                return self.dispatch_to_core(at, tiebeam_core::Event::Unpersisted { why: reason });
            }
            // The node leaves the cluster while its reconciler keeps running.
            15 if self.cluster.core(at).is_some() => {
                self.after(3_000, at, SimEvent::Exit(self.hosts[at].core));
                return self.apply(Fault::Leave(node(at)));
            }
            _ => Order::Rebalance,
        };
        self.admin_request(at, request)
    }
}
