//! Distributes events by consumer demand: `GenStage.DemandDispatcher` as a pure state machine.

use tiebeam_wire::{Pid, Reference, Term};

/// Maximum number of subscriptions per producer. Further ones are cancelled with the reason
/// `{too_many_subscriptions, 1000}`.
pub const MAX_SUBSCRIPTIONS: usize = 1_000;

/// The subscriptions to a producer.
#[derive(Debug, Default)]
pub(super) struct Dispatcher(Vec<Subscription>);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Subscription {
    pub(super) consumer: Pid,
    pub(super) tag: Term,
    pub(super) monitor: Reference,
    /// Events requested but not yet sent.
    demand: u64,
}

impl Dispatcher {
    /// Returns the reason to reject a subscription with this tag, if any.
    pub(super) fn refusal(&self, tag: &Term) -> Option<Term> {
        if self.find(tag).is_some() {
            return Some(Term::atom("duplicated_subscription"));
        }
        let reason = [
            Term::atom("too_many_subscriptions"),
            Term::from(MAX_SUBSCRIPTIONS as u64),
        ];
        (self.0.len() >= MAX_SUBSCRIPTIONS).then(|| Term::tuple(reason))
    }

    /// Adds an accepted subscription.
    pub(super) fn subscribe(&mut self, consumer: Pid, tag: Term, monitor: Reference) {
        self.0.push(Subscription {
            consumer,
            tag,
            monitor,
            demand: 0,
        });
    }

    /// Adds to the demand of a subscription. Returns false if there is none with this tag.
    pub(super) fn add_demand(&mut self, tag: &Term, count: u64) -> bool {
        let Some(index) = self.find(tag) else {
            return false;
        };
        let demand = &mut self.0[index].demand;
        *demand = demand.saturating_add(count);
        true
    }

    /// Removes a subscription.
    pub(super) fn cancel(&mut self, tag: &Term) -> Option<Subscription> {
        self.find(tag).map(|index| self.0.remove(index))
    }

    /// Removes the subscription whose consumer exited.
    pub(super) fn down(&mut self, monitor: &Reference) {
        self.0
            .retain(|subscription| subscription.monitor != *monitor);
    }

    /// Selects the consumer with the highest demand, or the first on a tie, for a batch of at most
    /// `limit` events.
    pub(super) fn next(&mut self, limit: usize) -> Option<Turn<'_>> {
        let waiting = self.0.iter_mut().rev();
        let subscription = waiting.max_by_key(|subscription| subscription.demand)?;
        let count = usize::try_from(subscription.demand)
            .unwrap_or(limit)
            .min(limit);
        (count > 0).then_some(Turn {
            subscription,
            count,
        })
    }

    fn find(&self, tag: &Term) -> Option<usize> {
        self.0
            .iter()
            .position(|subscription| subscription.tag == *tag)
    }
}

/// The consumer selected for the next batch.
pub(super) struct Turn<'a> {
    subscription: &'a mut Subscription,
    /// Maximum size of the batch.
    pub(super) count: usize,
}

impl Turn<'_> {
    /// Subtracts the dispatched events from the demand. Returns the consumer's pid and tag.
    pub(super) fn take(self, events: usize) -> (Pid, Term) {
        self.subscription.demand = self.subscription.demand.saturating_sub(events as u64);
        (
            self.subscription.consumer.clone(),
            self.subscription.tag.clone(),
        )
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_wire::Atom;

    use super::*;

    fn dispatcher(subscriptions: u32) -> Dispatcher {
        let mut dispatcher = Dispatcher::default();
        for id in 0..subscriptions {
            let consumer = Pid {
                node: Atom::of("a@h"),
                id,
                serial: 0,
                creation: 1,
            };
            let monitor = Reference::new(Atom::of("b@h"), 1, &[id]);
            dispatcher.subscribe(consumer, Term::from(u64::from(id)), monitor);
        }
        dispatcher
    }

    #[test]
    fn highest_demand_is_met_first() {
        let mut dispatcher = dispatcher(3);
        assert!(dispatcher.next(10).is_none(), "nobody has asked");
        for (tag, count) in [(0, 2), (1, 5), (2, u64::MAX), (2, 5)] {
            assert!(dispatcher.add_demand(&Term::from(tag), count));
        }
        assert!(!dispatcher.add_demand(&Term::from(3), 1));
        assert_eq!(dispatcher.next(10).unwrap().count, 10);
        dispatcher.cancel(&Term::from(2)).unwrap();

        let mut turns = Vec::new();
        while let Some(turn) = dispatcher.next(3) {
            let count = turn.count;
            turns.push((turn.take(count).1, count));
        }
        let expected = [(1, 3), (0, 2), (1, 2)].map(|(tag, count)| (Term::from(tag), count));
        assert_eq!(turns, expected);
    }

    #[test]
    fn subscriptions_are_rejected_at_limit() {
        let mut dispatcher = dispatcher(MAX_SUBSCRIPTIONS as u32);
        let refusal = dispatcher.refusal(&Term::atom("new")).unwrap();
        assert_eq!(refusal.to_string(), "{too_many_subscriptions,1000}");
        dispatcher.down(&Reference::new(Atom::of("b@h"), 1, &[7]));
        assert_eq!(dispatcher.refusal(&Term::atom("new")), None);
    }
}
