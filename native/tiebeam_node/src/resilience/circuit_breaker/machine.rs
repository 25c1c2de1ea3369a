//! The circuit breaker as a pure state machine: given outcomes and the time, it decides which calls
//! to admit.

use std::time::Duration;

use super::BreakerSettings;

/// Minimum time that a trial call gets, so that a short cooldown does not pile up slow calls.
const MIN_TRIAL_TIME: Duration = Duration::from_secs(1);

/// The state of a circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// All calls are allowed.
    Closed,
    /// All calls are rejected until the cooldown expires.
    Open,
    /// A few trial calls are allowed, to test for recovery.
    HalfOpen,
}

/// An admitted call. Its outcome counts only if the state has not changed since.
#[derive(Debug)]
pub(super) struct Permit {
    epoch: u64,
}

#[derive(Debug)]
enum State {
    Closed {
        /// Consecutive failures.
        failures: u32,
    },
    Open {
        until: Duration,
    },
    HalfOpen {
        /// Trial calls in progress that still hold their places.
        running: u32,
        /// Trial calls that succeeded.
        successes: u32,
        /// When the calls in progress are overdue, and another cooldown begins. Their outcomes
        /// still count, or a slow peer could never close the breaker.
        deadline: Duration,
    },
}

/// The state machine. Times are monotonic, relative to an arbitrary origin.
#[derive(Debug)]
pub(super) struct Machine {
    settings: BreakerSettings,
    state: State,
    /// Incremented on every state change, and when overdue trial calls lose their places.
    epoch: u64,
    /// The epoch of the last state change.
    changed_in: u64,
}

impl Machine {
    pub(super) fn new(settings: BreakerSettings) -> Self {
        Self {
            settings,
            state: State::Closed { failures: 0 },
            epoch: 0,
            changed_in: 0,
        }
    }

    /// Admits a call, or returns the remaining cooldown.
    pub(super) fn admit(&mut self, now: Duration) -> Result<Permit, Duration> {
        if let Some(until) = self.cooldown_end(now) {
            if now < until {
                return Err(until - now);
            }
            match &mut self.state {
                State::HalfOpen { running, .. } => {
                    *running = 0;
                    self.epoch += 1;
                }
                _ => self.change(State::HalfOpen {
                    running: 0,
                    successes: 0,
                    deadline: now,
                }),
            }
        }
        if let State::HalfOpen {
            running,
            successes,
            deadline,
        } = &mut self.state
        {
            if *running + *successes >= self.settings.trials {
                return Err(Duration::ZERO);
            }
            *running += 1;
            *deadline = now.saturating_add(self.settings.pause.max(MIN_TRIAL_TIME));
        }
        Ok(Permit { epoch: self.epoch })
    }

    /// Records a successful call.
    pub(super) fn succeeded(&mut self, permit: &Permit) {
        if permit.epoch < self.changed_in {
            return;
        }
        match &mut self.state {
            State::Closed { failures } => *failures = 0,
            State::HalfOpen {
                running, successes, ..
            } => {
                if permit.epoch == self.epoch {
                    *running -= 1;
                }
                *successes += 1;
                if *successes >= self.settings.trials {
                    self.change(State::Closed { failures: 0 });
                }
            }
            State::Open { .. } => {}
        }
    }

    /// Records a failed call.
    pub(super) fn failed(&mut self, permit: &Permit, now: Duration) {
        if permit.epoch < self.changed_in {
            return;
        }
        let opens = match &mut self.state {
            State::Closed { failures } => {
                *failures += 1;
                *failures >= self.settings.failures
            }
            State::HalfOpen { .. } => true,
            State::Open { .. } => false,
        };
        if opens {
            let until = now.saturating_add(self.settings.pause);
            self.change(State::Open { until });
        }
    }

    /// Releases a cancelled call, which says nothing about the peer's health.
    pub(super) fn cancel(&mut self, permit: &Permit) {
        if permit.epoch == self.epoch
            && let State::HalfOpen { running, .. } = &mut self.state
        {
            *running -= 1;
        }
    }

    pub(super) fn state(&self, now: Duration) -> BreakerState {
        match (&self.state, self.cooldown_end(now)) {
            (State::Closed { .. }, _) => BreakerState::Closed,
            (_, Some(until)) if now < until => BreakerState::Open,
            _ => BreakerState::HalfOpen,
        }
    }

    /// Returns the end of the cooldown that follows a failure or an overdue trial.
    fn cooldown_end(&self, now: Duration) -> Option<Duration> {
        match self.state {
            State::Open { until } => Some(until),
            State::HalfOpen {
                running: 1..,
                deadline,
                ..
            } if now >= deadline => Some(deadline.saturating_add(self.settings.pause)),
            _ => None,
        }
    }

    fn change(&mut self, state: State) {
        self.state = state;
        self.epoch += 1;
        self.changed_in = self.epoch;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tiebeam_core::Random;

    use super::*;

    const SETTINGS: BreakerSettings = BreakerSettings {
        failures: 3,
        pause: Duration::from_secs(30),
        trials: 2,
    };

    #[test]
    fn breaker_matches_shared_vectors() {
        let mut machine = Machine::new(SETTINGS);
        let mut permits = BTreeMap::new();
        let vectors = include_str!("../../../tests/vectors/circuit_breaker.txt");
        crate::vectors::replay(vectors, |words| {
            let time = Duration::from_millis(words[2].parse().unwrap());
            match *words {
                ["new", failures, _, trials] => {
                    machine = Machine::new(BreakerSettings {
                        failures: failures.parse().unwrap(),
                        pause: time,
                        trials: trials.parse().unwrap(),
                    });
                }
                ["admit", call, _] => match machine.admit(time) {
                    Ok(permit) => _ = permits.insert(call.to_owned(), permit),
                    Err(cooldown) => return format!("wait {}", cooldown.as_millis()),
                },
                ["succeed", call, _] => machine.succeeded(&permits[call]),
                ["fail", call, _] => machine.failed(&permits[call], time),
                ["cancel", call, _] => machine.cancel(&permits[call]),
                _ => panic!("invalid operation: {words:?}"),
            }
            match machine.state(time) {
                BreakerState::Closed => "closed".into(),
                BreakerState::Open => "open".into(),
                BreakerState::HalfOpen => "half_open".into(),
            }
        });
    }

    /// Under random events, no call is admitted during a cooldown, and a half-open breaker never
    /// exceeds its trial limit. A trial keeps its place until it ends, or until it is overdue and
    /// the cooldown that follows has expired.
    #[test]
    fn invariants_hold_under_random_events() {
        // Only long steps leave trials running for two cooldowns.
        for max_step in [4_000, 40_000] {
            for seed in 0..200 {
                check_random_events(seed, max_step);
            }
        }
    }

    /// An admitted call that has not ended.
    struct Call {
        permit: Permit,
        /// Whether it counts against the trial limit.
        holds_place: bool,
    }

    fn check_random_events(seed: u64, max_step: u64) {
        let mut random = Random::from_seed(seed);
        let mut machine = Machine::new(SETTINGS);
        let mut now = Duration::ZERO;
        let mut last_trial = now;
        let mut running: Vec<Call> = Vec::new();
        let trials = |running: &[Call]| running.iter().filter(|call| call.holds_place).count();
        let free_places = |running: &mut [Call]| {
            for call in running {
                call.holds_place = false;
            }
        };
        for step in 0..400 {
            now += Duration::from_millis(random.below(max_step));
            let before = machine.state(now);
            let context = format!("seed {seed}, steps of up to {max_step} ms, step {step}");
            let overdue_at = last_trial + SETTINGS.pause;
            let is_cooling = (overdue_at..overdue_at + SETTINGS.pause).contains(&now);
            if trials(&running) > 0 {
                assert_eq!(before == BreakerState::Open, is_cooling, "{context}");
            }
            match random.below(5) {
                0 | 1 => match machine.admit(now) {
                    Ok(permit) => {
                        assert_ne!(before, BreakerState::Open, "{context}");
                        let holds_place = before == BreakerState::HalfOpen;
                        if holds_place {
                            if now >= overdue_at + SETTINGS.pause {
                                free_places(&mut running);
                            }
                            last_trial = now;
                        }
                        running.push(Call {
                            permit,
                            holds_place,
                        });
                    }
                    Err(delay) => {
                        assert_ne!(before, BreakerState::Closed, "{context}");
                        assert!(delay <= SETTINGS.pause, "{context}");
                    }
                },
                choice if !running.is_empty() => {
                    let index = random.below(running.len() as u64) as usize;
                    let Call { permit, .. } = running.swap_remove(index);
                    match choice {
                        2 => machine.succeeded(&permit),
                        3 => machine.failed(&permit, now),
                        _ => machine.cancel(&permit),
                    }
                    // The breaker has closed or reopened, which ends all trials.
                    if !matches!(machine.state, State::HalfOpen { .. }) {
                        free_places(&mut running);
                    }
                }
                _ => {}
            }
            assert!(trials(&running) <= SETTINGS.trials as usize, "{context}");
        }
    }
}
