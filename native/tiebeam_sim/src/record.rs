//! Recorded notices and actions, used by the measurements.

use tiebeam_core::{Contest, Instant, Metrics};

/// A notice or an action of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)] // Mirrors `tiebeam_core::Notice`, plus two actions.
pub enum RecordKind {
    Up,
    Down,
    Left,
    Refreshed,
    Suspect,
    Recovered,
    Updated,
    Contested(Contest),
    Stalled,
    Health(u32),
    Conflict,
    /// The first eight bytes of the broadcast.
    Broadcast(u64),
    Forgotten,
    Refused,
    Ignored,
    Evicts,
    EvictsAt,
}

/// One event in a run's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    /// The time.
    pub at: Instant,
    /// Index of the observing host.
    pub node: usize,
    /// Index of the subject host. Equals `node` for local events.
    pub subject: usize,
    /// The notice or the action.
    pub kind: RecordKind,
    /// Whether the subject node instance was running and had not left.
    pub running: bool,
}

/// Event counters, used to check that a run is not vacuous.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)]
pub struct Counters {
    pub up: u64,
    pub down: u64,
    /// `Down` of a member that was running.
    pub down_running: u64,
    pub left: u64,
    pub refreshed: u64,
    pub suspect: u64,
    pub recovered: u64,
    pub updated: u64,
    pub contested: u64,
    /// `Contested` about a member that was running.
    pub contested_running: u64,
    pub stalled: u64,
    pub conflicts: u64,
    pub broadcasts: u64,
    pub forgotten: u64,
    pub refused: u64,
    pub ignored: u64,
    pub evictions: u64,
    pub evictions_elsewhere: u64,
    /// Probe replies from plain nodes.
    pub observed: u64,
    pub sampled: u64,
    /// Connections refused by hosts whose node had exited.
    pub host_refusals: u64,
    /// Hosts that responded after a silence.
    pub reachable: u64,
    /// Messages and bytes sent.
    pub sent: u64,
    pub sent_bytes: u64,
    /// Size of the largest message, overall and among the kinds that must fit in a datagram.
    pub largest: u64,
    pub largest_datagram: u64,
    pub lost: u64,
    /// Messages sent across a partition, either buffered or lost.
    pub cut: u64,
    pub duplicated: u64,
    /// The cores' own counters.
    pub core: Core,
}

/// Sum of [`Metrics`] over all cores, including stopped ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)]
pub struct Core {
    pub probes: u64,
    pub probes_failed: u64,
    pub indirect: u64,
    pub suspicions: u64,
    pub recovered: u64,
    pub refutations: u64,
    pub deaths: u64,
    pub evictions: u64,
    pub contested: u64,
    pub syncs: u64,
    pub syncs_equal: u64,
}

impl Counters {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        let Self {
            up,
            down,
            down_running,
            left,
            refreshed,
            suspect,
            recovered,
            updated,
            contested,
            contested_running,
            stalled,
            conflicts,
            broadcasts,
            forgotten,
            refused,
            ignored,
            evictions,
            evictions_elsewhere,
            observed,
            sampled,
            host_refusals,
            reachable,
            sent,
            sent_bytes,
            lost,
            cut,
            duplicated,
            largest,
            largest_datagram,
            core,
        } = self;
        *largest = other.largest.max(*largest);
        *largest_datagram = other.largest_datagram.max(*largest_datagram);
        for (sum, part) in [
            (up, other.up),
            (down, other.down),
            (down_running, other.down_running),
            (left, other.left),
            (refreshed, other.refreshed),
            (suspect, other.suspect),
            (recovered, other.recovered),
            (updated, other.updated),
            (contested, other.contested),
            (contested_running, other.contested_running),
            (stalled, other.stalled),
            (conflicts, other.conflicts),
            (broadcasts, other.broadcasts),
            (forgotten, other.forgotten),
            (refused, other.refused),
            (ignored, other.ignored),
            (evictions, other.evictions),
            (evictions_elsewhere, other.evictions_elsewhere),
            (observed, other.observed),
            (sampled, other.sampled),
            (host_refusals, other.host_refusals),
            (reachable, other.reachable),
            (sent, other.sent),
            (sent_bytes, other.sent_bytes),
            (lost, other.lost),
            (cut, other.cut),
            (duplicated, other.duplicated),
            (&mut core.probes, other.core.probes),
            (&mut core.probes_failed, other.core.probes_failed),
            (&mut core.indirect, other.core.indirect),
            (&mut core.suspicions, other.core.suspicions),
            (&mut core.recovered, other.core.recovered),
            (&mut core.refutations, other.core.refutations),
            (&mut core.deaths, other.core.deaths),
            (&mut core.evictions, other.core.evictions),
            (&mut core.contested, other.core.contested),
            (&mut core.syncs, other.core.syncs),
            (&mut core.syncs_equal, other.core.syncs_equal),
        ] {
            *sum += part;
        }
    }
}

impl Core {
    pub(crate) fn add(&mut self, metrics: &Metrics) {
        self.probes += metrics.probes;
        self.probes_failed += metrics.probes_failed;
        self.indirect += metrics.indirect;
        self.suspicions += metrics.suspicions;
        self.recovered += metrics.recovered;
        self.refutations += metrics.refutations;
        self.deaths += metrics.deaths;
        self.evictions += metrics.evictions;
        self.contested += metrics.contested;
        self.syncs += metrics.syncs;
        self.syncs_equal += metrics.syncs_equal;
    }
}
