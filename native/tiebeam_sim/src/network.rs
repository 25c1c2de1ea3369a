//! The simulated network: at most one ordered connection per pair, as in Erlang distribution, or
//! independent datagrams to evaluate such a transport. Messages are lost singly or in bursts, and
//! partitions are detected late.

use std::collections::BTreeMap;

use tiebeam_core::{Duration, Instant, Random};

/// Transport model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Messages arrive in order, as over TCP. Those sent during a partition arrive when it heals,
    /// if the connection survives.
    Connection,
    /// Messages may be reordered or duplicated. Those sent during a partition are lost.
    Datagram,
}

/// Burst loss: each direction of a link independently alternates between a good and a bad state (E.
/// N. Gilbert, "Capacity of a burst-noise channel", 1960).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Burst {
    /// Mean duration of the good state.
    pub good: Duration,
    /// Mean duration of the bad state.
    pub bad: Duration,
    /// Loss rate in the bad state, in thousandths.
    pub loss: u64,
}

/// Network behaviour outside partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conditions {
    /// Transport model.
    pub lane: Lane,
    /// Minimum one-way delay.
    pub delay: Duration,
    /// The average additional delay, exponentially distributed.
    pub jitter: Duration,
    /// Loss rate, in thousandths. On a connection, this models a driver that drops messages because
    /// its link is busy.
    pub loss: u64,
    /// Additional burst loss.
    pub burst: Option<Burst>,
    /// Share of datagrams that are duplicated, in thousandths.
    pub duplicate: u64,
    /// Share of datagrams that get an extra delay, in thousandths.
    pub delay_rate: u64,
    /// Maximum extra delay of those datagrams and of duplicates.
    pub max_extra_delay: Duration,
    /// Interval of background traffic: OTP's ticks (four per `net_ticktime`) or application
    /// messages.
    pub tick: Duration,
    /// Maximum time to detect a silent peer (OTP's net tick timeout). The minimum is half of it.
    pub tick_timeout: Duration,
    /// Connect timeout.
    pub dial_timeout: Duration,
    /// Maximum timer lateness.
    pub timer_jitter: Duration,
}

impl Conditions {
    /// A network with a delay of one millisecond and no loss.
    pub const fn lan() -> Self {
        Self {
            lane: Lane::Connection,
            delay: Duration::from_micros(300),
            jitter: Duration::from_micros(700),
            loss: 0,
            burst: None,
            duplicate: 0,
            delay_rate: 0,
            max_extra_delay: Duration::ZERO,
            tick: Duration::from_secs(15),
            tick_timeout: Duration::from_secs(75),
            dial_timeout: Duration::from_secs(7),
            timer_jitter: Duration::from_millis(2),
        }
    }

    /// Like [`lan`](Self::lan), but `percent` of all sends are lost.
    pub const fn lossy(percent: u64) -> Self {
        Self {
            loss: percent * 10,
            ..Self::lan()
        }
    }
}

impl Conditions {
    /// Draws the delay of one message, without bursts; `None` if it is lost.
    pub fn draw(&self, random: &mut Random) -> Option<Duration> {
        match self.loss > 0 && random.below(1000) < self.loss {
            true => None,
            false => Some(self.delay(random)),
        }
    }

    pub(crate) fn delay(&self, random: &mut Random) -> Duration {
        sum(self.delay, exponential(random, self.jitter))
    }
}

/// One connection, from its handshake to its loss. Numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link(u64);

/// Burst state of one direction of a link, and when it expires.
#[derive(Debug, Clone, Copy)]
struct BurstState {
    bad: bool,
    until: Instant,
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) conditions: Conditions,
    nodes: usize,
    links: u64,
    /// When each direction was cut, indexed by sender and receiver.
    cuts: Vec<Option<Instant>>,
    /// The largest message that passes in each direction that has a limit.
    size_limits: BTreeMap<(usize, usize), usize>,
    /// Burst state of each direction. Empty without burst loss.
    burst_states: Vec<BurstState>,
}

impl Network {
    pub(crate) fn new(conditions: Conditions, nodes: usize) -> Self {
        let mut network = Self {
            conditions: conditions.clone(),
            nodes,
            links: 0,
            cuts: vec![None; nodes * nodes],
            size_limits: BTreeMap::new(),
            burst_states: Vec::new(),
        };
        network.set(conditions);
        network
    }

    /// Changes the conditions from now on.
    pub(crate) fn set(&mut self, conditions: Conditions) {
        let directions = if conditions.burst.is_some() {
            self.nodes * self.nodes
        } else {
            0
        };
        let good = BurstState {
            bad: true,
            until: Instant::ZERO,
        };
        self.burst_states.resize(directions, good);
        self.conditions = conditions;
    }

    pub(crate) fn open(&mut self) -> Link {
        self.links += 1;
        Link(self.links)
    }

    /// Randomly decides whether a message sent now is lost.
    pub(crate) fn loses(
        &mut self,
        random: &mut Random,
        now: Instant,
        from: usize,
        to: usize,
    ) -> bool {
        if let Some(burst) = self.conditions.burst {
            let state = &mut self.burst_states[from * self.nodes + to];
            while state.until <= now {
                state.bad = !state.bad;
                let mean = if state.bad { burst.bad } else { burst.good };
                // Each state lasts at least a microsecond, so that the loop terminates.
                state.until = state.until + exponential(random, mean) + Duration::from_micros(1);
            }
            if state.bad && random.below(1000) < burst.loss {
                return true;
            }
        }
        self.conditions.loss > 0 && random.below(1000) < self.conditions.loss
    }

    pub(crate) fn delay(&self, random: &mut Random) -> Duration {
        self.conditions.delay(random)
    }

    /// Draws the time needed to detect a silent peer.
    pub(crate) fn detection_delay(&self, random: &mut Random) -> Duration {
        random.jitter(self.conditions.tick_timeout)
    }

    pub(crate) fn cut(&mut self, now: Instant, from: usize, to: usize) {
        self.cuts[from * self.nodes + to].get_or_insert(now);
    }

    pub(crate) fn limit_size(&mut self, from: usize, to: usize, limit: usize) {
        self.size_limits.insert((from, to), limit);
    }

    pub(crate) fn is_too_large(&self, from: usize, to: usize, bytes: usize) -> bool {
        let limit = self.size_limits.get(&(from, to));
        limit.is_some_and(|limit| bytes > *limit)
    }

    /// Heals one direction. Returns whether it was cut.
    pub(crate) fn heal(&mut self, from: usize, to: usize) -> bool {
        self.size_limits.remove(&(from, to));
        self.cuts[from * self.nodes + to].take().is_some()
    }

    /// Returns when this direction was cut.
    pub(crate) fn cut_since(&self, from: usize, to: usize) -> Option<Instant> {
        self.cuts[from * self.nodes + to]
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut_since(from, to).is_some()
    }
}

pub(crate) fn sum(one: Duration, other: Duration) -> Duration {
    Duration::from_micros(one.as_micros().saturating_add(other.as_micros()))
}

/// Draws an exponentially distributed duration with the given mean. Uses only comparisons, so that
/// results are identical on all platforms (J. von Neumann, "Various techniques used in connection
/// with random digits", 1951).
pub(crate) fn exponential(random: &mut Random, mean: Duration) -> Duration {
    if mean == Duration::ZERO {
        return mean;
    }
    let mut integer_part = 0_u64;
    loop {
        let first = random.bits();
        let (mut last, mut run) = (first, 1_u32);
        loop {
            let next = random.bits();
            if next > last {
                break;
            }
            last = next;
            run += 1;
        }
        if run % 2 == 1 {
            let part = (u128::from(mean.as_micros()) * u128::from(first)) >> 64;
            return sum(mean.times(integer_part), Duration::from_micros(part as u64));
        }
        integer_part += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_delays_match_mean_and_median() {
        let mut random = Random::from_seed(1);
        let mean = Duration::from_millis(100);
        let mut samples: Vec<u64> = (0..20_000)
            .map(|_| exponential(&mut random, mean).as_micros())
            .collect();
        samples.sort_unstable();
        let average = samples.iter().sum::<u64>() / 20_000;
        assert!((97_000..103_000).contains(&average), "{average}");
        // The median is ln 2 times the mean.
        assert!(
            (67_000..72_000).contains(&samples[10_000]),
            "{}",
            samples[10_000]
        );
    }

    #[test]
    fn burst_loss_matches_rate_and_clusters() {
        let burst = Burst {
            good: Duration::from_millis(900),
            bad: Duration::from_millis(100),
            loss: 1000,
        };
        let conditions = Conditions {
            burst: Some(burst),
            ..Conditions::lan()
        };
        let mut network = Network::new(conditions, 2);
        let mut random = Random::from_seed(1);
        let lost: Vec<bool> = (0..200_000)
            .map(|millis| network.loses(&mut random, Instant::from_millis(millis), 0, 1))
            .collect();
        let share = lost.iter().filter(|&&lost| lost).count();
        assert!((17_000..23_000).contains(&share), "{share} of 200,000");
        let runs = lost.windows(2).filter(|pair| pair[0] != pair[1]).count() / 2;
        assert!(share / runs > 50, "{runs} runs");
    }
}
