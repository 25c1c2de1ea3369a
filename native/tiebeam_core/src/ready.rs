//! The effects that a driver must perform after handling events.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::call_id::CallId;
use crate::command::Answer;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::notice::Notice;
use crate::raft::fsm::WatchId;
use crate::raft::group;
use crate::registry::{Change, Entry, Key, Loss, PurgeBatch};
use crate::time::Duration;

/// Effects for the driver to perform in field order, and in list order within each field.
///
/// The order matters. Tables are updated first, so that the recipient of a message or reply reads
/// consistent state. A leader gives up its lease (a report) before sending the message that
/// transfers leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ready {
    /// Messages for the log. A reply may end the program, so they come first.
    pub diagnostics: Vec<Diagnostic>,
    /// Local queries. The driver replies immediately, with events in the same turn.
    pub questions: Vec<Question>,
    /// Changes to the registry table that callers read. Each is also an event for users.
    pub names: Vec<Change>,
    /// Reports from the Raft group.
    pub reports: Vec<group::Report>,
    /// Watches that have ended, because the revisions that they reported no longer apply. The
    /// driver notifies their owners.
    pub ended_watches: Vec<WatchId>,
    /// Changes to local claims, for the driver's watchdog.
    pub lease_updates: Vec<group::LeaseUpdate>,
    /// Disk writes. Acknowledge each with [`Event::Persisted`](crate::Event::Persisted), which is
    /// cumulative. A driver without a disk acknowledges immediately, and uses a new
    /// [`MemberId`](crate::raft::MemberId) at each start.
    pub writes: Vec<group::Disk>,
    /// Bytes for the cores of other nodes, where they arrive as
    /// [`Event::Received`](crate::Event::Received). Best effort; a node that is not connected is
    /// dialled in the background.
    pub messages: Vec<(NodeName, Vec<u8>)>,
    /// Operations on connections and processes.
    pub tasks: Vec<Task>,
    /// Notifications for users and operators.
    pub notices: Vec<Notice>,
    /// Replies to [`Event::Asked`](crate::Event::Asked).
    pub answers: Vec<(CallId, Answer)>,
    /// The next keys of large purges. Deleting their rows is slow, so messages and replies come
    /// first.
    pub purge_batches: Vec<PurgeBatch>,
    /// Notifications for the holders of retained claims.
    pub claim_events: Vec<group::ClaimEvent>,
    /// Calls to the [witness](group::Policy::witness_timeout). Report each result to
    /// [`Cluster::witness_replied`](crate::Cluster::witness_replied).
    pub witness_calls: Vec<group::WitnessCall>,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        let Self {
            diagnostics,
            questions,
            names,
            reports,
            ended_watches,
            lease_updates,
            writes,
            messages,
            tasks,
            notices,
            answers,
            purge_batches,
            claim_events,
            witness_calls,
        } = self;
        diagnostics.is_empty()
            && questions.is_empty()
            && names.is_empty()
            && reports.is_empty()
            && ended_watches.is_empty()
            && lease_updates.is_empty()
            && writes.is_empty()
            && messages.is_empty()
            && tasks.is_empty()
            && notices.is_empty()
            && answers.is_empty()
            && purge_batches.is_empty()
            && claim_events.is_empty()
            && witness_calls.is_empty()
    }

    /// Appends the effects of later events in the same turn.
    pub fn append(&mut self, mut other: Self) {
        self.diagnostics.append(&mut other.diagnostics);
        self.questions.append(&mut other.questions);
        self.names.append(&mut other.names);
        self.reports.append(&mut other.reports);
        self.ended_watches.append(&mut other.ended_watches);
        self.lease_updates.append(&mut other.lease_updates);
        self.writes.append(&mut other.writes);
        self.messages.append(&mut other.messages);
        self.tasks.append(&mut other.tasks);
        self.notices.append(&mut other.notices);
        self.answers.append(&mut other.answers);
        self.purge_batches.append(&mut other.purge_batches);
        self.claim_events.append(&mut other.claim_events);
        self.witness_calls.append(&mut other.witness_calls);
    }
}

/// A synchronous query about local state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "Query")]
pub enum Question {
    /// Read a connection's receive counter. Reply with [`Event::Sampled`](crate::Event::Sampled).
    Sample {
        /// The node at the other end.
        node: NodeName,
    },
    /// Check whether a local process is alive. Reply with
    /// [`Event::Checked`](crate::Event::Checked).
    Check {
        /// The check's ID. Echoed in the resulting event.
        id: u64,
        /// The process.
        pid: Arc<[u8]>,
    },
}

/// An asynchronous operation. The driver never blocks on it, and reports any result as an event in
/// a later turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Probe a node over the existing connection, without dialling: send
    /// `{'$gen_call', From, {is_auth, node()}}` to `net_kernel`, as OTP's `net_adm` does. Report
    /// any reply as [`Event::Observed`](crate::Event::Observed); the core handles the timeout. Also
    /// monitor that node's cluster process, and report `noproc` as
    /// [`Event::NoProcess`](crate::Event::NoProcess).
    Observe {
        /// A plain node, or an unresponsive member.
        node: NodeName,
        /// The probe's sequence number. Echoed in the resulting event.
        probe: u64,
    },
    /// Check whether a disconnected member's OS process is still running, by connecting to that
    /// instance's listening port. Report a refusal as [`Event::Gone`](crate::Event::Gone), a
    /// connection that lasts for `linger` as [`Event::Reachable`](crate::Event::Reachable), and a
    /// one-second timeout as [`Event::Silent`](crate::Event::Silent). If the port is unknown,
    /// report nothing.
    AskHost {
        /// The node.
        node: NodeName,
        /// Creation of the node instance to probe. Echoed in the resulting event.
        creation: u32,
        /// How long to watch an accepted connection. Reconnect if it closes meanwhile: the OS
        /// accepts connections for an exiting process, and resets them shortly after.
        linger: Duration,
    },
    /// Close the connection to a dead node (OTP: `erlang:disconnect_node/1`), so that links,
    /// monitors and `global` are notified.
    Evict {
        /// The node.
        node: NodeName,
    },
    /// Make a plain node disconnect from a dead one, with OTP's
    /// `erpc:cast(At, erlang, disconnect_node, [Node])` over the existing connection.
    EvictAt {
        /// The plain node.
        at: NodeName,
        /// The dead node.
        node: NodeName,
    },
    /// Notify or terminate a local process that lost its name, according to
    /// [`OnConflict`](crate::registry::OnConflict). Emitted once.
    Lost(Loss),
    /// Notify a local standby process that it now holds the name.
    Promoted {
        /// The name.
        key: Key,
        /// The process.
        pid: Arc<[u8]>,
    },
    /// Resolve a conflict between two processes that registered a name while their nodes were
    /// partitioned. Reply with [`Event::Resolved`](crate::Event::Resolved) within
    /// [`Limits::resolve_timeout`](crate::registry::Limits::resolve_timeout).
    Resolve {
        /// The conflict's ID. Echoed in the resulting event.
        id: u64,
        /// The older, local registration.
        older: Entry,
        /// The younger, remote registration.
        younger: Entry,
    },
}
