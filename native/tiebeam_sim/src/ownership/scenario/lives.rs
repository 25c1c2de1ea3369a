//! Users on one node fill and finish their carts, while another node stops, pauses or is cut off.

use tiebeam_core::dynamic_supervisor::{Exit, Restart};

use crate::ownership::check::Tolerance;
use crate::ownership::host::{Caller, Message, Operation};
use crate::ownership::plan::{Id, SPARE_NODE};
use crate::ownership::{Violation, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LivesScenario {
    Deploy,
    Pause,
    Netsplit,
    /// A netsplit in which users terminate the carts beyond it, and start them again.
    Reuse,
}

impl LivesScenario {
    pub(crate) fn from_seed(seed: u64) -> Self {
        match seed % 8 {
            0 | 4 => Self::Deploy,
            1 | 5 => Self::Pause,
            7 => Self::Reuse,
            _ => Self::Netsplit,
        }
    }
}

impl World {
    pub(super) fn run_lives(&mut self, scenario: LivesScenario) -> Result<(), Violation> {
        let node = self.random_node();
        let home = (node + 1) % SPARE_NODE;
        let everyone = Some((home, self.plan.ids(|_| true)));
        self.workload.shoppers.clone_from(&everyone);
        self.wait(1_000, 4_000)?;
        match scenario {
            LivesScenario::Deploy => {
                self.join_node(SPARE_NODE)?;
                self.wait(0, 2_000)?;
                self.stop_node(node)?;
            }
            LivesScenario::Pause => {
                self.history.tolerance = Tolerance::nodes(0);
                let duration = self.random_between(3_000, 12_000);
                self.pause(node, duration);
            }
            LivesScenario::Netsplit | LivesScenario::Reuse => {
                self.split_carts(scenario, home, node)?
            }
        }
        self.workload.shoppers = everyone;
        Ok(())
    }

    /// Writes to a copy may be dropped, so users stay away from the carts beyond the netsplit, and
    /// from all carts until one process of each remains.
    fn split_carts(
        &mut self,
        scenario: LivesScenario,
        home: usize,
        node: usize,
    ) -> Result<(), Violation> {
        self.workload.shoppers = None;
        self.wait(100, 100)?;
        self.eventually(Self::converged)?;
        self.history.tolerance = Tolerance::nodes(0);
        let is_beyond = |id: &Id| {
            self.history
                .lives
                .process(*id)
                .is_some_and(|pid| pid.node == node)
        };
        let (beyond, near): (Vec<_>, Vec<_>) =
            self.plan.ids(|_| true).into_iter().partition(is_beyond);
        self.isolate(node);
        self.run_for(self.max_silent_failover())?;

        self.finish_copies();
        self.wait(500, 500)?;
        if scenario == LivesScenario::Reuse {
            self.reuse_ids(home, &beyond)?;
        } else {
            for id in beyond {
                if self.one_in(2) {
                    Caller::spawn(self, home, id, Operation::Start, None);
                }
            }
        }
        self.workload.shoppers = Some((home, near));
        self.wait(1_000, 15_000)?;
        self.workload.shoppers = None;
        self.wait(1_000, 1_000)?;

        // The carts that the other side has never seen have no copy, and it must not deny them.
        let mut unseen = self.plan.ids(|_| true);
        unseen.retain(|id| self.nodes[node].entries[id].spec.is_none());
        unseen.retain(|id| self.children().filter(|child| child.id == *id).count() == 1);
        self.heal();
        while !self.nodes[node]
            .tables
            .names
            .replicas
            .contains_key(&crate::node(home))
        {
            self.step(self.now + super::POLL_INTERVAL)?;
            let is_connected = |other| {
                self.cluster
                    .connected(&crate::node(node), &crate::node(other))
            };
            if (0..SPARE_NODE)
                .filter(|other| *other != node)
                .any(is_connected)
            {
                self.history.lives.returning.get_or_insert((node, self.now));
            }
        }
        self.run_for(self.plan.mailbox_delay.times(2))?;
        for id in unseen {
            Caller::spawn(self, node, id, Operation::Call, None);
        }
        self.finish_copies();
        self.eventually(Self::converged)?;
        self.check_history();
        self.result()
    }

    /// Gives each id a later life, while its first one still runs beyond the netsplit.
    fn reuse_ids(&mut self, home: usize, ids: &[Id]) -> Result<(), Violation> {
        for operation in [Operation::Start, Operation::Terminate, Operation::Start] {
            for id in ids {
                self.counters.count("requests for reused ids");
                Caller::spawn(self, home, *id, operation, None);
            }
            self.wait(2_000, 2_000)?;
        }
        Ok(())
    }

    /// Some of the copies exit by themselves, on both sides.
    fn finish_copies(&mut self) {
        let copies = self.children().filter(|child| {
            self.plan.role(child.id).restart() != Restart::Permanent
                && self.history.lives.process(child.id) != Some(child.pid)
        });
        for pid in copies.map(|child| child.pid).collect::<Vec<_>>() {
            if self.one_in(3) {
                self.counters.count("exits beside a copy");
                let delay = self.random_between(0, 30);
                self.send_after(delay, pid, Message::Exit(Exit::Normal));
            }
        }
    }
}
