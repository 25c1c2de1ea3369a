//! The scenarios in which a Raft group forms or changes its voters while something else fails.

use tiebeam_core::Duration;
use tiebeam_core::health::HealthError;
use tiebeam_core::raft::group::Phase;

use super::check::Rule;
use super::network::Outage;
use super::node::Machine;
use super::world::{Due, Id, Outcome, World};

impl World {
    /// Two deploys follow each other while DNS is empty, stale or down for up to a minute.
    pub(super) fn bad_dns(&mut self) -> Outcome {
        let size = self.pick(1..=3);
        self.start_new(size);
        self.await_ready()?;
        let outage = [Outage::Empty, Outage::Stale(self.now), Outage::Down][self.pick(0..=2)];
        let span = Duration::from_secs(15).plus(self.up_to(Duration::from_secs(45)));
        self.fail_dns(outage, span);
        for _ in 0..2 {
            match self.chance() {
                true => self.rolling_deploy()?,
                false => self.overlapping_deploy()?,
            }
        }
        Ok(())
    }

    /// New nodes die during their start or just after it, and are rolled back.
    pub(super) fn bad_release(&mut self) -> Outcome {
        let size = self.pick(1..=3);
        self.start_new(size);
        self.await_voters(size)?;
        self.counters.count("bad releases");
        // Only a single node may die after its start: two that have started are trusted.
        let (count, start, lifetime) = match self.chance() {
            true => (
                self.pick(1..=3),
                Duration::from_secs(60),
                Duration::from_secs(40),
            ),
            false => (1, Duration::ZERO, Duration::from_secs(8)),
        };
        let mut bad = Vec::new();
        for _ in 0..count {
            let machine = self.new_machine();
            bad.push(self.start_slowly(machine, [Duration::ZERO, start]));
        }
        let lifetime = self.up_to(lifetime);
        self.pass(lifetime)?;
        bad.into_iter().for_each(|id| self.crash(id));
        self.pass(Duration::from_secs(5))?;
        self.await_singleton(15)?;
        self.overlapping_deploy()
    }

    /// Another cluster with the same cookie gets the address of a dead member.
    pub(super) fn neighbour(&mut self) -> Outcome {
        (self.network.is_split, self.plan.renames) = (true, false);
        let neighbour = self.start_new(1)[0];
        self.nodes[neighbour].side = 1;
        self.await_ready()?;
        self.pass(Duration::from_secs(10))?;
        let own = self.start_new(3);
        self.await_both()?;
        let address = self.nodes[own[2]].machine.address;
        let machine = self.new_machine();
        self.crash(own[2]);
        self.start(machine);
        self.stop(&[neighbour])?;
        // The address is reused either after DNS and discovery have dropped it, or at any time.
        let is_listed = self.chance();
        let dropped = self.plan.dns_lag.plus(Duration::from_secs(10));
        let delay = if is_listed {
            self.up_to(dropped)
        } else {
            dropped
        };
        self.pass(delay)?;
        self.counters.count("reused addresses");
        let neighbour = self.start(Machine {
            address,
            ..self.nodes[neighbour].machine
        });
        self.nodes[neighbour].side = 1;
        let has_met = self.until(Duration::from_secs(70), |world| {
            !is_listed && !world.nodes[neighbour].links.is_empty()
        })?;
        self.require(Rule::Isolation, !has_met, "an unlisted address was dialled")?;
        self.await_both()?;
        self.expect_split_alerts()
    }

    pub(super) fn expect_split_alerts(&mut self) -> Outcome {
        self.expect(
            Rule::Checks,
            30,
            "exactly the nodes that see two groups alert",
            |world| {
                world.running().into_iter().all(|id| {
                    let node = &world.nodes[id];
                    let mut peers = node.links.values().map(|link| &world.nodes[link.to]);
                    let sees_two = peers.any(|peer| peer.group != node.group);
                    let health =
                        (node.core.as_ref()).map(|core| core.view().observation().check_health());
                    sees_two == (health == Some(Err(HealthError::TwoGroups)))
                })
            },
        )
    }

    fn await_both(&mut self) -> Outcome {
        self.expect(Rule::Isolation, 100, "both clusters work", |world| {
            let is_ready = |&id: &Id| world.nodes[id].is_ready();
            world.singletons() == 2 && world.running().iter().all(is_ready)
        })
    }

    /// The only node with data restarts while others are added, and is the last to boot.
    pub(super) fn late_volume(&mut self) -> Outcome {
        let old = self.start_new(1)[0];
        self.await_ready()?;
        self.pass(Duration::from_secs(3))?;
        self.stop(&[old])?;
        let machine = Machine {
            address: self.free_address(),
            ..self.nodes[old].machine
        };
        let boot = self.plan.dns_lag.plus(self.up_to(Duration::from_secs(45)));
        let late = self.start_slowly(machine, [boot, Duration::ZERO]);
        self.until(self.plan.dns_lag, |world| world.is_listed(late))?;
        self.counters.count("late volumes");
        let count = self.pick(1..=2);
        self.start_new(count);
        self.await_ready()
    }

    /// All nodes stop gracefully, and any majority of them returns.
    pub(super) fn full_stop(&mut self) -> Outcome {
        let size = *self.plan.voters.end();
        let old = self.start_new(size);
        self.await_voters(size)?;
        self.pass(Duration::from_secs(2))?;
        self.counters.count("full stops");
        if self.chance() {
            self.stop(&old)?;
        } else {
            // The applications take their time, and nothing kills them.
            for &id in &old {
                self.nodes[id].is_stopping = true;
                let leaves_at = self.now + self.up_to(Duration::from_secs(9));
                self.schedule(self.now, id, Due::Phase(Phase::Stopping));
                self.schedule(leaves_at, id, Due::Leave);
            }
            self.expect(Rule::Availability, 15, "all nodes exit", |world| {
                world.running().is_empty()
            })?;
        }
        for id in self.shuffled(old).into_iter().take(size / 2 + 1) {
            self.restart(id);
        }
        self.await_singleton(40)
    }

    /// The only voter of a zone dies, and a node starts in another zone.
    pub(super) fn dead_voter(&mut self) -> Outcome {
        let start_in = |world: &mut Self, zone| {
            let machine = world.new_machine();
            world.start(Machine {
                zone: Some(zone),
                ..machine
            })
        };
        let old = [0, 0, 1].map(|zone| start_in(self, zone));
        self.await_voters(3)?;
        // At the address of the dead voter, a new node would take its name.
        self.plan.renames = true;
        self.crash(old[2]);
        self.pass(Duration::from_secs(3))?;
        self.counters.count("dead voters");
        start_in(self, 2);
        self.await_ready()?;
        let dead = &self.nodes[old[2]].name;
        let mut leaders = self.nodes.iter().filter(|node| node.leads(self.now));
        let is_replaced = !leaders.any(|leader| leader.voters.contains(dead));
        self.require(Rule::Voters, is_replaced, "a dead voter has kept its vote")?;
        let victim = old[self.pick(0..=1)];
        self.crash(victim);
        self.await_singleton(15)
    }
}
