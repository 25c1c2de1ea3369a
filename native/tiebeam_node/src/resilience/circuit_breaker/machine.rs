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
        /// Trial calls in progress.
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
    /// Incremented on every state change.
    epoch: u64,
}

impl Machine {
    pub(super) fn new(settings: BreakerSettings) -> Self {
        Self {
            settings,
            state: State::Closed { failures: 0 },
            epoch: 0,
        }
    }

    /// Admits a call, or returns the remaining cooldown.
    pub(super) fn admit(&mut self, now: Duration) -> Result<Permit, Duration> {
        if let Some(until) = self.cooldown_end(now) {
            if now < until {
                return Err(until - now);
            }
            match &mut self.state {
                State::HalfOpen { running, .. } => *running = 0,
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
        if permit.epoch != self.epoch {
            return;
        }
        match &mut self.state {
            State::Closed { failures } => *failures = 0,
            State::HalfOpen {
                running, successes, ..
            } => {
                *running = running.saturating_sub(1);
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
        if permit.epoch != self.epoch {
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
            *running = running.saturating_sub(1);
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

    /// Under random events, no call is admitted during the cooldown, and a half-open breaker never
    /// exceeds its trial limit until a trial is overdue.
    #[test]
    fn invariants_hold_under_random_events() {
        for seed in 0..200 {
            let mut random = Random::from_seed(seed);
            let mut machine = Machine::new(SETTINGS);
            let mut now = Duration::ZERO;
            let mut running: Vec<(Permit, BreakerState)> = Vec::new();
            let mut overdue_epoch = None;
            for step in 0..400 {
                now += Duration::from_millis(random.below(4_000));
                let before = machine.state(now);
                if matches!(machine.state, State::HalfOpen { .. }) && before == BreakerState::Open {
                    overdue_epoch = Some(machine.epoch);
                }
                let context = format!("seed {seed}, step {step}");
                match random.below(5) {
                    0 | 1 => match machine.admit(now) {
                        Ok(permit) => {
                            assert_ne!(before, BreakerState::Open, "{context}");
                            running.push((permit, machine.state(now)));
                        }
                        Err(delay) => {
                            assert_ne!(before, BreakerState::Closed, "{context}");
                            assert!(delay <= SETTINGS.pause, "{context}");
                        }
                    },
                    choice if !running.is_empty() => {
                        let index = random.below(running.len() as u64) as usize;
                        let (permit, _) = running.swap_remove(index);
                        match choice {
                            2 => machine.succeeded(&permit),
                            3 => machine.failed(&permit, now),
                            _ => machine.cancel(&permit),
                        }
                    }
                    _ => {}
                }
                let trials = running
                    .iter()
                    .filter(|(permit, state)| {
                        permit.epoch == machine.epoch && *state == BreakerState::HalfOpen
                    })
                    .count();
                let is_overdue = overdue_epoch == Some(machine.epoch);
                assert!(
                    is_overdue || trials <= SETTINGS.trials as usize,
                    "{context}"
                );
            }
        }
    }
}
