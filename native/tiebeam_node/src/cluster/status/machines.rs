//! The state machine replicas on this node. Each publishes its progress, so that reading it never
//! waits for a callback. `Tiebeam.Table.Machines` is the Elixir counterpart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tiebeam_core::health::HealthError;
use tiebeam_core::placement::crash_loop::{CrashLoop, Event};
use tiebeam_wire::Term;
use tiebeam_wire::elixir::inspect;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::membership::ClusterHandle;
use crate::term::name::term_of;
use crate::util::sync::Mutex;
use crate::util::time::core_instant;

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
    pub(in crate::cluster) error: Option<String>,
    /// In milliseconds since the Unix epoch.
    pub(in crate::cluster) error_at: Option<u64>,
    /// Why the replica needs an operator.
    pub(in crate::cluster) failure: Option<String>,
    /// Whether this replica, or one before a crash, has caught up with the log.
    #[serde(skip)]
    pub(crate) has_run: bool,
    #[serde(skip)]
    crashes: Option<Crashes>,
}

#[derive(Debug, Clone)]
struct Crashes {
    /// The time of the first, from which `rule` counts.
    origin: Instant,
    rule: CrashLoop,
    /// Describes the last.
    text: String,
}

impl Crashes {
    fn step(&mut self, event: Event) {
        let now = core_instant(self.origin.elapsed());
        self.rule.step(now, event, tiebeam_core::Duration::ZERO);
    }
}

impl MachineStatus {
    /// Records an error that has just occurred.
    pub(crate) fn set_error(&mut self, text: impl AsRef<str>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        self.error = Some(truncate(text.as_ref()));
        self.error_at = Some(now.map_or(0, |since| since.as_millis() as u64));
    }

    /// Records what a running replica reports.
    pub(crate) fn set_failure(&mut self, text: Option<&str>) {
        self.failure = text.map(truncate);
    }

    /// Records that the replica has exited, and waits for its restart.
    pub(crate) fn crashed(&mut self, reason: &Term) {
        let text = truncate(&format!("the replica has crashed: {}", inspect(reason)));
        self.failure.get_or_insert_with(|| text.clone());
        let crashes = self.crashes.get_or_insert_with(|| Crashes {
            origin: Instant::now(),
            rule: CrashLoop::default(),
            text: String::new(),
        });
        crashes.text = text;
        crashes.step(Event::Failed);
    }

    /// Records a start. The last failure stays until the new replica has loaded its state.
    pub(crate) fn started(&mut self) {
        if let Some(crashes) = &mut self.crashes {
            crashes.step(Event::Started);
        }
    }

    /// Returns why the replica needs an operator, and the number of its recent crashes.
    pub(crate) fn current_failure(&self) -> Option<(String, u32)> {
        let crashes = self.crashes.as_ref().map_or(0, |it| it.rule.failures);
        Some((self.clone().current().failure?, crashes))
    }

    /// Also counts it as a failure if the replica keeps crashing.
    fn current(mut self) -> Self {
        if let Some(mut crashes) = self.crashes.take() {
            crashes.step(Event::Woke);
            self.failure = (self.failure).or(crashes.rule.is_failing.then_some(crashes.text));
        }
        self
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_ERROR).collect()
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

/// Whether the node has passed [`ClusterHandle::check_replayed`].
#[derive(Default)]
struct HasServed(AtomicBool);

/// Tells the replicas that the node is about to leave.
#[derive(Default)]
struct Closing(watch::Sender<()>);

impl ClusterHandle {
    /// How long a stop waits for a replica's commands in flight. This outlasts an election.
    pub(crate) const MACHINE_STOP_TIMEOUT: Duration = Duration::from_secs(4);

    /// Returns a receiver that is notified before the node leaves. The leave waits until it is
    /// dropped.
    pub(crate) fn machines_closing(&self) -> watch::Receiver<()> {
        self.node().extension::<Closing>().0.subscribe()
    }

    /// Waits until the replicas have applied or withdrawn the commands that they have sent.
    pub(in crate::cluster) async fn close_machines(&self) {
        let closing = self.node().extension::<Closing>();
        closing.0.send_replace(());
        // Without a quorum, they cannot finish.
        let _ = timeout(Self::MACHINE_STOP_TIMEOUT, closing.0.closed()).await;
    }

    /// Fails while a replica has yet to replay its log, so that a release which cannot do so stops
    /// its rollout. Call it last: a node that has passed keeps its traffic.
    pub(in crate::cluster) fn check_replayed(&self) -> Result<(), HealthError> {
        let has_served = self.node().extension::<HasServed>();
        let is_new = !has_served.0.load(Ordering::Relaxed);
        let is_behind = |(name, it): &(String, MachineStatus)| {
            !it.has_run && (it.failure.is_some() || lag(self, name, it) > 0)
        };
        if is_new && statuses(self).iter().any(is_behind) {
            return Err(HealthError::Starting);
        }
        has_served.0.store(true, Ordering::Relaxed);
        Ok(())
    }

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

/// Returns one row per machine, sorted by name. Of several replicas, it shows one that has failed,
/// or else the least advanced.
pub(in crate::cluster) fn read(cluster: &ClusterHandle) -> Vec<MachineRow> {
    let row = |(name, status): (String, MachineStatus)| {
        let lag = lag(cluster, &name, &status);
        MachineRow { name, lag, status }
    };
    statuses(cluster).into_iter().map(row).collect()
}

/// Returns the name and the failure of each machine that is down or keeps crashing.
pub(in crate::cluster) fn failing(cluster: &ClusterHandle) -> Vec<(String, String)> {
    let failure = |(name, status): (String, MachineStatus)| Some((name, status.failure?));
    statuses(cluster).into_iter().filter_map(failure).collect()
}

fn statuses(cluster: &ClusterHandle) -> Vec<(String, MachineStatus)> {
    let machines = cluster.node().extension::<Machines>().0.lock().clone();
    let current = |(name, status): (String, Weak<Mutex<MachineStatus>>)| {
        Some((name, status.upgrade()?.lock().clone().current()))
    };
    let mut statuses: Vec<_> = machines.into_iter().filter_map(current).collect();
    statuses.sort_by_cached_key(|(name, it)| (name.clone(), it.failure.is_none(), it.revision));
    statuses.dedup_by(|next, first| next.0 == first.0);
    statuses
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
