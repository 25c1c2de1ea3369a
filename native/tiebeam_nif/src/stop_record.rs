//! Bindings for [`StopRecord`]. The typespecs are in `lib/tiebeam/native.ex`.

use std::sync::{Mutex, PoisonError};

use rustler::{NifTaggedEnum, ResourceArc};
use tiebeam_core::{Duration, Instant, StopRecord};

use crate::shutdown::PlanTerm;

#[derive(Default)]
pub(crate) struct SharedRecord(Mutex<StopRecord>);

impl rustler::Resource for SharedRecord {}

#[derive(NifTaggedEnum)]
enum EventTerm {
    Read,
    ReadForState,
    Begin,
    Enter,
    Exit,
    Stalled(u64),
}

/// `stop_record_new() :: record`
#[rustler::nif]
fn stop_record_new() -> ResourceArc<SharedRecord> {
    ResourceArc::new(SharedRecord::default())
}

/// `stop_record_step(record, now, grace_period, event) :: {plan, saving?}`, in milliseconds.
#[rustler::nif]
fn stop_record_step(
    record: ResourceArc<SharedRecord>,
    now: u64,
    grace_period: u64,
    event: EventTerm,
) -> (PlanTerm, bool) {
    let now = Instant::from_millis(now);
    let grace_period = Duration::from_millis(grace_period);
    let mut record = record.0.lock().unwrap_or_else(PoisonError::into_inner);
    match event {
        EventTerm::Read | EventTerm::ReadForState => {}
        EventTerm::Begin => record.begin(now),
        EventTerm::Enter => record.enter(now, grace_period),
        EventTerm::Exit => record.exit(now, grace_period),
        EventTerm::Stalled(total) => record.stall(now, Duration::from_millis(total)),
    }
    let mut plan = record.plan(now, grace_period);
    if matches!(event, EventTerm::ReadForState) {
        plan = plan.for_state();
    }
    (plan.into(), record.is_saving())
}
