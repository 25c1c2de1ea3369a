//! Pure worker selection, based on worker loads.

use tiebeam_core::Random;

/// Load balancing strategy of a worker pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Balance {
    /// Each worker gets a request in turn.
    #[default]
    RoundRobin,
    /// A random worker gets the request.
    Random,
    /// The worker with the fewest requests gets the next one. Ties are broken round-robin.
    LeastLoaded,
}

/// Load balancer state.
#[derive(Debug)]
pub(super) struct Balancer {
    balance: Balance,
    /// Next worker in round-robin order.
    next: usize,
    random: Random,
}

/// Why no worker was selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoWorker {
    /// All running workers are at their request limit.
    Busy,
    /// No worker is running.
    Down,
}

impl Balancer {
    pub(super) fn new(balance: Balance, random: Random) -> Self {
        Self {
            balance,
            next: 0,
            random,
        }
    }

    /// Selects a worker index below `workers`. `load` returns a worker's request count, or `None`
    /// if it is not running. Workers at `limit` are skipped.
    pub(super) fn choose(
        &mut self,
        workers: usize,
        limit: usize,
        load: impl Fn(usize) -> Option<usize>,
    ) -> Result<usize, NoWorker> {
        let first = match self.balance {
            Balance::RoundRobin | Balance::LeastLoaded => self.next,
            Balance::Random => self.random.below(workers as u64) as usize,
        };
        let mut error = NoWorker::Down;
        let mut best: Option<(usize, usize)> = None;
        for worker in (first..workers).chain(0..first.min(workers)) {
            let Some(load) = load(worker) else {
                continue;
            };
            error = NoWorker::Busy;
            if load >= limit || best.is_some_and(|(min_load, _)| min_load <= load) {
                continue;
            }
            best = Some((load, worker));
            if self.balance != Balance::LeastLoaded || load == 0 {
                break;
            }
        }
        let (_, chosen) = best.ok_or(error)?;
        self.next = (chosen + 1) % workers;
        Ok(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(balance: Balance) -> Balancer {
        Balancer::new(balance, Random::from_seed(1))
    }

    #[test]
    fn round_robin_skips_unavailable_workers() {
        let mut balancer = balancer(Balance::RoundRobin);
        let loads = [Some(0), None, Some(5), Some(4)];
        let chosen: Vec<_> = (0..4)
            .map(|_| balancer.choose(4, 5, |worker| loads[worker]))
            .collect();
        assert_eq!(chosen, [Ok(0), Ok(3), Ok(0), Ok(3)]);
    }

    #[test]
    fn least_loaded_picks_minimum_and_rotates_ties() {
        let mut balancer = balancer(Balance::LeastLoaded);
        let loads = [Some(3), Some(1), Some(2)];
        assert_eq!(balancer.choose(3, 10, |worker| loads[worker]), Ok(1));
        let idle: Vec<_> = (0..4)
            .map(|_| balancer.choose(3, 10, |_| Some(0)))
            .collect();
        assert_eq!(idle, [Ok(2), Ok(0), Ok(1), Ok(2)]);
    }

    #[test]
    fn random_reaches_every_worker() {
        let mut balancer = balancer(Balance::Random);
        let mut counts = [0; 4];
        for _ in 0..4_000 {
            counts[balancer.choose(4, 1, |_| Some(0)).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| *count > 800), "{counts:?}");
    }

    #[test]
    fn full_or_empty_pool_picks_none() {
        for balance in [Balance::RoundRobin, Balance::Random, Balance::LeastLoaded] {
            let mut balancer = balancer(balance);
            let full = balancer.choose(3, 2, |worker| (worker > 0).then_some(2));
            assert_eq!(full, Err(NoWorker::Busy));
            assert_eq!(balancer.choose(3, 2, |_| None), Err(NoWorker::Down));
            assert_eq!(balancer.choose(3, 2, |_| Some(1)).err(), None);
        }
    }
}
