//! The state and effects that all parts of a [`Group`](crate::raft::group::Group) share.

use alloc::string::String;
use core::ops::RangeInclusive;

use super::last_reported::LastReported;
use super::member::Member;
use crate::call_id::CallId;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::raft::engine::entry::{MemberId, RaftTerm};
use crate::raft::engine::mutation::{Mutation, Mutations};
use crate::raft::group::Timer;
use crate::raft::group::api::command::Answer;
use crate::raft::group::api::config::{Maintenance, Timing, Voters};
use crate::raft::group::api::phase::Phase;
use crate::raft::group::api::policy::Policy;
use crate::raft::group::api::report::Disk;
use crate::raft::group::bootstrap::Hold;
use crate::raft::group::client::JobId;
use crate::raft::group::history::snapshots::Logged;
use crate::raft::group::protocol::codec;
use crate::raft::group::protocol::message::{Envelope, Message, Tokens};
use crate::raft::group::protocol::peers::Peers;
use crate::raft::group::storage::disk_monitor::DiskMonitor;
use crate::raft::group::storage::machine_copy::MachineCopy;
use crate::raft::group::storage::writes::{Purpose, Writes};
use crate::raft::group::witness::Witness;
use crate::random::Random;
use crate::ready::Ready;
use crate::shutdown::StopPlan;
use crate::time::{Duration, Instant};
use crate::timers::Timers;

/// Lent to the client and the voter manager, which cannot reach one another. It holds what outlasts
/// any one Raft group; the rest belongs to the [`State`](super::State).
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) node: NodeName,
    pub(crate) member: MemberId,
    /// The ID that the data directory was created with. See `BootstrapRecord::replacement_id`.
    pub(crate) original_member: MemberId,
    pub(crate) cluster: u64,
    pub(crate) voters: Voters,
    pub(crate) timing: Timing,
    pub(crate) maintenance: Maintenance,
    pub(crate) policy: Policy,
    pub(crate) random: Random,
    /// The wall-clock time at [`Instant::ZERO`], in microseconds since the Unix epoch.
    pub(crate) wall_clock_origin: u64,
    /// The wall-clock time of the first step.
    pub(crate) started_at: u64,
    /// The latest time seen.
    pub(crate) now: Instant,
    /// The phase of this node's application, and when it began.
    pub(crate) phase: (Phase, Instant),
    /// The plan by which this node leaves.
    pub(crate) stop_plan: StopPlan,
    /// Whether its stop is at a step that may still store states.
    pub(crate) is_saving: bool,
    /// See [`traffic`](crate::raft::group::health::traffic).
    pub(crate) accepts_traffic: bool,
    /// Whether this node has warned that it votes without a disk, beside a node with one.
    pub(crate) has_met_disk: bool,
    /// `None` unless the cluster watches for nodes that may already be in a Raft group.
    pub(crate) hold: Option<Hold>,
    /// The highest tokens of the groups that this node's must outdo. See
    /// [`tokens`](crate::raft::group::bootstrap::tokens).
    pub(crate) former_tokens: Tokens,
    pub(crate) witness: Option<Witness>,
    pub(crate) max_members: usize,
    pub(crate) last_job: JobId,
    pub(crate) peers: Peers,
    pub(crate) timers: Timers<Timer>,
    pub(crate) writes: Writes,
    pub(crate) disk: DiskMonitor,
    pub(crate) copy: MachineCopy,
    pub(crate) logged: Logged,
    pub(crate) last_reported: LastReported,
    /// Pending effects for the driver.
    pub(crate) ready: Ready,
    pub(crate) mutations: Mutations,
}

impl Context {
    /// Advances the time at the start of a step.
    pub(crate) fn advance(&mut self, now: Instant, me: Option<&mut Member>) {
        let before = self.now;
        self.now = before.max(now);
        let elapsed = self.now.since(before);
        // A leader runs at least once per heartbeat. While it stalls, no session can be renewed.
        let has_stalled = elapsed > self.timing.base_timeout()
            && !self.mutations.contains(Mutation::StallCounted);
        let mut commit = 0;
        if let Some(me) = me {
            if has_stalled {
                me.clock.skip(before + self.timing.heartbeat, now);
            }
            // Nor while it may not serve.
            if !me.may_serve(self) {
                me.clock.skip(before, self.now);
            }
            commit = me.engine.commit.max(me.engine.leader_commit);
        }
        if self.writes.is_pending()
            && !self.mutations.contains(Mutation::StalledDiskIgnored)
            && let Some(stalled) = self.disk.wait(elapsed, commit)
        {
            self.log(stalled);
        }
    }

    /// Microseconds since the Unix epoch.
    pub(crate) fn wall_clock(&self) -> u64 {
        self.wall_clock_origin.saturating_add(self.now.as_micros())
    }

    pub(crate) fn log(&mut self, diagnostic: Diagnostic) {
        self.ready.diagnostics.push(diagnostic);
    }

    /// Adds a node to the peer table. Returns false if the table is full. Members that are down are
    /// never evicted, because the leader tracks their downtime.
    pub(crate) fn add_peer(&mut self, node: &NodeName, me: Option<&Member>) -> bool {
        self.peers.ensure(node, |node| {
            me.is_some_and(|me| me.configuration().member_on(node).is_some())
        })
    }

    pub(crate) fn send(&mut self, to: &NodeName, message: Message) {
        let bytes = codec::encode(&Envelope {
            cluster: self.cluster,
            message,
        });
        self.ready.messages.push((to.clone(), bytes));
    }

    pub(crate) fn reply(&mut self, call: CallId, reply: Answer) {
        self.ready.answers.push((call, crate::Answer::Raft(reply)));
    }

    /// Reports this node's leader lease, if it has changed.
    pub(crate) fn report_lease(&mut self, lease: Option<(RaftTerm, Instant)>) {
        let report = self.last_reported.lease(lease, self.timing.heartbeat);
        self.ready.reports.extend(report);
    }

    /// Reports an ignored message from a known peer. That may retry forever, so a repeated reason
    /// is reported only once.
    pub(crate) fn ignore(&mut self, from: &NodeName, reason: String) {
        if !self.peers.ignores(from, &reason) {
            return;
        }
        let from = from.clone();
        let reason = Why::MalformedPacket(reason);
        self.ready
            .notices
            .push(Notice::Ignored { from, why: reason });
    }

    /// Assigns a token to a write and enqueues it for the driver.
    pub(crate) fn persist(&mut self, purpose: Purpose, mut disk: Disk) {
        disk.write.token = self.writes.add(purpose);
        self.ready.writes.push(disk);
    }

    /// Retry delay for a message to the same leader.
    pub(crate) fn retry_delay(&self) -> Duration {
        self.timing.base_timeout().times(2)
    }

    /// Allocates the ID of a write or an admin request.
    pub(crate) fn next_job_id(&mut self) -> JobId {
        self.last_job.0 += 1;
        self.last_job
    }
}

impl Context {
    /// The number of voters at bootstrap, up to the number that the leader maintains.
    pub(crate) fn voter_range(&self) -> RangeInclusive<usize> {
        match &self.voters {
            Voters::Named(names) => names.len()..=names.len(),
            Voters::Expect(count) => *count..=self.policy.max_voters.unwrap_or(*count),
        }
    }

    /// The lower end of the voter range, if a range is configured.
    pub(crate) fn range_start(&self) -> Option<u8> {
        let start = *self.voter_range().start();
        self.policy.max_voters.map(|_| start as u8)
    }
}
