//! Reports a singleton, a pool's worker or a ring's partitions while they keep failing on this node.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tiebeam_core::dynamic_supervisor::{Exit, ExitFacts, Phase};
use tiebeam_core::placement::crash_loop::{CrashLoop, Event};
use tiebeam_core::placement::reconciler::Sharing;
use tiebeam_wire::Term;
use tokio::time::{Instant, sleep};

use super::failing::{FailingEntry, reason_shape, reason_text};
use super::spec::Spec;
use crate::node::runtime::Work;
use crate::term::name::Name;
use crate::util::sync::Mutex;
use crate::util::time::{core_instant, std_duration};

/// The slots that have failed recently. All instances of a manager share this, and its reports
/// end when the last one has exited.
pub(crate) struct CrashLoops {
    spec: Arc<Spec>,
    origin: Instant,
    slots: Mutex<HashMap<u32, Entry>>,
    /// For the timers.
    this: Weak<Self>,
}

#[derive(Default)]
struct Entry {
    state: CrashLoop,
    reason: String,
    has_stored_state: bool,
    report: Option<Report>,
    timer: Option<Work<()>>,
}

struct Report {
    listing: FailingEntry,
    _outage: Arc<str>,
}

/// One run of a slot's work, which counts as stopped when this is dropped.
pub(crate) struct Run {
    crash_loops: Arc<CrashLoops>,
    slot: u32,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.crash_loops.record(self.slot, Event::Stopped);
    }
}

impl CrashLoops {
    pub(crate) fn new(spec: Arc<Spec>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            spec,
            origin: Instant::now(),
            slots: Mutex::default(),
            this: Weak::clone(this),
        })
    }

    #[must_use]
    pub(crate) fn starting(self: &Arc<Self>, slot: u32) -> Run {
        self.record(slot, Event::Starting);
        let crash_loops = Arc::clone(self);
        Run { crash_loops, slot }
    }

    /// Records an exit that no release has caused, or a failed start.
    pub(crate) fn exited(&self, slot: u32, phase: Phase, reason: &Term) {
        let exit = ExitFacts::new(reason_shape(reason), phase).classify();
        if matches!(exit, Exit::Normal | Exit::Shutdown) {
            return self.record(slot, Event::Finished);
        }
        self.failed(slot, reason, false);
    }

    /// Records a failed start with a state, which the runner retries by itself.
    pub(crate) fn failed_with_state(&self, slot: u32, reason: &Term) {
        self.failed(slot, reason, true);
        self.record(slot, Event::Starting);
    }

    fn failed(&self, slot: u32, reason: &Term, has_stored_state: bool) {
        let reason = reason_text(reason);
        let mut slots = self.slots.lock();
        let entry = slots.entry(slot).or_default();
        (entry.reason, entry.has_stored_state) = (reason, has_stored_state);
        self.step(slot, entry, Event::Failed);
    }

    pub(crate) fn record(&self, slot: u32, event: Event) {
        let mut slots = self.slots.lock();
        if let Some(entry) = slots.get_mut(&slot) {
            // Nothing is left to discard.
            if event == Event::Started && std::mem::take(&mut entry.has_stored_state) {
                entry.report = None;
            }
            self.step(slot, entry, event);
            if entry.state.failures == 0 {
                slots.remove(&slot);
            }
        }
    }

    fn step(&self, slot: u32, entry: &mut Entry, event: Event) {
        let now = core_instant(self.origin.elapsed());
        let cooldown = match self.spec.sharing {
            Sharing::Standby { cooldown } | Sharing::Eventual { cooldown } => cooldown,
            _ => tiebeam_core::Duration::ZERO,
        };
        entry.state.step(now, event, cooldown);
        if !entry.state.is_failing {
            entry.report = None;
        } else if event == Event::Failed || entry.report.is_none() {
            let report = entry.report.get_or_insert_with(|| self.report(slot));
            let reason = entry.reason.clone();
            report.listing.set_stored_state(entry.has_stored_state);
            report.listing.record(reason, entry.state.failures, false);
        }
        entry.timer = entry.state.deadline.map(|deadline| {
            let this = Weak::clone(&self.this);
            self.spec.node().runtime().work(async move {
                sleep(std_duration(deadline.since(now))).await;
                if let Some(this) = this.upgrade() {
                    this.record(slot, Event::Woke);
                }
            })
        });
    }

    fn report(&self, slot: u32) -> Report {
        let spec = &self.spec;
        let name = Name::tuple(&[
            spec.kind.tag().into(),
            spec.name.clone(),
            slot.into(),
            spec.node().name().into(),
        ]);
        Report {
            listing: FailingEntry::new(&spec.cluster, name),
            _outage: spec.cluster.report_outage(&spec.label()),
        }
    }
}
