//! The versioned record of one child.

use alloc::vec::Vec;

use super::exits;
use crate::dynamic_supervisor::partition::{ChildId, Spec, State};
use crate::dynamic_supervisor::replaces;
use crate::hash::siphash;
use crate::identity::NodeName;
use crate::time::Duration;

/// What a child's own exit adds to its counter. More than any age in milliseconds, so that the
/// tombstone outranks the concurrent handoffs of other copies, and [`Entry::origin`] decides.
const FINISH_STEP: u64 = 1 << 40;

/// Orders the entries of one child. The highest wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Version {
    /// The wall clock at the child's request, in milliseconds, or above its predecessor's.
    pub generation: u64,
    /// Grows with each change, up to [`Version::DELETED`].
    pub counter: u64,
    /// The writer, as a tie-breaker.
    pub node: NodeName,
}

impl Version {
    /// The counter of a final tombstone. Any other may yield to a node that still runs the child.
    pub const DELETED: u64 = u64::MAX;

    /// Creates a version.
    pub fn new(generation: u64, counter: u64, node: NodeName) -> Self {
        Self {
            generation,
            counter,
            node,
        }
    }
}

/// A child, or its tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The child.
    pub id: ChildId,
    /// The version.
    pub version: Version,
    /// See [`Spec::supersedes`].
    pub supersedes: u64,
    /// The specification, or `None` in a tombstone. Its generations are ignored.
    pub spec: Option<Spec>,
    /// The state that waits for the next owner.
    pub state: Option<State>,
    /// The highest age of any state that this entry has held. Keeps a merge from bringing back a
    /// state that has been used.
    pub max_age: Duration,
    /// When the copy that left this entry's state, or whose exit left this tombstone, started from
    /// its specification: the wall clock in milliseconds.
    pub origin: Option<u64>,
    /// The generation and the origin of the latest copies that exited by themselves before this
    /// generation started, oldest first.
    pub exits: Vec<(u64, u64)>,
}

impl Entry {
    /// Creates an entry without a state, which supersedes all earlier generations.
    pub fn new(id: ChildId, version: Version, spec: Option<Spec>) -> Self {
        Self {
            id,
            supersedes: version.generation.saturating_sub(1),
            version,
            spec,
            state: None,
            max_age: Duration::ZERO,
            origin: None,
            exits: Vec::new(),
        }
    }

    /// Whether this is the tombstone of a copy that has exited by itself.
    pub(super) fn is_finished(&self) -> bool {
        self.spec.is_none() && self.origin.is_some()
    }

    /// Whether this is a tombstone that another copy may undo.
    pub(super) fn is_revocable(&self) -> bool {
        self.spec.is_none() && self.version.counter != Version::DELETED
    }

    /// Whether this tombstone replaces a version of the same child whose writer may undo it: the
    /// child was lost with that node, or a copy has exited on another.
    pub(super) fn abandons(&self, other: &Self) -> bool {
        let is_same_life = self.version.generation == other.version.generation;
        let is_later = is_same_life && self.version > other.version;
        let has_exited_there = self.is_finished() && self.version.node == other.version.node;
        self.is_revocable() && !has_exited_there && other.spec.is_some() && is_later
    }

    /// Whether the copy with this origin undoes it: a younger one has exited, or none at all.
    pub(super) fn yields_to(&self, origin: Option<u64>) -> bool {
        let is_older = |origin| self.origin.is_none_or(|exited| origin < exited);
        self.is_revocable() && origin.is_some_and(is_older)
    }

    /// Returns the tombstone for the exit of the copy with this origin.
    pub(super) fn finish(&self, origin: u64, me: &NodeName) -> Self {
        let mut entry = self.next(None, me);
        let counter = entry.version.counter.saturating_add(FINISH_STEP);
        entry.version.counter = counter.min(Version::DELETED - 1);
        (entry.spec, entry.origin) = (None, Some(origin));
        entry
    }

    /// Whether the child of this generation had been deleted or replaced before this one started.
    pub(super) fn is_successor_of(&self, generation: u64) -> bool {
        generation < self.version.generation && generation <= self.supersedes
    }

    /// Whether the life of this copy had ended before this entry's began. Such a copy may neither
    /// run nor change the entry.
    pub(super) fn follows(&self, generation: u64, origin: Option<u64>) -> bool {
        self.is_successor_of(generation) || exits::have_ended(&self.exits, generation, origin)
    }

    /// The [`Entry::exits`] of the next generation.
    pub(super) fn next_exits(&self) -> Vec<(u64, u64)> {
        let mut exits = self.exits.clone();
        if let Some(origin) = self.origin.filter(|_| self.is_finished()) {
            exits::push(&mut exits, (self.version.generation, origin));
        }
        exits
    }

    /// Returns this entry with the endings of earlier lives that only `older` records, if any.
    pub(super) fn inherit(&self, older: &Self) -> Option<Self> {
        if self.version.counter == Version::DELETED {
            return None;
        }
        let is_earlier_life = older.version.generation < self.version.generation;
        let (supersedes, mut missing) = match older.version.counter {
            Version::DELETED => (older.version.generation, Vec::new()),
            _ if is_earlier_life => (older.supersedes, older.next_exits()),
            _ => (older.supersedes, older.exits.clone()),
        };
        missing.retain(|&(generation, origin)| !self.follows(generation, Some(origin)));
        (supersedes > self.supersedes || !missing.is_empty()).then(|| Self {
            supersedes: supersedes.max(self.supersedes),
            exits: exits::union(&self.exits, missing),
            ..self.clone()
        })
    }

    /// Returns the next version, with this state. The counter grows by the state's age, so that the
    /// longer-running of two concurrent handoffs wins.
    pub(super) fn next(&self, state: Option<State>, me: &NodeName) -> Self {
        let is_new = |state: &&State| self.state.as_ref() != Some(state);
        let age = state.as_ref().filter(is_new).and_then(|state| state.age);
        let age = age.unwrap_or(Duration::ZERO);
        let counter = self
            .version
            .counter
            .saturating_add(1 + age.as_micros() / 1000);
        let counter = counter.min(Version::DELETED - 1);
        Self {
            version: Version::new(self.version.generation, counter, me.clone()),
            origin: self.origin.filter(|_| state.is_some()),
            state,
            max_age: self.highest_age().max(age),
            ..self.clone()
        }
    }

    /// Returns the next version with the state of an entry that lost to this one, if that state
    /// belongs to a longer-running copy of the same child.
    pub(super) fn adopt_state(&self, loser: &Self, me: &NodeName) -> Option<Self> {
        let state = loser.state.as_ref()?;
        let generation = loser.version.generation;
        let revived = loser.spec.as_ref().filter(|_| self.yields_to(loser.origin));
        let spec = self.spec.as_ref().or(revived)?;
        let is_copy = !self.follows(generation, loser.origin);
        (is_copy && replaces(state.age, self.highest_age())).then(|| Self {
            spec: Some(spec.clone()),
            origin: loser.origin,
            ..self.next(Some(state.clone()), me)
        })
    }

    /// Whether a merge with `theirs` drops this entry's state in favour of another copy's. A
    /// replica that has missed both the use of the state and the next handoff cannot tell the
    /// difference.
    pub(super) fn loses_state_to(&self, theirs: &Self) -> bool {
        let Some(state) = &self.state else {
            return false;
        };
        let has_conflict = match &theirs.state {
            Some(competitor) => competitor.bytes != state.bytes,
            None => theirs.highest_age() > self.highest_age(),
        };
        // The writer of the next version has seen the state, and reported it.
        has_conflict
            && theirs.version
                != self
                    .next(theirs.state.clone(), &theirs.version.node)
                    .version
    }

    fn highest_age(&self) -> Duration {
        let age = self.state.as_ref().and_then(|state| state.age);
        age.map_or(self.max_age, |age| age.max(self.max_age))
    }

    pub(super) fn digest(&self) -> u64 {
        let numbers = [self.version.generation, self.version.counter].map(u64::to_be_bytes);
        let node = self.version.node.as_str().as_bytes();
        siphash(&[&self.id, numbers.as_flattened(), node].concat())
    }

    /// Approximate size in a message, in bytes.
    pub(super) fn size(&self) -> usize {
        let spec = self.spec.as_ref().map_or(0, |spec| spec.bytes.len());
        let state = self.state.as_ref().map_or(0, |state| state.bytes.len());
        128 + 24 * self.exits.len() + self.id.len() + spec + state
    }
}
