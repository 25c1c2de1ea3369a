//! A sweep over the first starts of one server with a disk, beside workers without. The server must
//! get ready, and no worker may vote.

use tiebeam_core::raft::group::{Condition, Stopped};
use tiebeam_core::{Duration, Kind, Random};

use super::check::Rule;
use super::node::Machine;
use super::plan::{Plan, Scenario};
use super::starts::Setting;
use super::world::{Id, Outcome, World};

const DELAYS: u64 = 16;
const DELAY_STEP: u64 = 10;
const MAX_WORKERS: u64 = 3;
const SETTINGS: [Setting; 2] = [Setting::Range, Setting::Expect(1)];
const ROLES: [Role; 3] = [Role::Member, Role::Learner, Role::Voter];

/// The number of these starts.
pub(super) const WORKER_STARTS: u64 = DELAYS * MAX_WORKERS * (SETTINGS.len() * ROLES.len()) as u64;

/// What the workers are configured to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// They have no Raft group, and discovery lists only them.
    Member,
    /// They have `voter: false`, and discovery lists only them.
    Learner,
    /// They would vote, and start once discovery lists the server.
    Voter,
}

/// One point of the sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkerStart {
    /// How many seconds after the server the workers start.
    delay: u64,
    workers: u64,
    setting: Setting,
    role: Role,
}

impl WorkerStart {
    pub(super) fn new(mut number: u64) -> Self {
        let mut digit = |base: u64| {
            let digit = number % base;
            number /= base;
            digit
        };
        Self {
            delay: digit(DELAYS) * DELAY_STEP,
            workers: digit(MAX_WORKERS) + 1,
            setting: SETTINGS[digit(SETTINGS.len() as u64) as usize],
            role: ROLES[digit(ROLES.len() as u64) as usize],
        }
    }

    pub(super) fn plan(self, random: &mut Random) -> Plan {
        Plan {
            has_volumes: true,
            ..Plan::starting(Scenario::Workers(self), self.setting, 1, random)
        }
    }
}

impl World {
    pub(super) fn run_worker_start(&mut self, start: WorkerStart) -> Outcome {
        let server = self.start_new(1)[0];
        match start.role {
            Role::Voter => drop(self.until(self.plan.dns_lag, |world| world.is_listed(server))?),
            Role::Member | Role::Learner => self.unpublish(server),
        }
        self.pass(Duration::from_secs(start.delay))?;
        for _ in 0..start.workers {
            let machine = Machine {
                runs_raft: start.role != Role::Member,
                declines_vote: start.role == Role::Learner,
                ..self.new_pod(Kind::Rust)
            };
            let worker = self.start(machine);
            if start.role == Role::Voter {
                self.expect_refusal(worker)?;
            }
        }
        self.expect(Rule::Availability, 60, "the server is ready", |world| {
            world.nodes[server].is_ready()
        })
    }

    /// Requires that a starting voter without a disk is refused, and then removes it.
    pub(super) fn expect_refusal(&mut self, id: Id) -> Outcome {
        self.expect(Rule::Voters, 30, "a diskless voter is refused", |world| {
            let condition = (world.nodes[id].core.as_ref()).and_then(|core| core.view().group());
            matches!(condition, Some(Condition::Stopped(Stopped::Diskless(_))))
        })?;
        self.require(Rule::Checks, !self.nodes[id].is_serving(), "it serves")?;
        self.kill(id);
        Ok(())
    }
}
