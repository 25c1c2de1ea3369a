//! One simulated host: a kernel with connections, a core and its driver. The driver can stall
//! independently of the kernel.

use std::collections::{BTreeSet, VecDeque};

use tiebeam_core::{Cluster, Duration, Event, Instant, Kind, NodeName};

use crate::network::Link;
use crate::plan::Host;

/// Maximum number of events queued for a stalled driver. Further messages are dropped, as the
/// sender's link would be busy by then.
pub(crate) const MAX_WAITING: usize = 65_536;

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) name: NodeName,
    pub(crate) cluster: String,
    pub(crate) kind: Kind,
    pub(crate) creation: u32,
    pub(crate) state: State,
    /// When the process was paused.
    pub(crate) paused: Option<Instant>,
    pub(crate) wedge: Option<Wedge>,
    pub(crate) core: Option<Core>,
    /// Events queued while the driver is stalled.
    pub(crate) waiting: VecDeque<(Event, bool)>,
    /// Kernel probes queued while the process is paused.
    pub(crate) queued_probes: Vec<(usize, u64)>,
    /// Whether a timer fired while the driver was stalled.
    pub(crate) woken: bool,
    /// One per other host.
    pub(crate) ports: Vec<Port>,
    pub(crate) dials: BTreeSet<usize>,
    /// Running time before `since`, excluding pauses.
    pub(crate) uptime: Duration,
    pub(crate) since: Instant,
    /// Number of members reported as up, including this one.
    pub(crate) up: usize,
    pub(crate) sent: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    /// The process exited, and its host refuses connections.
    Crashed,
    /// The host is gone and does not respond.
    Vanished,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wedge {
    /// ID that distinguishes this stall cycle from earlier ones.
    pub(crate) number: u64,
    pub(crate) stalled: Duration,
    pub(crate) awake: Duration,
    pub(crate) now: bool,
}

#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) cluster: Cluster,
    /// Origin of the core's clock.
    pub(crate) started: Instant,
    /// ID that distinguishes this core's timers from those of earlier cores.
    pub(crate) number: u64,
    /// When the next timer fires.
    pub(crate) wakes: Option<Instant>,
}

/// A host's end of a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Port {
    pub(crate) link: Option<Link>,
    /// Latest scheduled arrival time, used to keep messages in order.
    pub(crate) latest: Instant,
    /// Time of the last arrival, excluding ticks.
    pub(crate) last_received: Instant,
    pub(crate) packets: u64,
    /// The peer's running time when tick counting started.
    pub(crate) base: Duration,
    /// The peer's running time when it was cut off.
    pub(crate) stopped: Option<Duration>,
}

impl Machine {
    pub(crate) fn new(host: Host, number: usize, hosts: usize) -> Self {
        Self {
            name: host.name,
            cluster: host.cluster,
            kind: host.kind,
            // Creations are unique, even across two hosts with the same node name.
            creation: number as u32,
            state: State::Crashed,
            paused: None,
            wedge: None,
            core: None,
            waiting: VecDeque::new(),
            queued_probes: Vec::new(),
            woken: false,
            ports: vec![Port::default(); hosts],
            dials: BTreeSet::new(),
            uptime: Duration::ZERO,
            since: Instant::ZERO,
            up: 0,
            sent: 0,
            sent_bytes: 0,
            received_bytes: 0,
        }
    }

    pub(crate) fn runs(&self) -> bool {
        self.state == State::Running
    }

    /// Whether the driver is stalled.
    pub(crate) fn is_stalled(&self) -> bool {
        self.paused.is_some() || self.wedge.is_some_and(|wedge| wedge.now)
    }

    /// Returns the running time, excluding pauses.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        match self.runs() && self.paused.is_none() {
            true => self.ran_until(now),
            false => self.uptime,
        }
    }

    fn ran_until(&self, now: Instant) -> Duration {
        Duration::from_micros(self.uptime.as_micros() + now.since(self.since).as_micros())
    }

    /// Records the running time, before a pause or an exit.
    pub(crate) fn stop_age(&mut self, now: Instant) {
        self.uptime = self.age(now);
        self.since = now;
    }

    pub(crate) fn forget_waiting(&mut self) {
        self.waiting.clear();
        self.queued_probes.clear();
        self.woken = false;
    }
}
