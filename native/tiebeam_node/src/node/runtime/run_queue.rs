//! The queue of runnable tasks. It serves lanes round-robin, and each lane in order.

use std::collections::VecDeque;

/// The number of busy threads up to which any lane may take more. The rest of the pool is a
/// reserve, so that a function that blocks cannot starve the others.
const SHARED_THREADS: usize = 448;

/// The number of threads that a function may use even when the shared ones are taken.
const RESERVED_THREADS: usize = 4;

/// A group of tasks scheduled as one unit: the calls of one exported function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lane(pub(crate) usize);

impl Lane {
    /// The lane of all other tasks. It may use every thread.
    pub(crate) const DEFAULT: Self = Self(0);
}

pub(super) struct RunQueue<T> {
    lanes: Vec<Tasks<T>>,
    /// The lanes that have waiting tasks, in round-robin order.
    turns: VecDeque<Lane>,
    running: usize,
}

struct Tasks<T> {
    waiting: VecDeque<T>,
    running: usize,
}

impl<T> Default for RunQueue<T> {
    fn default() -> Self {
        Self {
            lanes: Vec::new(),
            turns: VecDeque::new(),
            running: 0,
        }
    }
}

impl<T> RunQueue<T> {
    pub(super) fn push(&mut self, lane: Lane, task: T) {
        while self.lanes.len() <= lane.0 {
            self.lanes.push(Tasks {
                waiting: VecDeque::new(),
                running: 0,
            });
        }
        let waiting = &mut self.lanes[lane.0].waiting;
        if waiting.is_empty() {
            self.turns.push_back(lane);
        }
        waiting.push_back(task);
    }

    /// Takes the next task. It counts as running until [`RunQueue::finish`].
    pub(super) fn pop(&mut self) -> Option<(Lane, T)> {
        let lane = self.turns.remove(self.next_turn()?)?;
        let tasks = &mut self.lanes[lane.0];
        let task = tasks.waiting.pop_front()?;
        if !tasks.waiting.is_empty() {
            self.turns.push_back(lane);
        }
        tasks.running += 1;
        self.running += 1;
        Some((lane, task))
    }

    /// Records that a task of this lane has returned its thread.
    pub(super) fn finish(&mut self, lane: Lane) {
        self.lanes[lane.0].running -= 1;
        self.running -= 1;
    }

    /// Whether [`RunQueue::pop`] would return a task.
    pub(super) fn is_ready(&self) -> bool {
        self.next_turn().is_some()
    }

    /// Whether no task is waiting or running.
    pub(super) fn is_idle(&self) -> bool {
        self.running == 0 && self.turns.is_empty()
    }

    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.lanes
            .get(lane.0)
            .map_or(0, |tasks| tasks.waiting.len())
    }

    fn next_turn(&self) -> Option<usize> {
        self.turns.iter().position(|lane| {
            self.running < SHARED_THREADS
                || *lane == Lane::DEFAULT
                || self.lanes[lane.0].running < RESERVED_THREADS
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn lanes_run_round_robin() {
        let mut queue = RunQueue::default();
        for (lane, task) in [(2, 'a'), (2, 'b'), (2, 'c'), (0, 'x'), (1, 'y'), (0, 'z')] {
            queue.push(Lane(lane), task);
        }
        let order: String = iter::from_fn(|| Some(queue.pop()?.1)).collect();
        assert_eq!(order, "axybzc");
    }

    #[test]
    fn one_function_cannot_exhaust_threads() {
        let mut queue = RunQueue::default();
        let mut run = |lane| {
            (0..1000).for_each(|_| queue.push(lane, ()));
            iter::from_fn(|| queue.pop()).count()
        };
        assert_eq!(run(Lane(1)), SHARED_THREADS);
        assert_eq!(run(Lane(2)), RESERVED_THREADS);
        assert_eq!(run(Lane::DEFAULT), 1000);
        assert!(!queue.is_ready());
        queue.finish(Lane(2));
        assert_eq!(queue.pop(), Some((Lane(2), ())));
    }
}
