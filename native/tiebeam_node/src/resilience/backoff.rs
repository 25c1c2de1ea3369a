//! Backoff strategies, without clocks or I/O.

use std::time::Duration;

use tiebeam_core::Random;

/// A backoff strategy: the delays between attempts, from an initial value up to a maximum.
///
/// It uses no clock, and draws randomness from the given generator, so the same seed yields the
/// same delays.
///
/// ```
/// use std::time::Duration;
/// use tiebeam_node::{Backoff, Jitter, Random};
///
/// let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(1))
///     .jitter(Jitter::None);
/// let mut delays = backoff.delays(Random::from_seed(1));
/// let delays: Vec<u128> = (0..5).map(|_| delays.next_delay().as_millis()).collect();
/// assert_eq!(delays, [100, 200, 400, 800, 1000]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    growth: Growth,
    jitter: Jitter,
}

/// How delays grow, before jitter is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Growth {
    Constant,
    Linear,
    Exponential,
}

/// How delays are randomized, so that callers that failed together do not retry together.
///
/// The strategies and their names are from M. Brooker, "Exponential Backoff and Jitter", AWS
/// Architecture Blog, 2015.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Jitter {
    /// No jitter: always the full delay.
    None,
    /// Between zero and the full delay. This minimizes load on the peer, but some retries are
    /// almost immediate.
    #[default]
    Full,
    /// Between half and all of the delay.
    Equal,
    /// Between the initial delay and three times the previous one, capped at the maximum. Ignores
    /// the growth strategy.
    Decorrelated,
}

impl Backoff {
    /// Creates a backoff with no delay.
    pub const fn none() -> Self {
        Self::with_growth(Duration::ZERO, Duration::ZERO, Growth::Constant)
    }

    /// Creates a backoff with a constant delay. It has no jitter unless set with
    /// [`Backoff::jitter`].
    pub const fn constant(delay: Duration) -> Self {
        Self::with_growth(delay, delay, Growth::Constant)
    }

    /// Creates a backoff whose delay grows by `first` each time, up to `max`. It has no jitter
    /// unless set with [`Backoff::jitter`].
    pub const fn linear(first: Duration, max: Duration) -> Self {
        Self::with_growth(first, max, Growth::Linear)
    }

    /// Creates a backoff whose delay doubles each time, up to `max`. It has no jitter unless set
    /// with [`Backoff::jitter`].
    pub const fn exponential(first: Duration, max: Duration) -> Self {
        Self::with_growth(first, max, Growth::Exponential)
    }

    const fn with_growth(first: Duration, max: Duration, growth: Growth) -> Self {
        Self {
            first,
            max,
            growth,
            jitter: Jitter::None,
        }
    }

    /// Sets the jitter strategy.
    pub const fn jitter(mut self, jitter: Jitter) -> Self {
        self.jitter = jitter;
        self
    }

    /// The maximum delay.
    pub const fn max_delay(&self) -> Duration {
        self.max
    }

    /// Starts a sequence of delays, drawing jitter from `random`.
    pub const fn delays(self, random: Random) -> Delays {
        Delays {
            backoff: self,
            random,
            count: 0,
            last: Duration::ZERO,
        }
    }

    /// Starts a sequence of delays with a random seed.
    pub(crate) fn start(self) -> Delays {
        self.delays(Random::from_seed(rand::random()))
    }

    /// The delay before retry number `count` (zero-based), without jitter.
    pub(crate) fn plain(&self, count: u32) -> Duration {
        let delay = match self.growth {
            Growth::Constant => self.first,
            Growth::Linear => self.first.saturating_mul(count.saturating_add(1)),
            Growth::Exponential => self
                .first
                .saturating_mul(1_u32.checked_shl(count).unwrap_or(u32::MAX)),
        };
        delay.min(self.max)
    }

    /// The delay before retry number `count` (zero-based), given the previous delay `last`.
    pub(crate) fn delay(&self, count: u32, last: Duration, random: &mut Random) -> Duration {
        let plain = self.plain(count);
        match self.jitter {
            Jitter::None => plain,
            Jitter::Full => random_between(Duration::ZERO, plain, random),
            Jitter::Equal => random_between(plain / 2, plain, random),
            Jitter::Decorrelated => {
                let high = last.max(self.first).saturating_mul(3);
                random_between(self.first, high, random).min(self.max)
            }
        }
    }
}

/// Returns a random duration in `low..=high`.
fn random_between(low: Duration, high: Duration, random: &mut Random) -> Duration {
    let span = u64::try_from(high.saturating_sub(low).as_nanos()).unwrap_or(u64::MAX - 1);
    low.saturating_add(Duration::from_nanos(random.below(span.saturating_add(1))))
}

/// A sequence of retry delays.
#[derive(Clone, Debug)]
pub struct Delays {
    backoff: Backoff,
    random: Random,
    count: u32,
    last: Duration,
}

impl Delays {
    /// Returns how long to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.last = self.backoff.delay(self.count, self.last, &mut self.random);
        self.count = self.count.saturating_add(1);
        self.last
    }

    /// Resets to the initial delay. Call this after a success.
    pub fn reset(&mut self) {
        self.count = 0;
        self.last = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_secs(2);

    fn millis(backoff: Backoff, count: usize) -> Vec<u128> {
        let mut delays = backoff.delays(Random::from_seed(1));
        (0..count)
            .map(|_| delays.next_delay().as_millis())
            .collect()
    }

    #[test]
    fn delays_follow_growth_strategy() {
        assert_eq!(millis(Backoff::none(), 3), [0, 0, 0]);
        assert_eq!(millis(Backoff::constant(FIRST), 3), [100, 100, 100]);
        assert_eq!(
            millis(Backoff::linear(FIRST, Duration::from_millis(250)), 4),
            [100, 200, 250, 250]
        );
        assert_eq!(
            millis(Backoff::exponential(FIRST, MAX), 7),
            [100, 200, 400, 800, 1600, 2000, 2000]
        );
    }

    #[test]
    fn delays_match_shared_vectors() {
        crate::vectors::replay(include_str!("../../tests/vectors/backoff.txt"), |words| {
            let time = |word: &str| Duration::from_millis(word.parse().unwrap());
            let backoff = Backoff::exponential(time(words[0]), time(words[1]));
            let retry: usize = words[2].parse().unwrap();
            millis(backoff, retry + 1)[retry].to_string()
        });
    }

    #[test]
    fn large_attempt_counts_do_not_overflow() {
        let backoff = Backoff::exponential(FIRST, MAX);
        let mut random = Random::from_seed(1);
        for count in [31, 32, 63, 64, u32::MAX] {
            assert_eq!(backoff.delay(count, MAX, &mut random), MAX);
        }
        let long = Backoff::exponential(Duration::MAX, Duration::MAX).jitter(Jitter::Decorrelated);
        assert!(long.delay(u32::MAX, Duration::MAX, &mut random) <= Duration::MAX);
    }

    #[test]
    fn jitter_spans_its_bounds() {
        type Bounds = fn(Duration, Duration) -> (Duration, Duration);
        let cases: [(Jitter, Bounds); 3] = [
            (Jitter::Full, |plain, _| (Duration::ZERO, plain)),
            (Jitter::Equal, |plain, _| (plain / 2, plain)),
            (Jitter::Decorrelated, |_, last| {
                (FIRST, (last.max(FIRST) * 3).min(MAX))
            }),
        ];
        for (jitter, bounds) in cases {
            let plain = Backoff::exponential(FIRST, MAX);
            let mut random = Random::from_seed(7);
            let (mut lowest, mut highest) = (1.0_f64, 0.0_f64);
            for _ in 0..500 {
                let mut last = Duration::ZERO;
                for count in 0..8 {
                    let unjittered = plain.delay(count, last, &mut random);
                    let (low, high) = bounds(unjittered, last);
                    let delay = plain.jitter(jitter).delay(count, last, &mut random);
                    assert!(low <= delay && delay <= high, "{jitter:?}: {delay:?}");
                    let share = (delay - low).as_secs_f64() / (high - low).as_secs_f64();
                    lowest = lowest.min(share);
                    highest = highest.max(share);
                    last = delay;
                }
            }
            assert!(lowest < 0.05 && highest > 0.95, "{jitter:?} is no chance");
        }
    }

    #[test]
    fn seeded_backoff_repeats_and_resets() {
        let backoff = Backoff::exponential(FIRST, MAX).jitter(Jitter::Full);
        assert_eq!(millis(backoff, 20), millis(backoff, 20));
        let mut delays = Backoff::exponential(FIRST, MAX).delays(Random::from_seed(1));
        assert_eq!(delays.next_delay(), FIRST);
        assert_eq!(delays.next_delay(), FIRST * 2);
        delays.reset();
        assert_eq!(delays.next_delay(), FIRST);
    }
}
