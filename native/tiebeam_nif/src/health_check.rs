//! Bindings for [`tiebeam_core::health`]. The typespecs are in `lib/tiebeam/native.ex`.

use rustler::{NifMap, NifTaggedEnum};
use tiebeam_core::health::problems::Topic;
use tiebeam_core::health::{HealthError, Observation, WorkNames};
use tiebeam_core::raft::group::{Phase, Readiness};

use crate::mirror::mirror;

mirror!(ReadinessTerm, Readiness: Founding, Alone, Joining, Ready);
mirror!(PhaseTerm, Phase: Starting, Running, Stopping);

/// Carries an [`Observation`] through the cluster's table, so that a check does not depend on the
/// server.
#[derive(NifMap)]
pub(crate) struct ObservationTerm {
    readiness: Option<ReadinessTerm>,
    phase: PhaseTerm,
    multiplier: u32,
    minority: bool,
    is_member: bool,
    alive: usize,
    has_leader: bool,
    is_leader_alive: bool,
    is_led_elsewhere: bool,
    is_raft_stopped: bool,
    sees_foreign_group: bool,
    is_split: bool,
    is_witness_unavailable: bool,
    awaits_witness: bool,
    voters: usize,
    alive_voters: usize,
    is_stalled: bool,
    accepts_traffic: bool,
    has_missing_code: bool,
}

/// Converts in both directions. The listed fields are copied.
macro_rules! conversions {
    ($($field:ident),+) => {
        impl From<Observation> for ObservationTerm {
            fn from(node: Observation) -> Self {
                Self {
                    readiness: node.readiness.map(|readiness| match readiness {
                        Readiness::Founding => ReadinessTerm::Founding,
                        Readiness::Alone => ReadinessTerm::Alone,
                        Readiness::Joining => ReadinessTerm::Joining,
                        Readiness::Ready => ReadinessTerm::Ready,
                    }),
                    phase: match node.phase {
                        Phase::Starting => PhaseTerm::Starting,
                        Phase::Stopping => PhaseTerm::Stopping,
                        Phase::Running => PhaseTerm::Running,
                    },
                    $($field: node.$field),+
                }
            }
        }

        impl From<ObservationTerm> for Observation {
            fn from(term: ObservationTerm) -> Self {
                let mut node = Self::default();
                (node.readiness, node.phase) = (term.readiness.map(Into::into), term.phase.into());
                $(node.$field = term.$field;)+
                node
            }
        }
    };
}

conversions! {
    multiplier, minority, is_member, alive, has_leader, is_leader_alive, is_led_elsewhere,
    is_raft_stopped, sees_foreign_group, is_split, is_witness_unavailable, awaits_witness, voters,
    alive_voters, is_stalled, accepts_traffic, has_missing_code
}

#[derive(NifTaggedEnum)]
enum Check {
    Serving,
    Ready(usize, bool),
}

/// The plug has its own text for the failures that are atoms. The others are tagged with their
/// [`Topic`].
#[derive(NifTaggedEnum)]
enum Outcome {
    Ok,
    RaftStopped,
    ForeignGroup,
    NoLeader,
    NoQuorum(String),
    Leaderless(String),
    Work(String),
    Failed(String),
}

impl From<HealthError> for Outcome {
    fn from(error: HealthError) -> Self {
        match error {
            HealthError::RaftStopped => Self::RaftStopped,
            HealthError::ForeignGroup => Self::ForeignGroup,
            HealthError::NoLeader => Self::NoLeader,
            error => match Topic::of(error) {
                Topic::NoQuorum => Self::NoQuorum(error.to_string()),
                Topic::NoLeader => Self::Leaderless(error.to_string()),
                Topic::Work => Self::Work(error.to_string()),
                Topic::Other => Self::Failed(error.to_string()),
            },
        }
    }
}

/// `health_check(observation, check) :: outcome`
#[rustler::nif]
fn health_check(term: ObservationTerm, check: Check) -> Outcome {
    let node = Observation::from(term);
    let result = match check {
        Check::Serving => node.check_serving(),
        Check::Ready(min_members, require_leader) => node.check_ready(min_members, require_leader),
    };
    result.map_or_else(Outcome::from, |()| Outcome::Ok)
}

/// `health_troubles(observation, failing_work, failing_machines) :: [outcome]`
#[rustler::nif]
fn health_troubles(
    term: ObservationTerm,
    failing_work: Vec<&str>,
    failing_machines: Vec<&str>,
) -> Vec<Outcome> {
    let work = WorkNames::list(failing_work).map(HealthError::WorkDown);
    let troubles = Observation::from(term).troubles().into_iter();
    let machines = WorkNames::list(failing_machines).map(HealthError::MachineDown);
    let troubles = troubles.chain(work).chain(machines);
    troubles.map(Outcome::from).collect()
}
