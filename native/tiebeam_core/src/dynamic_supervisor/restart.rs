//! What happens to a child that has exited or failed to start.

use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// Delay before the second and later restarts within the limit. A cause outside the child, such
/// as a database that restarts, may be gone by then.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// First delay while another process has the child's name. A previous copy usually exits soon.
const CONFLICT_DELAY: Duration = Duration::from_millis(25);

/// Maximum delay between two starts, until the supervisor gives up.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// Maximum delay afterwards, and thus between the end of an outage and the child's return.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// The grace period as a multiple of [`Limits::period`]: 30 seconds by default.
const GRACE_PERIODS: u64 = 6;

/// Maximum number of partition moves caused by a child that never runs. It is then retried in
/// place, so that its siblings stop moving.
const MAX_MOVES: usize = 8;

/// Maximum number of restart times that are remembered. Restarts are a second apart, so only a
/// period of hours holds more. A greater [`Limits::max_restarts`] is never exceeded by crashes.
const MAX_REMEMBERED: usize = 4096;

/// When a child is restarted, as in OTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Always.
    Permanent,
    /// After an abnormal exit.
    Transient,
    /// Never.
    Temporary,
}

/// How a child exited, or why it did not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// It exited with `normal`.
    Normal,
    /// It exited with `shutdown`, or with `{shutdown, Detail}` whose detail says that it is done.
    Shutdown,
    /// It exited with any other `{shutdown, Detail}`, such as `{shutdown, econnrefused}`. It is
    /// restarted as after `Shutdown`, but counts towards a crash loop.
    Aborted,
    /// It exited with any other reason.
    Crashed,
    /// It was stopped because it lost a name conflict.
    Displaced,
    /// It could not start because another process has its name.
    NameTaken,
    /// Its start function returned `ignore`.
    Ignored,
    /// Its start failed.
    StartFailed,
    /// This node lacks its module, its factory, or a function in its arguments.
    MissingCode,
    /// Tiebeam made it exit, so it has neither finished nor failed.
    Interrupted,
}

/// This node's ownership of the child's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// The node owns the partition.
    Owned,
    /// The node releases the partition gracefully.
    Releasing,
    /// Another node may own the partition already.
    Lost,
}

/// The restart intensity of each child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum number of restarts within `period`.
    pub max_restarts: usize,
    /// A child that has run for this long is healthy: its earlier failures are forgotten.
    pub period: Duration,
}

impl Limits {
    /// Creates the limits.
    pub fn new(max_restarts: usize, period: Duration) -> Self {
        Self {
            max_restarts,
            period,
        }
    }
}

/// The circumstances of an [`Exit`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Context<'a> {
    /// The child's restart type.
    pub restart: Restart,
    /// The supervisor's limits.
    pub limits: Limits,
    /// This node.
    pub me: &'a NodeName,
    /// The other nodes that may own the partition.
    pub peers: &'a [NodeName],
    /// This node's ownership of the partition.
    pub ownership: Ownership,
    /// How long the process ran; zero if it did not start.
    pub uptime: Duration,
    /// Whether other children of the partition are healthy.
    pub has_siblings: bool,
    /// Whether the child is retried after [`Verdict::GiveUp`]. It then need not be tried on every
    /// node first, which spares its siblings the moves.
    pub keeps_failing: bool,
}

impl<'a> Context<'a> {
    /// Creates the context of a failed start of an only child, on the only node.
    pub fn new(restart: Restart, limits: Limits, me: &'a NodeName) -> Self {
        Self {
            restart,
            limits,
            me,
            peers: &[],
            ownership: Ownership::Owned,
            uptime: Duration::ZERO,
            has_siblings: false,
            keeps_failing: false,
        }
    }
}

/// What follows a child's exit. Callers must handle every verdict, so this is exhaustive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Start it again after this delay.
    Restart(Duration),
    /// It has exceeded its limits. Log why, and start it again after this delay.
    BackOff(Duration),
    /// Like `BackOff`, but first store [`History::failed_on`] with the specification and
    /// [hand the partition on](crate::placement::reconciler::Reconciler::relocate).
    Relocate(Duration),
    /// Leave it to the partition's next owner.
    Keep,
    /// It has finished. Delete it.
    Delete,
    /// Delete it, unless another copy is running.
    Abandon,
    /// No other node will try it. Report that, and abandon it or, with [`Context::keeps_failing`],
    /// start it again after [`History::retry_delay`].
    GiveUp,
}

/// The failures of a child on the node that owns it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The nodes on which the child exceeded its limits since it was last healthy, in order. It
    /// moves with the child: the host stores it with the specification, and clears it there once
    /// the child has run for [`Limits::period`].
    pub failed_on: Vec<NodeName>,
    /// The times of the restarts within the period.
    pub restarts: Vec<Instant>,
    /// Number of crashes and failed starts since the child was last healthy.
    pub failures: u32,
    /// Number of consecutive starts that failed.
    pub failed_starts: u32,
    /// When the child exceeded its limits on this node.
    pub exceeded: Option<Instant>,
    /// Since when the child has been waiting for its name, and the number of attempts.
    pub conflict: Option<(Instant, u32)>,
    /// Whether the previous process exited by itself on this node. If not, the child has moved or
    /// lost a conflict, and another copy may still have its name.
    pub exited_here: bool,
    /// Whether the child has run for [`Limits::period`] on this node.
    pub was_healthy: bool,
}

impl History {
    /// Creates a child's history on this node.
    pub fn new(failed_on: Vec<NodeName>) -> Self {
        Self {
            failed_on,
            ..Self::default()
        }
    }

    /// Records an exit at `now`, and decides what follows.
    ///
    /// Moves, name conflicts, interruptions and missing code never delete a child that may be
    /// restarted.
    pub fn decide(&mut self, now: Instant, exit: Exit, context: &Context<'_>) -> Verdict {
        if context.uptime >= context.limits.period {
            *self = Self::default();
            self.was_healthy = true;
        }
        let releasing = context.ownership == Ownership::Releasing;
        match (exit, context.restart) {
            _ if context.ownership == Ownership::Lost => Verdict::Keep,
            (Exit::Displaced | Exit::Interrupted, Restart::Temporary) => Verdict::Abandon,
            (_, Restart::Temporary) | (Exit::Normal, Restart::Transient) => Verdict::Delete,
            _ if releasing => Verdict::Keep,
            (Exit::Shutdown | Exit::Aborted, Restart::Transient) => Verdict::Delete,
            (Exit::Ignored, _) if self.exited_here => Verdict::Abandon,
            (Exit::Displaced | Exit::Interrupted | Exit::NameTaken | Exit::Ignored, _) => {
                self.conflicted(now, exit, context)
            }
            _ => self.failed(now, exit, context),
        }
    }

    /// The number of failures to report, with the attempts of a current name conflict.
    pub(super) fn reported_failures(&self) -> u32 {
        let conflicts = self.conflict.map_or(0, |(_, attempts)| attempts);
        self.failures.saturating_add(conflicts)
    }

    /// The backoff after [`Verdict::GiveUp`], before jitter.
    pub fn retry_delay(&self, now: Instant) -> Duration {
        let failing = now.since(self.exceeded.unwrap_or(now));
        failing.clamp(RESTART_DELAY, MAX_RETRY_DELAY)
    }

    /// Start functions commonly turn "already started" into `ignore`, so that counts as a conflict
    /// for the grace period.
    fn conflicted(&mut self, now: Instant, exit: Exit, context: &Context<'_>) -> Verdict {
        if exit == Exit::Displaced {
            (self.exited_here, self.conflict) = (false, None);
        }
        let (since, attempts) = self.conflict.unwrap_or((now, 0));
        self.conflict = Some((since, attempts.saturating_add(1)));
        if exit == Exit::Ignored && now.since(since) >= grace(context) {
            return Verdict::Abandon;
        }
        Verdict::Restart(CONFLICT_DELAY.doubled(attempts, RESTART_DELAY))
    }

    fn failed(&mut self, now: Instant, exit: Exit, context: &Context<'_>) -> Verdict {
        let has_run = !matches!(exit, Exit::StartFailed | Exit::MissingCode);
        self.exited_here |= has_run;
        self.conflict = None;
        self.failures = self.failures.saturating_add(1);
        self.failed_starts = match has_run {
            true => 0,
            false => self.failed_starts.saturating_add(1),
        };
        if self.exceeded.is_none()
            && exit != Exit::MissingCode
            && let Some(delay) = self.restart(now, context.limits)
        {
            return Verdict::Restart(delay);
        }
        if self.exceeded.is_none() {
            self.failed_on.push(context.me.clone());
            let surplus = self.failed_on.len().saturating_sub(MAX_MOVES + 1);
            self.failed_on.drain(..surplus);
        }
        let failing = now.since(*self.exceeded.get_or_insert(now));
        let overdue = failing >= grace(context);
        // Waiting for as long as the child has been failing doubles the delay each time.
        let delay = failing.clamp(RESTART_DELAY, MAX_DELAY);

        let is_untried = |peer| !self.failed_on.contains(peer);
        let has_untried_peer = context.peers.iter().any(is_untried);
        if context.keeps_failing {
            return if has_untried_peer && self.should_relocate(exit, overdue, context) {
                Verdict::Relocate(delay)
            } else if overdue || (has_run && !has_untried_peer) {
                Verdict::GiveUp
            } else {
                Verdict::BackOff(delay)
            };
        }
        if has_untried_peer {
            // A crash among healthy siblings is probably the child's own fault, and a move would
            // interrupt them.
            let spare_siblings = has_run && context.has_siblings && !overdue;
            return match spare_siblings || self.failed_on.len() > MAX_MOVES {
                true => Verdict::BackOff(delay),
                false => Verdict::Relocate(delay),
            };
        }
        // All nodes may be waiting for the same database, or for the next release.
        if exit == Exit::MissingCode || !(has_run || overdue) {
            Verdict::BackOff(delay)
        } else {
            Verdict::GiveUp
        }
    }

    /// A move interrupts healthy siblings, so it needs evidence against this node: the child was
    /// healthy elsewhere, and cannot even start here. A child that was healthy here probably waits
    /// for something that all nodes depend on.
    fn should_relocate(&self, exit: Exit, overdue: bool, context: &Context<'_>) -> bool {
        let has_never_run = !self.exited_here && !self.was_healthy;
        let suspects_node =
            exit == Exit::MissingCode || (has_never_run && self.failed_on.len() == 1);
        let is_harmless = !context.has_siblings && (overdue || !self.was_healthy);
        self.failed_on.len() <= MAX_MOVES && (suspects_node || is_harmless)
    }

    /// Counts a restart and returns its delay, or `None` beyond the limits. Failed starts also
    /// count in a row, because each may take longer than the period.
    fn restart(&mut self, now: Instant, limits: Limits) -> Option<Duration> {
        self.restarts.retain(|at| now.since(*at) < limits.period);
        let recent = self.restarts.len();
        if recent >= limits.max_restarts || self.failed_starts as usize > limits.max_restarts {
            return None;
        }
        if recent < MAX_REMEMBERED {
            self.restarts.push(now);
        }
        Some(match recent {
            0 => Duration::ZERO,
            _ => RESTART_DELAY,
        })
    }
}

fn grace(context: &Context<'_>) -> Duration {
    context.limits.period.times(GRACE_PERIODS)
}
