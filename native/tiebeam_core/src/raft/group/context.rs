//! The state and effects that all parts of a [`Group`](super::Group) share.

use alloc::string::String;
use core::ops::RangeInclusive;

use super::bootstrap::Hold;
use super::client::JobId;
use super::command::Answer;
use super::config::{Maintenance, Timing, Voters};
use super::disk_monitor::DiskMonitor;
use super::last_reported::LastReported;
use super::machine_copy::MachineCopy;
use super::member::Member;
use super::message::{Envelope, Message, Tokens};
use super::peers::Peers;
use super::phase::Phase;
use super::policy::Policy;
use super::report::Disk;
use super::snapshots::Logged;
use super::witness::Witness;
use super::writes::{Purpose, Writes};
use super::{Timer, codec};
use crate::call_id::CallId;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::raft::engine::entry::{MemberId, RaftTerm};
use crate::raft::engine::mutation::{Mutation, Mutations};
use crate::random::Random;
use crate::ready::Ready;
use crate::time::{Duration, Instant};
use crate::timers::Timers;

/// Lent to the client and the voter manager, which cannot reach one another. It holds what outlasts
/// any one Raft group; the rest belongs to the [`State`](super::state::State).
#[derive(Debug)]
pub(super) struct Context {
    pub(super) node: NodeName,
    pub(super) member: MemberId,
    /// The ID that the data directory was created with. See `BootstrapRecord::replacement_id`.
    pub(super) original_member: MemberId,
    pub(super) cluster: u64,
    pub(super) voters: Voters,
    pub(super) timing: Timing,
    pub(super) maintenance: Maintenance,
    pub(super) policy: Policy,
    pub(super) random: Random,
    /// The wall-clock time at [`Instant::ZERO`], in microseconds since the Unix epoch.
    pub(super) wall_clock_origin: u64,
    /// The wall-clock time of the first step.
    pub(super) started_at: u64,
    /// The latest time seen.
    pub(super) now: Instant,
    /// The phase of this node's application, and when it began.
    pub(super) phase: (Phase, Instant),
    /// See [`traffic`](super::traffic).
    pub(super) accepts_traffic: bool,
    /// `None` unless the cluster watches for nodes that may already be in a Raft group.
    pub(super) hold: Option<Hold>,
    /// The highest tokens of the groups that this node's must outdo. See [`tokens`](super::tokens).
    pub(super) former_tokens: Tokens,
    pub(super) witness: Option<Witness>,
    pub(super) max_members: usize,
    pub(super) last_job: JobId,
    pub(super) peers: Peers,
    pub(super) timers: Timers<Timer>,
    pub(super) writes: Writes,
    pub(super) disk: DiskMonitor,
    pub(super) copy: MachineCopy,
    pub(super) logged: Logged,
    pub(super) last_reported: LastReported,
    /// Pending effects for the driver.
    pub(super) ready: Ready,
    pub(super) mutations: Mutations,
}

impl Context {
    /// Advances the time at the start of a step.
    pub(super) fn advance(&mut self, now: Instant, me: Option<&mut Member>) {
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
    pub(super) fn wall_clock(&self) -> u64 {
        self.wall_clock_origin.saturating_add(self.now.as_micros())
    }

    pub(super) fn log(&mut self, diagnostic: Diagnostic) {
        self.ready.diagnostics.push(diagnostic);
    }

    /// Adds a node to the peer table. Returns false if the table is full. Members that are down are
    /// never evicted, because the leader tracks their downtime.
    pub(super) fn add_peer(&mut self, node: &NodeName, me: Option<&Member>) -> bool {
        self.peers.ensure(node, |node| {
            me.is_some_and(|me| me.configuration().member_on(node).is_some())
        })
    }

    pub(super) fn send(&mut self, to: &NodeName, message: Message) {
        let bytes = codec::encode(&Envelope {
            cluster: self.cluster,
            message,
        });
        self.ready.messages.push((to.clone(), bytes));
    }

    pub(super) fn reply(&mut self, call: CallId, reply: Answer) {
        self.ready.answers.push((call, crate::Answer::Raft(reply)));
    }

    /// Reports this node's leader lease, if it has changed.
    pub(super) fn report_lease(&mut self, lease: Option<(RaftTerm, Instant)>) {
        let report = self.last_reported.lease(lease, self.timing.heartbeat);
        self.ready.reports.extend(report);
    }

    /// Reports an ignored message from a known peer. That may retry forever, so a repeated reason
    /// is reported only once.
    pub(super) fn ignore(&mut self, from: &NodeName, reason: String) {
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
    pub(super) fn persist(&mut self, purpose: Purpose, mut disk: Disk) {
        disk.write.token = self.writes.add(purpose);
        self.ready.writes.push(disk);
    }

    /// Retry delay for a message to the same leader.
    pub(super) fn retry_delay(&self) -> Duration {
        self.timing.base_timeout().times(2)
    }

    /// Allocates the ID of a write or an admin request.
    pub(super) fn next_job_id(&mut self) -> JobId {
        self.last_job.0 += 1;
        self.last_job
    }
}

impl Context {
    /// The number of voters at bootstrap, up to the number that the leader maintains.
    pub(super) fn voter_range(&self) -> RangeInclusive<usize> {
        match &self.voters {
            Voters::Named(names) => names.len()..=names.len(),
            Voters::Expect(count) => *count..=self.policy.max_voters.unwrap_or(*count),
        }
    }

    /// The lower end of the voter range, if a range is configured.
    pub(super) fn range_start(&self) -> Option<u8> {
        let start = *self.voter_range().start();
        self.policy.max_voters.map(|_| start as u8)
    }
}
