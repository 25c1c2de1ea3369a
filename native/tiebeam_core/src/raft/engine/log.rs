//! The in-memory Raft log, and its persistence progress (3.5).

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::configuration::Configuration;
use super::entry::{Entry, Index, MemberId, Payload, PersistToken, RaftTerm};
use super::snapshot::Snapshot;

/// Maximum number of entries per message or write.
pub(super) const MAX_BATCH: usize = 256;

/// Batch size limit, in bytes. A batch always has at least one entry, so a message can exceed this
/// by up to one command.
pub(super) const MAX_BATCH_BYTES: usize = 64 * 1024;

/// Maximum number of entries retained after a snapshot covers them. For slightly lagging members,
/// they are cheaper to send than the snapshot.
pub const MAX_TAIL: usize = 4096;

/// Maximum total size of the retained entries, in bytes: one window of full batches
/// ([`MAX_IN_FLIGHT`](super::progress::MAX_IN_FLIGHT)).
pub(super) const MAX_TAIL_BYTES: usize = 4 * 1024 * 1024;

/// The uncompacted log suffix. A [snapshot](crate::raft::Snapshot) covers the earlier
/// entries.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    entries: VecDeque<Entry>,
    /// Index and term of the entry preceding the first one. `(0, 0)` before entry 1.
    base: (Index, RaftTerm),
    /// The configuration at a committed entry, or the initial one at index 0. No earlier
    /// configuration is ever needed.
    settled: (Index, Arc<Configuration>),
    /// Later configurations, by log index. The last one is active (4.1).
    configurations: Vec<(Index, Arc<Configuration>)>,
    /// First log index for which no write has been issued.
    unsaved: Index,
    /// Highest log index up to which all entries are persisted.
    persisted: Index,
    /// Pending writes, each with its last log index.
    writes: VecDeque<(PersistToken, Index)>,
}

impl Log {
    /// Restores the log from disk. `entries` must be contiguous, and start no later than the entry
    /// after the snapshot, or at 1 without a snapshot.
    pub(super) fn restored(
        bootstrap: Configuration,
        snapshot: Option<&Snapshot>,
        entries: Vec<Entry>,
    ) -> Self {
        let mut log = Self {
            entries: VecDeque::new(),
            base: snapshot.map_or((0, 0), |snapshot| (snapshot.index, snapshot.term)),
            settled: match snapshot {
                Some(snapshot) => (snapshot.index, Arc::new(snapshot.configuration.clone())),
                None => (0, Arc::new(bootstrap)),
            },
            configurations: Vec::new(),
            unsaved: 1,
            persisted: 0,
            writes: VecDeque::new(),
        };
        let mut entries = entries.into_iter().peekable();
        // The term of the entry before the first one is not on disk, so the first entry becomes the
        // base.
        if let Some(first) = entries.next_if(|first| 1 < first.index && first.index <= log.base.0) {
            log.base = (first.index, first.term);
        } else if entries.peek().is_some_and(|first| first.index == 1) {
            log.base = (0, 0);
        }
        for entry in entries {
            log.push(entry);
        }
        log.unsaved = log.last() + 1;
        log.persisted = log.last();
        log
    }

    /// The index before the first entry.
    pub(super) fn base(&self) -> Index {
        self.base.0
    }

    pub(super) fn last(&self) -> Index {
        self.base.0 + self.entries.len() as Index
    }

    pub(super) fn last_term(&self) -> RaftTerm {
        self.entries.back().map_or(self.base.1, |entry| entry.term)
    }

    /// The position of the entry at `index`, unless `index` is before the first entry.
    fn position(&self, index: Index) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base.0 + 1)?).ok()
    }

    /// The entry at `index`.
    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// The term at `index`; `None` after the end, and before the entry that precedes the first one.
    pub(super) fn term_at(&self, index: Index) -> Option<RaftTerm> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Whether a log ending at `last` and `term` is at least as up to date as this one (3.6.1).
    pub(super) fn is_covered_by(&self, last: Index, term: RaftTerm) -> bool {
        (term, last) >= (self.last_term(), self.last())
    }

    /// The active configuration.
    pub(crate) fn configuration(&self) -> &Arc<Configuration> {
        self.configured().1
    }

    /// The active configuration and its log index, which is 0 for the initial one.
    pub(super) fn configured(&self) -> (Index, &Arc<Configuration>) {
        let (index, configuration) = self.configurations.last().unwrap_or(&self.settled);
        (*index, configuration)
    }

    /// The configuration as of `index`, which must be committed and not precede the snapshot.
    pub(super) fn configuration_at(&self, index: Index) -> &Arc<Configuration> {
        let before = self
            .configurations
            .iter()
            .rev()
            .find(|(at, _)| *at <= index);
        &before.unwrap_or(&self.settled).1
    }

    /// Whether `member` votes in the active configuration, or in one that may still matter: any
    /// configuration after `commit` may be rolled back, or be needed to commit the next one.
    pub(super) fn may_vote(&self, member: MemberId, commit: Index) -> bool {
        let open = self.configurations.iter().filter(|(at, _)| *at > commit);
        self.configuration_at(commit).votes(member)
            || open
                .into_iter()
                .any(|(_, configuration)| configuration.votes(member))
    }

    /// Whether further appends may reallocate a large log.
    pub(super) fn may_reallocate(&self) -> bool {
        crate::growth::is_due(&self.entries)
    }

    pub(super) fn push(&mut self, entry: Entry) {
        debug_assert_eq!(entry.index, self.last() + 1, "a log has no gaps");
        debug_assert!(entry.term >= self.last_term(), "terms grow along a log");
        self.configure(&entry);
        self.entries.push_back(entry);
    }

    /// Activates an entry's configuration as soon as it is appended (4.1).
    pub(super) fn configure(&mut self, entry: &Entry) {
        if let Payload::Configuration(configuration) = &entry.payload
            && entry.index > self.settled.0
        {
            self.configurations
                .push((entry.index, Arc::new(configuration.clone())));
        }
    }

    /// Drops the entries from `index` on, which conflict with the leader's. `index` is not before
    /// the first entry.
    pub(super) fn truncate(&mut self, index: Index) {
        let keep = index.saturating_sub(1).max(self.base.0);
        let count = usize::try_from(keep - self.base.0).unwrap_or(usize::MAX);
        self.entries.truncate(count);
        self.configurations.retain(|&(at, _)| at <= keep);
        self.unsaved = self.unsaved.min(keep + 1);
        self.persisted = self.persisted.min(keep);
        // A pending write counts only for the remaining entries.
        for (_, up_to) in &mut self.writes {
            *up_to = (*up_to).min(keep);
        }
    }

    /// Discards the entries up to `index`, which a snapshot covers, except for the last `max`.
    /// Writes must have been issued for all of them. Returns the last discarded index.
    pub(super) fn compact(&mut self, index: Index, max: usize) -> Index {
        self.settled = (index, self.configuration_at(index).clone());
        self.configurations.retain(|&(at, _)| at > index);
        let covered = self.position(index).map_or(0, |position| position + 1);
        let (mut tail, mut bytes) = (0, 0);
        for entry in self.entries.iter().take(covered).rev() {
            bytes += entry.payload.weight();
            if tail == max.min(MAX_TAIL) || bytes > MAX_TAIL_BYTES {
                break;
            }
            tail += 1;
        }
        for entry in self.entries.drain(..covered.saturating_sub(tail)) {
            self.base = (entry.index, entry.term);
        }
        self.base.0
    }

    /// Replaces the whole log with a snapshot, since no entry after `commit` is known to match the
    /// leader's. Only a mutant `keep_suffix` the entries after the snapshot.
    pub(super) fn install(&mut self, snapshot: &Snapshot, commit: Index, keep_suffix: bool) {
        let covered = self
            .position(snapshot.index)
            .map_or(0, |position| position + 1);
        let rest = match covered {
            covered if keep_suffix && covered < self.entries.len() => {
                self.entries.split_off(covered)
            }
            _ => VecDeque::new(),
        };
        self.truncate(commit + 1);
        self.entries = rest;
        self.base = (snapshot.index, snapshot.term);
        self.settled = (snapshot.index, Arc::new(snapshot.configuration.clone()));
        self.configurations.clear();
        self.unsaved = snapshot.index + 1;
    }

    /// Returns one batch of entries, starting at `from`.
    pub(super) fn batch(&self, from: Index) -> Vec<Entry> {
        let mut bytes = 0;
        let start = self.position(from).unwrap_or(usize::MAX);
        let mut batch = Vec::new();
        for entry in self.entries.iter().skip(start).take(MAX_BATCH) {
            bytes += entry.payload.weight();
            if bytes > MAX_BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        batch
    }

    /// Whether any entry still needs a write to be issued.
    pub(super) fn is_unsaved(&self) -> bool {
        self.unsaved <= self.last()
    }

    /// Returns the next batch to persist, and assigns it to the write `token`.
    pub(super) fn save(&mut self, token: PersistToken) -> Vec<Entry> {
        let batch = self.batch(self.unsaved);
        if let Some(last) = batch.last() {
            self.unsaved = last.index + 1;
            self.writes.push_back((token, last.index));
        }
        batch
    }

    /// Records that the write `token` contains the installed snapshot.
    pub(super) fn save_installed(&mut self, token: PersistToken) {
        self.writes.push_back((token, self.base.0));
    }

    /// Whether writes have been issued for all entries up to `index`.
    pub(super) fn is_issued(&self, index: Index) -> bool {
        index <= self.issued()
    }

    /// Highest log index for which a write has been issued.
    pub(super) fn issued(&self) -> Index {
        self.unsaved.saturating_sub(1)
    }

    /// Records that all writes up to `token` are persisted.
    pub(super) fn saved(&mut self, token: PersistToken) {
        while self
            .writes
            .front()
            .is_some_and(|&(write, _)| write <= token)
        {
            if let Some((_, up_to)) = self.writes.pop_front() {
                self.persisted = self.persisted.max(up_to);
            }
        }
    }

    /// Highest log index up to which all entries are persisted.
    pub(super) fn persisted(&self) -> Index {
        self.persisted
    }

    /// Returns the highest index up to `index` whose term is at most `term`. A log with `term` at
    /// `index` may match this one there (the backtracking of 3.5, one term at a time). The search
    /// stops at the base, before which no term is known.
    pub(super) fn possible_agreement(&self, index: Index, term: RaftTerm) -> (Index, RaftTerm) {
        let mut at = index.min(self.last());
        while let Some(found) = self.term_at(at) {
            if found <= term || at == self.base.0 {
                return (at, found);
            }
            at -= 1;
        }
        (at, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::sync::Arc;
    use alloc::vec;

    fn entry(index: Index, term: RaftTerm) -> Entry {
        Entry {
            index,
            term,
            payload: Payload::Noop,
        }
    }

    fn log(terms: &[RaftTerm]) -> Log {
        let bootstrap = Configuration::new([MemberId(1)], []).unwrap();
        let entries = terms
            .iter()
            .zip(1..)
            .map(|(&term, index)| entry(index, term))
            .collect();
        Log::restored(bootstrap, None, entries)
    }

    #[test]
    fn logs_compare_by_term_then_length() {
        let log = log(&[1, 1, 3]);
        assert!(log.is_covered_by(3, 3) && log.is_covered_by(1, 4) && log.is_covered_by(4, 3));
        assert!(!log.is_covered_by(9, 2) && !log.is_covered_by(2, 3));
    }

    #[test]
    fn stale_write_persists_no_truncated_entries() {
        let mut log = log(&[1]);
        log.push(entry(2, 1));
        log.push(entry(3, 1));
        assert_eq!(log.save(PersistToken(1)).len(), 2);
        log.truncate(3);
        log.push(entry(3, 2));
        log.saved(PersistToken(1));
        assert_eq!(log.persisted(), 2, "entry 3 of term 2 is not on disk");
        assert_eq!(log.save(PersistToken(2)), [entry(3, 2)]);
        log.saved(PersistToken(2));
        assert_eq!(log.persisted(), 3);
    }

    #[test]
    fn truncation_reverts_configuration() {
        let mut log = log(&[1]);
        let two = Configuration::new([MemberId(1), MemberId(2)], []).unwrap();
        let payload = Payload::Configuration(two.clone());
        log.push(Entry {
            index: 2,
            term: 1,
            payload,
        });
        assert_eq!(**log.configuration(), two);
        log.truncate(2);
        assert!(!log.configuration().contains(MemberId(2)));
    }

    #[test]
    fn batch_is_bounded_and_never_empty() {
        let mut log = log(&[]);
        for index in 1..=4 {
            let payload = Payload::Command(Arc::from(vec![0; MAX_BATCH_BYTES - 1]));
            log.push(Entry {
                index,
                term: 1,
                payload,
            });
        }
        assert_eq!(log.batch(1).len(), 1);
        assert_eq!(log.batch(5).len(), 0);
        let many = self::log(&[1; 1000]);
        assert_eq!(many.batch(1).len(), MAX_BATCH);
    }

    #[test]
    fn conflict_search_skips_whole_terms() {
        let log = log(&[1, 1, 1, 4, 4]);
        assert_eq!(log.possible_agreement(9, 4), (5, 4));
        assert_eq!(log.possible_agreement(5, 3), (3, 1));
        assert_eq!(log.possible_agreement(2, 9), (2, 1));
        assert_eq!(log.possible_agreement(5, 0), (0, 0));
    }
}
