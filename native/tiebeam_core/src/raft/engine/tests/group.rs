//! A Raft group for tests. Messages are delivered immediately by default.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::raft::engine::codec::decode;
use crate::raft::engine::message::{Message, Packet};
use crate::raft::{
    Configuration, Consensus, Effect, Entry, MemberId, Payload, PersistToken, Refusal, Replica,
    RequestId, Requester, Restored, Role, Settings, Write,
};
use crate::time::{Duration, Instant};

/// Returns how many times to deliver a message.
type Filter = Box<dyn FnMut(&Packet) -> usize>;

/// Members 1 to n of one group.
pub(super) struct Group {
    pub(super) now: Instant,
    pub(super) members: BTreeMap<u64, Replica>,
    pub(super) disks: BTreeMap<u64, Restored>,
    /// Directed links that drop all messages.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// How many times to deliver each message on an open link. Once if there is no filter.
    pub(super) filter: Option<Filter>,
    /// Members whose writes are confirmed only by [`Group::sync`].
    pub(super) slow: BTreeSet<u64>,
    pub(super) unsynced: BTreeMap<u64, Vec<Effect>>,
    /// The effects of each member, except for messages and writes.
    pub(super) seen: BTreeMap<u64, Vec<Effect>>,
    /// Every message that was sent, lost ones included.
    pub(super) sent: Vec<Packet>,
    /// Maximum number of entries retained after compaction.
    pub(super) tail: usize,
    requests: u64,
    starts: u64,
    bootstrap: Configuration,
}

impl Group {
    pub(super) fn new(count: u64) -> Self {
        let mut group = Self {
            now: Instant::from_millis(1000),
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            cut: BTreeSet::new(),
            filter: None,
            slow: BTreeSet::new(),
            unsynced: BTreeMap::new(),
            seen: BTreeMap::new(),
            sent: Vec::new(),
            tail: 0,
            requests: 0,
            starts: 0,
            bootstrap: Configuration::new((1..=count).map(MemberId), []).unwrap(),
        };
        for id in 1..=count {
            group.start(id);
        }
        group
    }

    /// A group in which member 1 was elected a second ago.
    pub(super) fn with_leader(count: u64) -> Self {
        let mut group = Self::new(count);
        group.elect(1);
        group.pass(1000);
        group
    }

    pub(super) fn start(&mut self, id: u64) {
        self.starts += 1;
        let settings = Settings {
            #[cfg(feature = "mutants")]
            mutation: super::mutants::SWITCHED.get(),
            tail: self.tail,
            ..Settings::lan(MemberId(id), 7, 100 * self.starts + id)
        };
        self.seen.remove(&id);
        let disk = self.disks.entry(id).or_default().clone();
        let replica = Replica::new(self.now, settings, self.bootstrap.clone(), disk).unwrap();
        self.members.insert(id, replica);
    }

    /// Crashes a member, losing its unpersisted writes.
    pub(super) fn crash(&mut self, id: u64) {
        self.members.remove(&id);
        self.unsynced.remove(&id);
    }

    pub(super) fn replica(&mut self, id: u64) -> &mut Replica {
        self.members.get_mut(&id).unwrap()
    }

    pub(super) fn role(&self, id: u64) -> Role {
        self.members[&id].status().role
    }

    pub(super) fn term(&self, id: u64) -> u64 {
        self.members[&id].status().term
    }

    /// Makes `id` campaign now, regardless of its timer.
    pub(super) fn elect(&mut self, id: u64) {
        self.replica(id).request_pre_votes();
        self.settle();
    }

    pub(super) fn isolate(&mut self, id: u64) {
        for other in self.disks.keys() {
            self.cut.extend([(id, *other), (*other, id)]);
        }
    }

    /// Performs all pending effects.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut quiet = true;
            let ids: Vec<u64> = self.members.keys().copied().collect();
            for id in ids {
                while let Some(effect) = self.members.get_mut(&id).and_then(Consensus::poll) {
                    quiet = false;
                    self.execute(id, effect);
                }
            }
            if quiet {
                return;
            }
        }
        panic!("the group does not come to rest");
    }

    fn execute(&mut self, id: u64, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => {
                let packet = decode(&bytes).unwrap();
                let times = self.filter.as_mut().map_or(1, |filter| filter(&packet));
                self.sent.push(packet);
                if !self.cut.contains(&(id, to.0))
                    && let Some(member) = self.members.get_mut(&to.0)
                {
                    for _ in 0..times {
                        member.receive(self.now, &bytes).unwrap();
                    }
                }
            }
            Effect::Persist(_) if self.slow.contains(&id) => {
                self.unsynced.entry(id).or_default().push(effect);
            }
            Effect::Persist(write) => {
                let (token, now) = (write.token, self.now);
                self.write(id, write);
                self.replica(id).persisted(now, token);
            }
            other => self.seen.entry(id).or_default().push(other),
        }
    }

    fn write(&mut self, id: u64, write: Write) {
        let disk = self.disks.entry(id).or_default();
        disk.hard = write.hard.unwrap_or(disk.hard);
        disk.committed = write.committed;
        let has_snapshot = write.snapshot.is_some();
        disk.snapshot = write.snapshot.or(disk.snapshot.take());
        let replaced = write.entries.first().map(|first| first.index);
        for from in write.truncate.into_iter().chain(replaced) {
            disk.entries.retain(|entry| entry.index < from);
        }
        disk.entries.extend(write.entries);
        disk.entries.retain(|entry| entry.index > write.purge);
        // purged ≤ snapshot ≤ last
        let snapshot = disk.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let last = disk.entries.last().map_or(snapshot, |entry| entry.index);
        assert!(write.purge <= snapshot && snapshot <= last);
        assert!(write.committed <= last, "it names what is on disk");
        if has_snapshot {
            assert!(self.members[&id].status().commit >= snapshot);
        }
    }

    /// Takes a snapshot on `id`, whose state is the list of its commands.
    pub(super) fn compact(&mut self, id: u64) {
        let state = self.applied(id).join("\n");
        let now = self.now;
        self.replica(id).compact(now, state.into_bytes().into());
        self.settle();
    }

    /// Completes all writes of `id`, whose disk is slow.
    pub(super) fn sync(&mut self, id: u64) {
        let mut last = PersistToken(0);
        for effect in self.unsynced.remove(&id).unwrap_or_default() {
            if let Effect::Persist(write) = effect {
                last = write.token;
                self.write(id, write);
            }
        }
        let now = self.now;
        self.replica(id).persisted(now, last);
        self.settle();
    }

    /// Advances the clock by `millis` milliseconds, waking members at their deadlines.
    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        loop {
            self.settle();
            let due = self
                .members
                .values()
                .map(Consensus::deadline)
                .min()
                .unwrap_or(end);
            if due > end {
                break;
            }
            self.now = self.now.max(due);
            let now = self.now;
            for member in self.members.values_mut() {
                if member.deadline() <= now {
                    member.wake(now);
                }
            }
        }
        self.now = end;
    }

    /// Moves the clock without waking any member.
    pub(super) fn stall(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }

    /// The messages that were sent to a member.
    pub(super) fn sent_to(&self, id: u64) -> Vec<Packet> {
        let sent = self.sent.iter();
        sent.filter(|packet| packet.to.0 == id).cloned().collect()
    }

    pub(super) fn propose(&mut self, id: u64, text: &str) -> Result<RequestId, Refusal> {
        self.requests += 1;
        let (request, now) = (RequestId(self.requests), self.now);
        self.replica(id)
            .propose(now, request, text.as_bytes().to_vec())?;
        Ok(request)
    }

    /// Asks `id` to make these members the voters and learners.
    pub(super) fn change(
        &mut self,
        id: u64,
        voters: &[u64],
        learners: &[u64],
    ) -> Result<RequestId, Refusal> {
        self.requests += 1;
        let (request, now) = (RequestId(self.requests), self.now);
        let members = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        let to = Configuration::new(members(voters), members(learners)).unwrap();
        self.replica(id).change(now, request, to)?;
        Ok(request)
    }

    /// The voters, the outgoing voters and the learners, as `id` sees them.
    pub(super) fn members_of(&self, id: u64) -> (Vec<u64>, Vec<u64>, Vec<u64>) {
        let configuration = self.members[&id].configuration();
        let ids = |members: &mut dyn Iterator<Item = MemberId>| members.map(|id| id.0).collect();
        (
            ids(&mut configuration.voters()),
            ids(&mut configuration.outgoing()),
            ids(&mut configuration.learners()),
        )
    }

    pub(super) fn read(&mut self, id: u64) -> Result<RequestId, Refusal> {
        self.requests += 1;
        let (request, now) = (RequestId(self.requests), self.now);
        self.replica(id).read(now, request)?;
        Ok(request)
    }

    /// Starts a read on `id` for one that begins on `member`.
    pub(super) fn read_for(&mut self, id: u64, member: u64) -> RequestId {
        self.requests += 1;
        let (request, now) = (RequestId(self.requests), self.now);
        let requester = Requester {
            member: MemberId(member),
            term: self.term(member),
        };
        self.replica(id).read_for(now, request, requester).unwrap();
        request
    }

    /// The commands that `id` applied since it started, in order, including those in its snapshot.
    pub(super) fn applied(&self, id: u64) -> Vec<&str> {
        let mut applied = Vec::new();
        for effect in self.seen.get(&id).into_iter().flatten() {
            match effect {
                Effect::Restore(snapshot) => {
                    let text = core::str::from_utf8(&snapshot.state).unwrap();
                    applied = text.split('\n').filter(|line| !line.is_empty()).collect();
                }
                Effect::Apply {
                    entry:
                        Entry {
                            payload: Payload::Command(bytes),
                            ..
                        },
                    ..
                } => applied.push(core::str::from_utf8(bytes).unwrap()),
                _ => {}
            }
        }
        applied
    }

    pub(super) fn has_effect(&self, id: u64, effect: &Effect) -> bool {
        self.seen.get(&id).is_some_and(|seen| seen.contains(effect))
    }

    pub(super) fn applied_request(&self, id: u64, expected: RequestId) -> bool {
        let seen = self.seen.get(&id).into_iter().flatten();
        seen.clone().any(
            |effect| matches!(effect, Effect::Apply { request: Some(request), .. } if *request == expected),
        )
    }

    pub(super) fn token(&self, id: u64) -> Option<u64> {
        self.members[&id].token(self.now)
    }

    /// Injects a message from `from`.
    pub(super) fn deliver(&mut self, from: u64, to: u64, term: u64, message: Message) {
        let packet = Packet {
            group: 7,
            from: MemberId(from),
            to: MemberId(to),
            term,
            message,
        };
        let (now, bytes) = (self.now, crate::raft::engine::codec::encode(&packet));
        self.replica(to).receive(now, &bytes).unwrap();
        self.settle();
    }
}
