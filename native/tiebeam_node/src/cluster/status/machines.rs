//! The state machine replicas on this node. Each publishes its progress, so that reading it never
//! waits for a callback. `Tiebeam.Table.Machines` is the Elixir counterpart.

use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tiebeam_wire::Term;

use crate::cluster::membership::ClusterHandle;
use crate::term::name::term_of;
use crate::util::sync::Mutex;

/// Maximum length of an error, in characters.
const MAX_ERROR: usize = 500;

/// What a replica publishes.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct MachineStatus {
    /// Revision of the last applied batch.
    pub(crate) revision: u64,
    /// Number of commands applied.
    pub(crate) commands: u64,
    /// Size of the state when it was last encoded or loaded, or 0.
    pub(crate) bytes: usize,
    /// Number of loads after the first.
    pub(crate) reloads: u64,
    error: Option<String>,
    /// In milliseconds since the Unix epoch.
    pub(in crate::cluster) error_at: Option<u64>,
}

impl MachineStatus {
    /// Records an error that has just occurred.
    pub(crate) fn set_error(&mut self, text: impl AsRef<str>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        self.error = Some(text.as_ref().chars().take(MAX_ERROR).collect());
        self.error_at = Some(now.map_or(0, |since| since.as_millis() as u64));
    }
}

#[derive(Debug, Serialize)]
pub(in crate::cluster) struct MachineRow {
    pub(in crate::cluster) name: String,
    /// Number of commands in this node's store that the replica has not applied.
    pub(in crate::cluster) lag: u64,
    #[serde(flatten)]
    pub(in crate::cluster) status: MachineStatus,
}

#[derive(Default)]
struct Machines(Mutex<Vec<(String, Weak<Mutex<MachineStatus>>)>>);

impl ClusterHandle {
    /// Lists a replica in the status and the metrics, until the result is dropped.
    pub(crate) fn report_machine(&self, name: &str) -> Arc<Mutex<MachineStatus>> {
        let status = Arc::default();
        let machines = self.node().extension::<Machines>();
        let mut machines = machines.0.lock();
        machines.retain(|(_, status)| status.strong_count() > 0);
        machines.push((name.to_owned(), Arc::downgrade(&status)));
        status
    }
}

/// Returns one row per machine, sorted by name. Of several replicas, it shows the least advanced.
pub(in crate::cluster) fn read(cluster: &ClusterHandle) -> Vec<MachineRow> {
    let machines = cluster.node().extension::<Machines>().0.lock().clone();
    let row = |(name, status): (String, Weak<Mutex<MachineStatus>>)| {
        let status = status.upgrade()?.lock().clone();
        let lag = lag(cluster, &name, &status);
        Some(MachineRow { name, lag, status })
    };
    let mut rows: Vec<_> = machines.into_iter().filter_map(row).collect();
    rows.sort_by_cached_key(|row| (row.name.clone(), row.status.revision));
    rows.dedup_by(|next, first| next.name == first.name);
    rows
}

fn lag(cluster: &ClusterHandle, name: &str, status: &MachineStatus) -> u64 {
    let keys = &cluster.leadership.replica;
    let snapshot = keys.key(format!("tiebeam/machine/{name}/snapshot").as_bytes());
    let snapshot = snapshot.and_then(|stored| position(&term_of(&stored.value)));
    let applied = (status.revision, status.commands);
    let (revision, commands) = snapshot.map_or(applied, |snapshot| snapshot.max(applied));
    let batches = keys.keys(format!("tiebeam/machine/{name}/c/").as_bytes());
    let later = batches.iter().filter(|(_, it)| it.revision > revision);
    let later: u64 = later.map(|(_, it)| batch_length(&it.value)).sum();
    commands.saturating_sub(status.commands) + later
}

/// Returns the revision and the command count of a snapshot.
fn position(snapshot: &Term) -> Option<(u64, u64)> {
    let number = |index: usize| u64::try_from(snapshot.as_tuple()?.get(index)?.as_integer()?).ok();
    Some((number(1)?, number(2)?))
}

/// Reads the header of the list within the stored binary.
fn batch_length(value: &[u8]) -> u64 {
    match *value {
        [131, 109, _, _, _, _, 131, 108, a, b, c, d, ..] => u32::from_be_bytes([a, b, c, d]).into(),
        _ => 1,
    }
}
