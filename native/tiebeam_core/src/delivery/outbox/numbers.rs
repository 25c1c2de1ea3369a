//! The sequence numbers that identify copies to receivers.

use alloc::collections::BTreeMap;

use super::{Delivery, MAX_KEPT};

/// What a receiver's [`Inbox`](crate::delivery::Inbox) deduplicates a copy by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Id {
    /// The outbox that first sent the copy, and the series of its number. Receivers thus treat each
    /// series as a separate sender.
    pub sender: [u8; 16],
    /// The sequence number. Its upper 32 bits are the series.
    pub copy: u64,
    /// The oldest number of the series that may still be sent.
    pub oldest: u64,
}

#[derive(Debug)]
pub(super) struct Numbers {
    outbox: [u8; 12],
    /// The next sequence number to assign.
    next: u64,
    /// Numbered and still retained copies, by sequence number.
    pub(super) copies: BTreeMap<u64, u64>,
    /// Per series, the oldest number that was offered to a peer, which may send it at any time.
    pinned: BTreeMap<u64, u64>,
}

fn series(number: u64) -> u64 {
    number & !u64::from(u32::MAX)
}

impl Numbers {
    pub(super) const fn new(outbox: [u8; 12]) -> Self {
        Self {
            outbox,
            next: 0,
            copies: BTreeMap::new(),
            pinned: BTreeMap::new(),
        }
    }

    /// Returns the number of a copy, which is assigned on first use, and the ID to send it with.
    pub(super) fn identify<R>(&mut self, key: u64, copy: &mut Delivery<R>) -> (u64, Id) {
        let number = *copy.number.get_or_insert_with(|| self.assign(key));
        (number, copy.adopted.unwrap_or_else(|| self.id(number)))
    }

    /// Keeps receivers from discarding this number as too old.
    pub(super) fn pin(&mut self, number: u64) {
        let pinned = self.pinned.entry(series(number)).or_insert(number);
        *pinned = number.min(*pinned);
    }

    fn id(&self, number: u64) -> Id {
        let mut sender = [0; 16];
        sender[..12].copy_from_slice(&self.outbox);
        sender[12..].copy_from_slice(&number.to_be_bytes()[..4]);
        Id {
            sender,
            copy: number,
            oldest: self.oldest(number),
        }
    }

    fn oldest(&self, number: u64) -> u64 {
        let retained = self.copies.range(series(number)..number).next();
        let retained = retained.map_or(number, |(oldest, _)| *oldest);
        let pinned = self.pinned.get(&series(number));
        pinned.map_or(retained, |pinned| retained.min(*pinned))
    }

    fn assign(&mut self, copy: u64) -> u64 {
        // Receivers treat a copy as handled if it is more than `MAX_KEPT` behind a later one. Start
        // a new series while such an old copy is retained.
        if self.next - self.oldest(self.next) >= MAX_KEPT {
            self.next = (self.next | u64::from(u32::MAX)) + 1;
        }
        let number = self.next;
        self.next += 1;
        self.copies.insert(number, copy);
        number
    }
}
