//! Holds queries, and the checks of commands, until the state is recent enough for them.
//!
//! One linearizable read is in flight at a time. It serves all queries that arrived before it
//! began, and lasts until the last of their deadlines.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::mem::take;

use super::effect::{Effects, Request};
use super::keys::Keys;
use crate::raft::group::Read;
use crate::time::Instant;

/// Maximum number of queries that wait before or after their read, and of reads in flight.
pub(super) const MAX_WAITING: usize = 65_536;

#[derive(Debug)]
pub(super) enum Waiter<Q> {
    Query(Q),
    /// The id of a deferred command.
    Command(u64),
}

#[derive(Debug)]
pub(super) struct Query<Q> {
    pub(super) waiter: Waiter<Q>,
    pub(super) read: Read,
    pub(super) deadline: Instant,
}

#[derive(Debug)]
pub(super) struct Queries<Q> {
    /// The queries that the replica has yet to consider.
    arrived: Vec<Query<Q>>,
    /// Those that wait for the next linearizable read.
    next: Vec<Query<Q>>,
    /// Those whose read is in flight, by request.
    reading: BTreeMap<u64, Vec<Query<Q>>>,
    /// The request of the linearizable read.
    linear: Option<u64>,
    /// Those that may run once the replica has passed a revision, with that revision.
    ready: Vec<(u64, Query<Q>)>,
    /// No query that shares a read expires earlier.
    expiry: Option<Instant>,
}

impl<Q> Queries<Q> {
    pub(super) fn new() -> Self {
        Self {
            arrived: Vec::new(),
            next: Vec::new(),
            reading: BTreeMap::new(),
            linear: None,
            ready: Vec::new(),
            expiry: None,
        }
    }

    /// Returns the waiter if too many wait.
    pub(super) fn add(&mut self, query: Query<Q>) -> Result<(), Waiter<Q>> {
        let waiting = self.arrived.len() + self.next.len() + self.ready.len();
        if waiting + self.reading.len() >= MAX_WAITING {
            return Err(query.waiter);
        }
        self.arrived.push(query);
        Ok(())
    }

    /// Lets the local queries run without a read.
    pub(super) fn admit_local(&mut self, floor: u64) {
        let local = self.arrived.extract_if(.., |it| it.read == Read::Local);
        self.ready.extend(local.map(|query| (floor, query)));
    }

    pub(super) fn has_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Starts the reads that the queries need. Returns the queries that have expired.
    pub(super) fn send<C, E>(
        &mut self,
        now: Instant,
        keys: &Keys,
        effects: &mut Effects<C, Q, E>,
    ) -> Vec<Query<Q>> {
        let read = |read, deadline: Instant, effects: &mut Effects<C, Q, E>| {
            let key = keys.snapshot.clone();
            effects.request(Request::Read { key, read }, deadline.since(now))
        };
        for query in take(&mut self.arrived) {
            if let Read::AtLeast(_) = query.read {
                let request = read(query.read, query.deadline, effects);
                self.reading.insert(request, vec![query]);
            } else {
                self.expiry = self.expiry.into_iter().chain([query.deadline]).min();
                self.next.push(query);
            }
        }
        let expired = self.expire(now);
        if self.linear.is_none()
            && let Some(deadline) = last_deadline(&self.next)
        {
            let request = read(Read::Linear, deadline, effects);
            self.reading.insert(request, take(&mut self.next));
            self.linear = Some(request);
        }
        expired
    }

    /// Takes the queries whose deadlines have passed. Those that expire together with their read
    /// get its error instead, which says more.
    fn expire(&mut self, now: Instant) -> Vec<Query<Q>> {
        let mut expired = Vec::new();
        if self.expiry.is_none_or(|expiry| now < expiry) {
            return expired;
        }
        let mut expiry = None;
        let mut sweep = |queries: &mut Vec<Query<Q>>, exempt: Option<Instant>| {
            let is_timed = |query: &Query<Q>| Some(query.deadline) != exempt;
            expired.extend(queries.extract_if(.., |it| is_timed(it) && it.deadline <= now));
            let deadlines = queries.iter().filter(|it| is_timed(it));
            expiry = deadlines.map(|it| it.deadline).chain(expiry).min();
        };
        sweep(&mut self.next, None);
        if let Some(queries) = self.linear.and_then(|it| self.reading.get_mut(&it)) {
            let exempt = last_deadline(queries);
            sweep(queries, exempt);
        }
        self.expiry = expiry;
        expired
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.expiry
    }

    pub(super) fn is_linear_read(&self, request: u64) -> bool {
        self.linear == Some(request)
    }

    /// Ends a read, and returns its queries. Returns none for any other request.
    fn complete(&mut self, request: u64) -> Vec<Query<Q>> {
        self.linear.take_if(|linear| *linear == request);
        self.reading.remove(&request).unwrap_or_default()
    }

    pub(super) fn read_succeeded(&mut self, request: u64, floor: u64) {
        let queries = self.complete(request);
        self.ready.extend(queries.into_iter().map(|it| (floor, it)));
    }

    pub(super) fn read_failed(&mut self, request: u64) -> Vec<Waiter<Q>> {
        unwrap(self.complete(request))
    }

    /// Starts all queries over, because the replica may continue in another history.
    pub(super) fn restart(&mut self) {
        self.arrived.extend(self.ready.drain(..).map(|(_, it)| it));
        self.arrived.append(&mut self.next);
        let reading = take(&mut self.reading);
        self.arrived.extend(reading.into_values().flatten());
        self.linear = None;
        self.expiry = None;
    }

    /// Takes the queries that may run, given the revision at which the replica waits, if any.
    pub(super) fn take_ready(&mut self, waits_at: Option<u64>) -> Vec<Waiter<Q>> {
        let is_passed = |(floor, _): &mut (u64, _)| waits_at.is_none_or(|at| *floor < at);
        let ready = self.ready.extract_if(.., is_passed);
        ready.map(|(_, query)| query.waiter).collect()
    }

    /// Takes the queries that have expired after their read.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Vec<Query<Q>> {
        let overdue = self.ready.extract_if(.., |(_, it)| it.deadline <= now);
        overdue.map(|(_, query)| query).collect()
    }

    pub(super) fn take_arrived(&mut self) -> Vec<Waiter<Q>> {
        unwrap(take(&mut self.arrived))
    }
}

fn last_deadline<Q>(queries: &[Query<Q>]) -> Option<Instant> {
    queries.iter().map(|query| query.deadline).max()
}

fn unwrap<Q>(queries: Vec<Query<Q>>) -> Vec<Waiter<Q>> {
    queries.into_iter().map(|it| it.waiter).collect()
}
