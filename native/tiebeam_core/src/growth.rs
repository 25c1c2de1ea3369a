//! Predicts reallocations of long queues, which copy all elements and take milliseconds.

use alloc::collections::VecDeque;

/// Number of elements that can be copied in a tenth of a millisecond.
const SMALL_LEN: usize = 2_048;

/// Maximum number of elements that a short step appends.
const STEP: usize = 256;

/// Whether the next step may copy many elements of `queue`.
pub(crate) fn is_due<T>(queue: &VecDeque<T>) -> bool {
    queue.len() > SMALL_LEN && queue.capacity() - queue.len() < STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_queue_growth_is_predicted() {
        let (mut queue, mut long) = (VecDeque::new(), 0);
        for element in 0..100_000 {
            let (due, before) = (is_due(&queue), queue.capacity());
            queue.push_back(element);
            assert!(due || queue.capacity() == before || before <= SMALL_LEN);
            long += usize::from(due);
        }
        assert!(long < 2_000, "{long}");
    }
}
