//! World settings and fault profiles.

use std::fmt;
use std::sync::Arc;

use tiebeam_core::raft::{MAX_TAIL, Settings};
use tiebeam_core::{Duration, Random};

/// Changes the settings of a member before it starts.
#[derive(Clone)]
pub struct ConfigHook(Arc<dyn Fn(&mut Settings) + Send + Sync>);

impl ConfigHook {
    /// Applies `change` to the settings of each member.
    pub fn new(change: impl Fn(&mut Settings) + Send + Sync + 'static) -> Self {
        Self(Arc::new(change))
    }

    pub(super) fn apply(&self, settings: &mut Settings) {
        (self.0)(settings);
    }
}

impl fmt::Debug for ConfigHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConfigHook")
    }
}

/// A fault profile: builds a plan from a seed and a member count.
pub type Kind = fn(u64, usize) -> Plan;

/// Settings of a world. All probabilities are in thousandths.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed for every random choice.
    pub seed: u64,
    /// Number of initial members, all voters.
    pub members: usize,
    /// Number of spare machines for new members.
    pub spares: usize,
    /// Minimum and maximum interval between membership changes by each of two operators, in
    /// milliseconds. `None` disables them.
    pub operators: Option<(u64, u64)>,
    /// Minimum and maximum interval between a member's snapshots, in milliseconds. `None` disables
    /// them.
    pub compact: Option<(u64, u64)>,
    /// Number of entries retained after a snapshot covers them.
    pub tail: usize,
    /// Heartbeat interval.
    pub heartbeat: Duration,
    /// Minimum election timeout.
    pub election: Duration,
    /// Duration of the fault phase.
    pub faulty: Duration,
    /// Duration of the recovery phase that follows.
    pub quiet: Duration,
    /// The number of clients.
    pub clients: usize,
    /// The number of keys that the clients share.
    pub keys: u8,
    /// Minimum and maximum message delay, in microseconds.
    pub delay: (u64, u64),
    /// Probability that a message is lost.
    pub loss: u64,
    /// Probability that a message is duplicated.
    pub duplicate_rate: u64,
    /// Probability that a message is delayed by up to a second.
    pub delay_rate: u64,
    /// Minimum and maximum write latency, in microseconds.
    pub write: (u64, u64),
    /// Probability of a crash during or just after persisting the term and vote.
    pub crash_at_vote: u64,
    /// Probability of a crash during any write, just after it, or before its completion is
    /// reported.
    pub crash_at_write: u64,
    /// Enables full, slow (for seconds) and lost disks, and simultaneous crashes of all members.
    pub disks: bool,
    /// Probability of a crash after a snapshot has replaced the log but before it is persisted.
    pub crash_at_install: u64,
    /// Probability of taking a snapshot between two applied entries, as real hosts do.
    pub compact_at_apply: u64,
    /// Probability that a snapshot is padded, and the maximum padding in bytes.
    pub padding: (u64, usize),
    /// Probability of a targeted fault at or soon after a leader's election. See
    /// `world/targeted.rs`.
    pub targeted_rate: u64,
    /// Whether vote requests from a term's second candidate are delayed beyond the election
    /// timeout, while the elected leader's messages are blocked.
    pub late_polls: bool,
    /// Whether events queued for a paused process are delivered in order.
    pub in_order: bool,
    /// Whether links can stall temporarily.
    pub busy_links: bool,
    /// Probability that a message is also delivered in a form that a newer version might send.
    pub newer_version_rate: u64,
    /// Maximum hint delay, in milliseconds.
    pub hint_delay: u64,
    /// Probability that a crash also loses synced entries. Raft cannot tolerate this, so the checks
    /// must detect it.
    pub data_loss_rate: u64,
    /// Whether disks are restored from stale copies, when the Raft group can tolerate it.
    pub copies: bool,
    /// Maximum clock rate deviation from world time, in thousandths.
    pub drift: u64,
    /// Minimum and maximum interval between faults, in milliseconds. `None` disables faults.
    pub fault_gap: Option<(u64, u64)>,
    /// Whether members receive failure hints, which may be accurate, late or wrong.
    pub hints: bool,
    /// Final adjustment to each member's settings, for mutation tests.
    pub configure: ConfigHook,
}

impl Plan {
    /// Creates a fault-free plan with the latencies of one data centre.
    pub fn quiet(seed: u64, members: usize) -> Self {
        Self {
            seed,
            members,
            spares: 0,
            operators: None,
            compact: None,
            tail: MAX_TAIL,
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(200),
            faulty: Duration::from_secs(10),
            quiet: Duration::from_secs(5),
            clients: 5,
            keys: 3,
            delay: (200, 2000),
            loss: 0,
            duplicate_rate: 0,
            delay_rate: 0,
            write: (50, 1000),
            crash_at_vote: 0,
            crash_at_write: 0,
            disks: false,
            crash_at_install: 0,
            compact_at_apply: 0,
            padding: (20, 300_000),
            targeted_rate: 0,
            late_polls: false,
            in_order: false,
            busy_links: false,
            newer_version_rate: 0,
            hint_delay: 2000,
            data_loss_rate: 0,
            copies: false,
            drift: 0,
            fault_gap: None,
            hints: false,
            configure: ConfigHook::new(|_| {}),
        }
    }

    /// Creates a plan with all basic faults, at rates derived from `seed`.
    pub fn random(seed: u64, members: usize) -> Self {
        let mut random = Random::from_seed(seed ^ 0x1EAD);
        Self {
            loss: random.below(180),
            duplicate_rate: random.below(50),
            delay_rate: random.below(20),
            crash_at_vote: [0, 0, 30, 100][random.below(4) as usize],
            drift: random.below(100),
            fault_gap: Some((50, 200 + random.below(800))),
            hints: random.below(2) == 0,
            ..Self::quiet(seed, members)
        }
    }

    /// Stresses elections: members crash after voting and restart immediately, and stale vote
    /// requests arrive late.
    pub fn elections(seed: u64, members: usize) -> Self {
        Self {
            clients: 1,
            loss: 100,
            duplicate_rate: 100,
            delay_rate: 300,
            crash_at_vote: 300,
            fault_gap: Some((50, 200)),
            hints: true,
            ..Self::random(seed, members)
        }
    }

    /// Like [`Plan::random`], plus log compaction, membership changes, and full, slow or lost
    /// disks.
    pub fn changing(seed: u64, members: usize) -> Self {
        let mut random = Random::from_seed(seed ^ 0xC4A6);
        let min = 20 + random.below(100);
        Self {
            spares: 2,
            operators: Some((50, 200 + random.below(800))),
            compact: Some((min, min + random.below(2000))),
            tail: [0, 2, 20][random.below(3) as usize],
            crash_at_write: [0, 0, 1, 5][random.below(4) as usize],
            disks: true,
            ..Self::random(seed, members)
        }
    }

    /// Tests that votes survive a crash. Members crash after voting and restart immediately, while
    /// several candidates campaign. Some vote requests arrive once the restarted members may vote
    /// again, and the elected leader's messages are blocked.
    pub fn votes(seed: u64, members: usize) -> Self {
        Self {
            clients: 0,
            delay: (200, 15_000),
            loss: 20,
            delay_rate: 0,
            drift: 0,
            crash_at_vote: 150,
            targeted_rate: 700,
            late_polls: true,
            fault_gap: Some((100, 300)),
            ..Self::elections(seed, members)
        }
    }

    /// Tests that a confirmed lease survives a crash: followers restart while another member
    /// requests their votes.
    pub fn leases(seed: u64, members: usize) -> Self {
        Self {
            clients: 0,
            loss: 0,
            delay_rate: 0,
            crash_at_vote: 0,
            targeted_rate: 800,
            fault_gap: Some((500, 1500)),
            hints: false,
            ..Self::random(seed, members)
        }
    }

    /// Short-lived leaders and slow disks: logs end in uncommitted entries from many terms, and
    /// operators request a change from each new leader.
    pub fn churn(seed: u64, members: usize) -> Self {
        Self {
            operators: Some((300, 900)),
            write: (1000, 60_000),
            delay_rate: 0,
            crash_at_vote: 0,
            targeted_rate: 700,
            fault_gap: Some((200, 600)),
            ..Self::random(seed, members)
        }
    }

    /// Leaders stall, and on resuming first receive the messages that were in flight.
    pub fn stalls(seed: u64, members: usize) -> Self {
        Self {
            delay_rate: 0,
            crash_at_vote: 0,
            targeted_rate: 500,
            in_order: true,
            fault_gap: Some((100, 400)),
            ..Self::random(seed, members)
        }
    }

    /// Short logs and large snapshots, which are taken between two applied entries, span several
    /// messages, and are lost in crashes.
    pub fn snapshots(seed: u64, members: usize) -> Self {
        Self {
            compact: Some((50, 200)),
            tail: 0,
            crash_at_write: 0,
            crash_at_install: 300,
            compact_at_apply: 20,
            padding: (300, 700_000),
            targeted_rate: 300,
            fault_gap: Some((200, 600)),
            ..Self::changing(seed, members)
        }
    }

    /// Links stall for up to two seconds, and either drop messages or deliver them afterwards.
    /// Members occasionally send messages from a newer version.
    pub fn links(seed: u64, members: usize) -> Self {
        Self {
            busy_links: true,
            newer_version_rate: 20,
            ..Self::changing(seed, members)
        }
    }

    /// Operators restore disks from stale copies. The leader stays, and remembers acknowledgements
    /// for entries that those members no longer have.
    pub fn copies(seed: u64, members: usize) -> Self {
        let mut random = Random::from_seed(seed ^ 0xC0B1);
        Self {
            compact: Some((200, 2000)),
            tail: [0, 2, 20][random.below(3) as usize],
            copies: true,
            crash_at_vote: 0,
            fault_gap: Some((100, 1000)),
            hints: false,
            ..Self::random(seed, members)
        }
    }

    /// Runs for a minute, with hints delayed by up to that long.
    pub fn hints(seed: u64, members: usize) -> Self {
        Self {
            faulty: Duration::from_secs(65),
            clients: 1,
            hints: true,
            hint_delay: 60_000,
            fault_gap: Some((500, 3000)),
            ..Self::random(seed, members)
        }
    }

    /// Cycles through the targeted profiles: votes, leases, churn, stalls, snapshots, links and
    /// hints. The copies profile is tested separately.
    pub fn targeted(seed: u64, members: usize) -> Self {
        let kinds = [
            Self::votes,
            Self::leases,
            Self::churn,
            Self::stalls,
            Self::snapshots,
            Self::links,
            Self::hints,
        ];
        kinds[(seed % 7) as usize](seed / 7, members)
    }

    /// Looks up a fault profile by name.
    pub fn kind(name: &str) -> Option<Kind> {
        let kinds: [(&str, Kind); 12] = [
            ("random", Self::random),
            ("elections", Self::elections),
            ("changing", Self::changing),
            ("targeted", Self::targeted),
            ("votes", Self::votes),
            ("leases", Self::leases),
            ("churn", Self::churn),
            ("stalls", Self::stalls),
            ("snapshots", Self::snapshots),
            ("links", Self::links),
            ("hints", Self::hints),
            ("copies", Self::copies),
        ];
        let found = kinds.into_iter().find(|(known, _)| *known == name);
        found.map(|(_, kind)| kind)
    }
}
