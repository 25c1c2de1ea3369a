//! Bindings for [`tiebeam_core::shutdown`]. All times are in milliseconds. The typespecs are in
//! `lib/tiebeam/native.ex`.

use rustler::{Encoder, Env, NifMap, NifResult, Term};
use tiebeam_core::shutdown::{Step, StopPlan};
use tiebeam_core::{Duration, Instant};

use crate::dynamic_supervisor::millis;
use crate::mirror::{FromTerm, ToTerm, mirror};

mirror!(StepTerm, Step: Backlog, Requests, State, Exit, Leave);

#[derive(NifMap)]
pub(crate) struct PlanTerm {
    grace_period: u64,
    elapsed: u64,
    stalled: u64,
}

impl From<PlanTerm> for StopPlan {
    fn from(term: PlanTerm) -> Self {
        Self {
            grace_period: Duration::from_millis(term.grace_period),
            elapsed: Duration::from_millis(term.elapsed),
            stalled: Duration::from_millis(term.stalled),
        }
    }
}

impl From<StopPlan> for PlanTerm {
    fn from(plan: StopPlan) -> Self {
        Self {
            grace_period: millis(plan.grace_period),
            elapsed: millis(plan.elapsed),
            stalled: millis(plan.stalled),
        }
    }
}

impl FromTerm for StopPlan {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        term.decode::<PlanTerm>().map(Self::from)
    }
}

impl ToTerm for StopPlan {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        Ok(PlanTerm::from(*self).encode(env))
    }
}

/// `stop_limits(plan, step) :: {limit, stall_timeout}`
#[rustler::nif]
fn stop_limits(plan: PlanTerm, step: StepTerm) -> (u64, u64) {
    let progress = StopPlan::from(plan).watch(Instant::ZERO, step.into(), None);
    let limit = progress.limit().since(Instant::ZERO);
    (millis(limit), millis(progress.stall_timeout()))
}
