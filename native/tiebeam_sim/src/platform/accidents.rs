//! Ordinary accidents that happen to three voters with volumes. Their work runs under a lock.

use tiebeam_core::{Duration, Kind};

use super::check::Rule;
use super::node::Machine;
use super::world::{Id, Outcome, World};

pub(super) const ACCIDENTS: &[Accident] = &[Accident::StrayPod, Accident::StopInAnyOrder];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accident {
    StrayPod,
    StopInAnyOrder,
}

impl World {
    pub(super) fn run_accident(&mut self, accident: Accident) -> Outcome {
        let voters = self.start_new(3);
        for &id in &voters {
            self.nodes[id].stores_children = accident == Accident::StrayPod;
        }
        self.await_running_voters()?;
        match accident {
            Accident::StrayPod => self.stray_pod(&voters),
            Accident::StopInAnyOrder => self.stop_in_any_order(),
        }
    }

    fn start_rust_pod(&mut self, declines_vote: bool) -> Id {
        let machine = self.new_pod(Kind::Rust);
        self.start(Machine {
            declines_vote,
            ..machine
        })
    }

    /// A pod bootstraps alone, and may write keys. It then meets the voters, which store only
    /// children, and may have no quorum at that time.
    fn stray_pod(&mut self, voters: &[Id]) -> Outcome {
        self.pass(Duration::from_secs(90))?;
        let group = self.nodes[voters[0]].group;
        self.network.is_split = true;
        let stray = self.start_rust_pod(false);
        (self.nodes[stray].side, self.nodes[stray].writes_keys) = (1, self.chance());
        self.expect(Rule::Availability, 40, "each side works", |world| {
            world.singletons() == 2
        })?;
        self.pass(Duration::from_secs(3))?;
        self.network.is_split = false;
        if self.chance() {
            for &id in &voters[1..] {
                self.pause(id, Duration::from_secs(25));
            }
        }
        self.pass(Duration::from_secs(50))?;
        let prevails = |&id: &Id| self.nodes[id].group == group && self.nodes[id].is_ready();
        self.require(
            Rule::Durability,
            voters.iter().all(prevails),
            "the group with the children has yielded",
        )?;
        let holders = self.nodes.iter().filter_map(|node| node.singleton);
        self.require(
            Rule::Fencing,
            holders.eq([self.history.highest_token]),
            "a lock keeps a stale token",
        )
    }

    /// The voters and two Rust pods that do not vote stop one by one, and start in another order.
    fn stop_in_any_order(&mut self) -> Outcome {
        for _ in 0..2 {
            self.start_rust_pod(true);
        }
        self.await_ready()?;
        let pods = self.shuffled(self.running());
        for &id in &pods {
            self.stop(&[id])?;
            let delay = self.up_to(Duration::from_secs(15));
            self.pass(delay)?;
        }
        for id in self.shuffled(pods) {
            self.restart(id);
            let delay = self.up_to(Duration::from_secs(30));
            self.pass(delay)?;
        }
        self.await_ready()
    }
}
