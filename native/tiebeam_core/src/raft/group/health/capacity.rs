//! Warns before the key-value store is full.

use crate::diagnostic::Diagnostic;
use crate::raft::group::state::context::Context;

/// The usage that is logged, in percent.
const WARNING_PERCENT: usize = 80;

/// The usage below which a warning is due again, so that a store near the threshold logs only one.
const RECOVERY_PERCENT: usize = 70;

#[derive(Debug, Default)]
pub(crate) struct CapacityMonitor {
    has_warned: bool,
}

impl CapacityMonitor {
    /// A node that catches up replays sizes of the past, so it only warns once it `is_current`.
    pub(crate) fn check(&mut self, cx: &mut Context, is_current: bool) {
        let store = cx.copy.machine.store();
        let (bytes, limit) = (store.bytes(), store.capacity());
        if bytes < limit / 100 * RECOVERY_PERCENT {
            self.has_warned = false;
        } else if bytes >= limit / 100 * WARNING_PERCENT && is_current && !self.has_warned {
            self.has_warned = true;
            cx.log(Diagnostic::StoreNearlyFull { bytes, limit });
        }
    }
}
