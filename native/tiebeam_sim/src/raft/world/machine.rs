//! The machine that hosts an engine: clock, disk and process.

use std::collections::VecDeque;

use tiebeam_core::Instant;
use tiebeam_core::raft::{
    Configuration, Entry, MemberId, Payload, PersistToken, Restored, Snapshot, Write,
};

use super::Event;
use crate::raft::check::Progress;
use crate::raft::engine::Engine;
use crate::raft::store::Store;

/// Increment of a machine's member ID each time it loses its disk.
const DISKS: u64 = 100;

/// Returns the machine on which a member runs, or ran.
pub(super) fn machine_of(member: MemberId) -> usize {
    (member.0 % DISKS) as usize - 1
}

/// The log as it will be on disk once all pending writes complete.
#[derive(Debug, Clone)]
pub(super) struct Image {
    /// Index and term of the entry preceding the first.
    base: (u64, u64),
    entries: Vec<Entry>,
    snapshot: Option<Snapshot>,
    bootstrap: Configuration,
}

impl Image {
    fn new(bootstrap: Configuration, disk: &Restored) -> Self {
        let mut image = Self {
            base: (0, 0),
            entries: disk.entries.clone(),
            snapshot: disk.snapshot.clone(),
            bootstrap,
        };
        match (image.entries.first(), &disk.snapshot) {
            (Some(first), _) if first.index == 1 => {}
            // The term of the entry before the first one is unknown, so the first entry becomes the
            // base.
            (Some(first), Some(snapshot)) if first.index <= snapshot.index => {
                image.base = (first.index, first.term);
                image.entries.remove(0);
            }
            (_, Some(snapshot)) => image.base = (snapshot.index, snapshot.term),
            (_, None) => {}
        }
        image
    }

    pub(super) fn base(&self) -> u64 {
        self.base.0
    }

    pub(super) fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    pub(super) fn last_term(&self) -> u64 {
        self.entries.last().map_or(self.base.1, |entry| entry.term)
    }

    /// Returns an entry after the base.
    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.base.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Returns the term of an entry at or after the base.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Whether the log has that entry, or a snapshot covers it.
    pub(super) fn contains(&self, index: u64, term: u64) -> bool {
        let is_covered = index < self.base.0 || (index, term) == self.base;
        is_covered || self.get(index).is_some_and(|entry| entry.term == term)
    }

    pub(super) fn truncate(&mut self, first: u64) {
        let keep = first.saturating_sub(self.base.0 + 1);
        self.entries
            .truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    /// Records a written snapshot, and removes the entries up to `purge`, which has the term
    /// `term`.
    pub(super) fn compact(&mut self, snapshot: Option<&Snapshot>, (purge, term): (u64, u64)) {
        if let Some(snapshot) = snapshot {
            self.snapshot = Some(snapshot.clone());
        }
        if purge > self.base.0 {
            self.base = (purge, term);
            self.entries.retain(|entry| entry.index > purge);
        }
    }

    pub(super) fn snapshot(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index)
    }

    /// Returns the active configuration at index `up_to` or the end of the log, with the index and
    /// term of its entry. Both are 0 for a snapshot's configuration or the bootstrap configuration.
    pub(super) fn configured(&self, up_to: u64) -> (&Configuration, u64, u64) {
        let found = self
            .entries
            .iter()
            .rev()
            .find_map(|entry| match &entry.payload {
                Payload::Configuration(configuration)
                    if entry.index > self.snapshot() && entry.index <= up_to =>
                {
                    Some((configuration, entry.index, entry.term))
                }
                _ => None,
            });
        let before = || match &self.snapshot {
            Some(snapshot) => (&snapshot.configuration, 0, 0),
            None => (&self.bootstrap, 0, 0),
        };
        found.unwrap_or_else(before)
    }
}

#[derive(Debug)]
pub(super) struct Machine<E> {
    pub(super) engine: Option<E>,
    /// Current member ID, which changes when the disk is lost.
    pub(super) id: MemberId,
    /// Instance counter, incremented on each start and crash.
    pub(super) generation: u64,
    /// Whether this instance has finished restoring from disk.
    pub(super) started: bool,
    /// Whether the process is paused, so that its events are queued.
    pub(super) paused: bool,
    pub(super) parked: Vec<Event>,
    /// The data that survives a crash.
    pub(super) disk: Restored,
    /// The disk as it was when an operator copied it.
    copy: Option<Restored>,
    /// Whether the member was ever restored from a stale copy.
    pub(super) was_restored: bool,
    /// Lost disks and their members, whose messages may still arrive.
    lost: Vec<(MemberId, Restored)>,
    pub(super) writes: VecDeque<Write>,
    /// Completion times of the current sync, and of the next one if a write is waiting for it.
    syncing: u64,
    next_sync: Option<u64>,
    /// Extra write latency, in microseconds.
    pub(super) slow: u64,
    /// Whether the disk is full: the next write fails.
    pub(super) full: bool,
    /// The log, including pending writes.
    pub(super) image: Image,
    pub(super) store: Store,
    pub(super) applied: u64,
    pub(super) progress: Progress,
    /// The term in which the member led at the last check.
    pub(super) leader_term: Option<u64>,
    /// Latest term in which the member was a candidate.
    pub(super) candidate_term: Option<u64>,
    pub(super) armed: Option<u64>,
    /// Clock rate, in local microseconds per 1,000 of world time.
    rate: u64,
    started_at: u64,
    offset: u64,
}

impl<E: Engine> Machine<E> {
    /// Accepts a write that only stores the commit index. Nothing waits for it, so it completes
    /// with the pending write, or immediately.
    pub(super) fn note(&mut self, write: Write, now: Instant) {
        let (token, idle) = (write.token, self.writes.is_empty());
        self.writes.push_back(write);
        if idle {
            self.sync(token);
            if let Some(engine) = &mut self.engine {
                engine.persisted(now, token);
            }
        }
    }
}

impl<E> Machine<E> {
    pub(super) fn new(member: usize, rate: u64, bootstrap: Configuration) -> Self {
        Self {
            engine: None,
            id: MemberId(member as u64 + 1),
            generation: 0,
            started: false,
            paused: false,
            parked: Vec::new(),
            disk: Restored::default(),
            copy: None,
            was_restored: false,
            lost: Vec::new(),
            writes: VecDeque::new(),
            syncing: 0,
            next_sync: None,
            slow: 0,
            full: false,
            image: Image::new(bootstrap, &Restored::default()),
            store: Store::default(),
            applied: 0,
            progress: Progress::default(),
            leader_term: None,
            candidate_term: None,
            armed: None,
            rate,
            started_at: 0,
            offset: 0,
        }
    }

    /// Starts a new instance from disk at `now`, with its clock at `offset`.
    pub(super) fn begin(&mut self, now: u64, offset: u64) {
        self.generation += 1;
        self.started = false;
        (self.started_at, self.offset) = (now, offset);
        self.image = Image::new(self.image.bootstrap.clone(), &self.disk);
        (self.store, self.applied, self.armed, self.leader_term) =
            (Store::default(), 0, None, None);
        (self.syncing, self.next_sync) = (now, None);
        self.progress.restarted(self.disk.hard.term);
    }

    /// Crashes the instance. The first `retained` pending writes reach the disk, in order.
    pub(super) fn crash(&mut self, retained: usize) {
        self.engine = None;
        self.generation += 1;
        for _ in 0..retained {
            self.write_next();
        }
        self.writes.clear();
        self.parked.clear();
        (self.paused, self.leader_term) = (false, None);
    }

    /// Discards a stopped member's disk, and with it the member's identity.
    pub(super) fn wipe(&mut self) {
        let lost = std::mem::take(&mut self.disk);
        self.lost.push((self.id, lost));
        self.id.0 += DISKS;
    }

    /// Removes the last `count` entries from the disk, although they were synced.
    pub(super) fn forget(&mut self, count: usize) {
        let keep = self.disk.entries.len().saturating_sub(count);
        let snapshot = self.disk.snapshot.as_ref();
        let min = snapshot.map_or(0, |snapshot| {
            let entries = self.disk.entries.iter();
            entries
                .filter(|entry| entry.index <= snapshot.index)
                .count()
        });
        self.disk.entries.truncate(keep.max(min));
    }

    /// Copies the disk, as an operator would.
    pub(super) fn copy(&mut self) {
        self.copy = Some(self.disk.clone());
    }

    /// Returns the last acknowledged entry that restoring the copy would lose, if the copy has the
    /// same term and vote.
    pub(super) fn forgotten_with_copy(&self) -> Option<&Entry> {
        let copy = self.copy.as_ref()?;
        let last = self.disk.entries.last()?;
        let shorter = copy.entries.last().map_or(0, |last| last.index) < last.index;
        (shorter && copy.hard == self.disk.hard).then_some(last)
    }

    /// Restores a stopped member's disk from its copy.
    pub(super) fn restore_copy(&mut self) {
        if let Some(copy) = self.copy.take() {
            (self.disk, self.was_restored) = (copy, true);
        }
    }

    /// Returns the time on the machine's clock.
    pub(super) fn clock(&self, now: u64) -> Instant {
        Instant::from_micros(self.offset + (now - self.started_at) * self.rate / 1000)
    }

    /// Converts a local time to world time.
    pub(super) fn world_time(&self, local: Instant) -> u64 {
        let since = local.as_micros().saturating_sub(self.offset).min(1 << 50);
        self.started_at + (since * 1000).div_ceil(self.rate)
    }

    /// Persists all writes up to `token`. Returns whether they included a vote.
    pub(super) fn sync(&mut self, token: PersistToken) -> bool {
        let mut voted = false;
        while self
            .writes
            .front()
            .is_some_and(|write| write.token <= token)
        {
            voted |= self.write_next();
        }
        voted
    }

    /// Returns the completion time of a write issued at `now`, if a sync takes `delay`. Writes
    /// issued during a sync are batched into the next one.
    pub(super) fn sync_done(&mut self, now: u64, delay: u64) -> u64 {
        let delay = delay + self.slow;
        if now >= self.syncing {
            self.syncing = self.next_sync.take().unwrap_or(0);
        }
        if now >= self.syncing {
            self.syncing = now + delay;
            return self.syncing;
        }
        *self.next_sync.get_or_insert(self.syncing + delay)
    }

    /// Cancels the sync delays. Returns the token of the last pending write, for the caller to
    /// complete.
    pub(super) fn skip_sync_delays(&mut self, now: u64) -> Option<PersistToken> {
        (self.syncing, self.next_sync) = (now, None);
        self.writes.back().map(|write| write.token)
    }

    fn write_next(&mut self) -> bool {
        let Some(write) = self.writes.pop_front() else {
            return false;
        };
        let hard_state = write.hard.is_some();
        crate::disk::write(&mut self.disk, write);
        hard_state
    }

    /// Whether the current or lost disk of `member` contains the entry, or a snapshot that covers
    /// it.
    pub(super) fn contains(&self, member: MemberId, entry: &Entry) -> bool {
        let disk = if member == self.id {
            &self.disk
        } else if let Some((_, lost)) = self.lost.iter().find(|(lost, _)| *lost == member) {
            lost
        } else {
            return false;
        };
        let first = disk.entries.first();
        let position = first.and_then(|first| entry.index.checked_sub(first.index));
        let found = position.and_then(|position| disk.entries.get(usize::try_from(position).ok()?));
        let snapshot = disk.snapshot.as_ref();
        found.is_some_and(|own| own.term == entry.term)
            || snapshot.is_some_and(|snapshot| snapshot.index >= entry.index)
    }
}
