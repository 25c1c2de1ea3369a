//! What a driver must do after its events.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::{Answer, CallId};
use crate::identity::NodeName;
use crate::leadership::group;
use crate::notice::Notice;
use crate::registry::{Change, Entry, Key, Loss};
use crate::time::Duration;

/// What the driver must do, in the order of the fields, and in each field from first to last.
///
/// The order has reasons. Tables change first, so that whoever gets a message or an answer finds the same there. A
/// leader gives up its lease, which is a report, before a message asks another one to lead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ready {
    /// Questions about this node, which the driver can answer at once. The answers are events of the same turn.
    pub questions: Vec<Question>,
    /// Changes of the table of names and groups that callers read. Each is also an event for users.
    pub names: Vec<Change>,
    /// Reports of the leadership group.
    pub reports: Vec<group::Report>,
    /// Writes for the disk. Each is confirmed with [`Event::Persisted`](crate::Event::Persisted); the confirmation of
    /// one holds for all before it. A driver without a disk confirms at once, and gives the node a new
    /// [`MemberId`](crate::leadership::MemberId) at each start.
    pub writes: Vec<group::Disk>,
    /// Bytes for the cores of other nodes, where they arrive as [`Event::Received`](crate::Event::Received). Best
    /// effort; a node that is not connected is dialled in the background.
    pub messages: Vec<(NodeName, Vec<u8>)>,
    /// Tasks with connections and processes.
    pub tasks: Vec<Task>,
    /// News for users and operators.
    pub notices: Vec<Notice>,
    /// Answers to [`Event::Asked`](crate::Event::Asked).
    pub answers: Vec<(CallId, Answer)>,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        let Self {
            questions,
            names,
            reports,
            writes,
            messages,
            tasks,
            notices,
            answers,
        } = self;
        questions.is_empty()
            && names.is_empty()
            && reports.is_empty()
            && writes.is_empty()
            && messages.is_empty()
            && tasks.is_empty()
            && notices.is_empty()
            && answers.is_empty()
    }

    /// Adds what must be done after later events of the same turn.
    pub fn append(&mut self, mut later: Self) {
        self.questions.append(&mut later.questions);
        self.names.append(&mut later.names);
        self.reports.append(&mut later.reports);
        self.writes.append(&mut later.writes);
        self.messages.append(&mut later.messages);
        self.tasks.append(&mut later.tasks);
        self.notices.append(&mut later.notices);
        self.answers.append(&mut later.answers);
    }
}

/// A question about this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// How many bytes has the connection of a node received? The answer is [`Event::Sampled`](crate::Event::Sampled).
    Sample {
        /// The node at the other end.
        node: NodeName,
    },
    /// Does a process of this node still run? The answer is [`Event::Checked`](crate::Event::Checked).
    Check {
        /// The number of the check, which comes back in the event.
        id: u64,
        /// The process.
        pid: Arc<[u8]>,
    },
}

/// A task of the driver. It never waits for a task: an answer, if there is one, is an event of a later turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Ask the kernel of a node whether it lives, over the existing connection: OTP's `net_adm` sends `{'$gen_call',
    /// From, {is_auth, node()}}` to the name `net_kernel`. Never dials. Any reply becomes
    /// [`Event::Observed`](crate::Event::Observed); the core decides how long to wait for it. At the same time, monitor the
    /// cluster's process on that node: `noproc` becomes [`Event::NoProcess`](crate::Event::NoProcess).
    Observe {
        /// A node that does not run Tiebeam, or a member that does not answer.
        node: NodeName,
        /// The number of the observation, which comes back in the event.
        probe: u64,
    },
    /// Ask the host of a member whose connection ended whether the node's process still runs: connect to the port where
    /// this life of the node listened. A refusal becomes [`Event::Gone`](crate::Event::Gone), a connection that lasts for
    /// `linger` [`Event::Reachable`](crate::Event::Reachable), and no answer within a second
    /// [`Event::Silent`](crate::Event::Silent). If no port is known for the node, there is no event.
    AskHost {
        /// The node.
        node: NodeName,
        /// The creation of the life that is meant, which comes back in the event.
        creation: u32,
        /// How long to watch an accepted connection. If it ends meanwhile, connect again: an operating system accepts
        /// connections for a process that is just ending, and resets them a moment later.
        linger: Duration,
    },
    /// Close the connection to a node that is dead but still connected (OTP: `erlang:disconnect_node/1`), so that links,
    /// monitors and `global` hear of it.
    Evict {
        /// The node.
        node: NodeName,
    },
    /// Make a node that does not run Tiebeam close its connection to a dead one: OTP's `erpc:cast(At, erlang,
    /// disconnect_node, [Node])`, over the connection that is there.
    EvictAt {
        /// The node that is to close its connection.
        at: NodeName,
        /// The dead node.
        node: NodeName,
    },
    /// Tell a process of this node that it lost its name, or end it: [`OnConflict`](crate::registry::OnConflict) says
    /// which. Comes once.
    Lost(Loss),
    /// Tell a process of this node that it now has the name that it waited for.
    Promoted {
        /// The name.
        key: Key,
        /// The process.
        pid: Arc<[u8]>,
    },
    /// Decide which of two processes keeps a name. They registered it while their nodes could not reach each other. The
    /// answer is [`Event::Resolved`](crate::Event::Resolved), within
    /// [`Limits::resolve_timeout`](crate::registry::Limits::resolve_timeout).
    Resolve {
        /// The number of the conflict, which comes back in the event.
        id: u64,
        /// The older registration, of this node.
        older: Entry,
        /// The younger registration, of another node.
        younger: Entry,
    },
}
