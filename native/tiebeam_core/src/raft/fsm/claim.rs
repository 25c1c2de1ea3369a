//! Claims: locks, singletons and names, each held by at most one session at a time.
//!
//! A claim is freed when it is released, when its optional TTL expires, or when its session ends.
//! Its fencing token is the log index of the grant, so later grants of the same name have higher
//! tokens. A protected resource rejects tokens below the highest that it has seen.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::session::SessionId;
use super::{Change, Limit, Reply, fold};
use crate::raft::engine::entry::Index;
use crate::time::Instant;

/// Maximum total number of locks, singletons and names.
pub const MAX_CLAIMS: usize = 256 * 1024;

/// Maximum total size of all claim names and values, in bytes. They are kept in memory on every
/// member, and in every snapshot.
pub const MAX_CLAIM_BYTES: usize = 64 * 1024 * 1024;

/// Maximum size of a claim name, in bytes.
pub const MAX_NAME_BYTES: usize = 1024;

/// The kind of a claim. Each kind is a separate namespace. The discriminants are used on the wire
/// and on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A lock.
    Lock = 0,
    /// A task that runs on one node at a time.
    Singleton = 1,
    /// A process name.
    Name = 2,
}

impl Kind {
    /// All kinds, indexed by discriminant.
    pub(super) const ALL: [Self; 3] = [Self::Lock, Self::Singleton, Self::Name];
}

/// A held claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The session that holds it.
    pub owner: SessionId,
    /// Its fencing token.
    pub token: Index,
    /// When it expires unless renewed. `None` if it lasts as long as the session.
    pub until: Option<Instant>,
    /// The value set by the holder. For a name, this is the process.
    pub value: Arc<[u8]>,
}

/// All claims that are held.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claims {
    held: BTreeMap<Key, Claim>,
    /// Expiry times of the claims with a TTL, earliest first.
    expiries: BTreeSet<(Instant, Key)>,
    /// The claims of each session.
    owned: BTreeSet<(SessionId, Key)>,
    /// The names that differ from their [folded](fold) form, by that form.
    spellings: BTreeSet<(Key, Vec<u8>)>,
    bytes: usize,
}

type Key = (Kind, Vec<u8>);

impl Claims {
    /// The claim on `name`, if it is held.
    pub fn get(&self, kind: Kind, name: &[u8]) -> Option<&Claim> {
        self.held.get(&(kind, name.to_vec()))
    }

    /// The claims on all spellings of `name`. No command depends on them.
    pub(crate) fn spellings<'a>(
        &'a self,
        kind: Kind,
        name: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Claim)> + use<'a> {
        let first = ((kind, fold(kind, name).into_owned()), Vec::new());
        let plain = self.held.get_key_value(&first.0);
        let others = self.spellings.range(&first..);
        let others = others.take_while(move |(folded, _)| *folded == first.0);
        let others = others.filter_map(move |it| self.held.get_key_value(&(kind, it.1.clone())));
        let all = plain.into_iter().chain(others);
        all.map(|(key, claim)| (&key.1[..], claim))
    }

    /// All claims that are held, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Kind, &[u8], &Claim)> {
        self.held
            .iter()
            .map(|((kind, name), claim)| (*kind, &name[..], claim))
    }

    /// The names of one kind from `first` on, in order.
    pub(crate) fn names_from<'a>(
        &'a self,
        kind: Kind,
        first: &[u8],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let claims = self.held.range((kind, first.to_vec())..);
        claims.map_while(move |(key, _)| (key.0 == kind).then_some(&key.1[..]))
    }

    pub(super) fn acquire(
        &mut self,
        kind: Kind,
        name: Vec<u8>,
        claim: Claim,
        changes: &mut Vec<Change>,
    ) -> Reply {
        if let Some(held) = self.held.get(&(kind, name.clone())) {
            return Reply::Held {
                by: held.owner,
                token: held.token,
            };
        }
        let bytes = self.bytes + name.len() + claim.value.len();
        if self.held.len() >= MAX_CLAIMS || bytes > MAX_CLAIM_BYTES {
            return Reply::Full(Limit::Claims);
        }
        let token = claim.token;
        self.insert((kind, name.clone()), claim.clone());
        changes.push(Change::Claimed { kind, name, claim });
        Reply::Done(token)
    }

    fn insert(&mut self, key: Key, claim: Claim) {
        self.owned.insert((claim.owner, key.clone()));
        if let Some(until) = claim.until {
            self.expiries.insert((until, key.clone()));
        }
        if let Cow::Owned(folded) = fold(key.0, &key.1) {
            self.spellings.insert(((key.0, folded), key.1.clone()));
        }
        self.bytes += key.1.len() + claim.value.len();
        self.held.insert(key, claim);
    }

    /// The number of claims.
    pub fn count(&self) -> usize {
        self.held.len()
    }

    /// Adds a claim from a snapshot. Returns false if it is out of order or exceeds a limit.
    #[must_use]
    pub(super) fn restore(&mut self, kind: Kind, name: Vec<u8>, claim: Claim) -> bool {
        let key = (kind, name);
        let is_sorted = self
            .held
            .last_key_value()
            .is_none_or(|(last, _)| *last < key);
        self.insert(key, claim);
        is_sorted && self.held.len() <= MAX_CLAIMS && self.bytes <= MAX_CLAIM_BYTES
    }

    /// Whether `owner` holds the claim under this token.
    fn is_held(&self, key: &Key, owner: SessionId, token: Index) -> bool {
        self.held
            .get(key)
            .is_some_and(|claim| (claim.owner, claim.token) == (owner, token))
    }

    pub(super) fn renew(
        &mut self,
        kind: Kind,
        name: &[u8],
        owner: SessionId,
        token: Index,
        until: Instant,
    ) -> Reply {
        let key = (kind, name.to_vec());
        if !self.is_held(&key, owner, token) {
            return Reply::NotHeld;
        }
        // A claim that lasts as long as its session needs no renewal.
        if let Some(Claim {
            until: Some(held), ..
        }) = self.held.get_mut(&key)
            && *held < until
        {
            let before = core::mem::replace(held, until);
            self.expiries.remove(&(before, key.clone()));
            self.expiries.insert((until, key));
        }
        Reply::Done(token)
    }

    pub(super) fn release(
        &mut self,
        kind: Kind,
        name: Vec<u8>,
        owner: SessionId,
        token: Index,
        changes: &mut Vec<Change>,
    ) -> Reply {
        let key = (kind, name);
        if !self.is_held(&key, owner, token) {
            return Reply::NotHeld;
        }
        self.free(key, changes);
        Reply::Done(token)
    }

    /// Replaces the value of a claim. An identical value emits no change.
    pub(super) fn update(
        &mut self,
        kind: Kind,
        name: Vec<u8>,
        (owner, token): (SessionId, Index),
        value: Arc<[u8]>,
        changes: &mut Vec<Change>,
    ) -> Reply {
        let key = (kind, name);
        let Some(held) = self
            .held
            .get_mut(&key)
            .filter(|claim| (claim.owner, claim.token) == (owner, token))
        else {
            return Reply::NotHeld;
        };
        if held.value == value {
            return Reply::Done(token);
        }
        let bytes = self.bytes - held.value.len() + value.len();
        if bytes > MAX_CLAIM_BYTES {
            return Reply::Full(Limit::Claims);
        }
        (self.bytes, held.value) = (bytes, value);
        let claim = held.clone();
        let (kind, name) = key;
        changes.push(Change::Claimed { kind, name, claim });
        Reply::Done(token)
    }

    fn free(&mut self, key: Key, changes: &mut Vec<Change>) {
        if let Some(claim) = self.held.remove(&key) {
            self.owned.remove(&(claim.owner, key.clone()));
            if let Cow::Owned(folded) = fold(key.0, &key.1) {
                self.spellings.remove(&((key.0, folded), key.1.clone()));
            }
            self.bytes -= key.1.len() + claim.value.len();
            if let Some(until) = claim.until {
                self.expiries.remove(&(until, key.clone()));
            }
            changes.push(Change::Freed {
                kind: key.0,
                name: key.1,
                claim,
            });
        }
    }

    pub(super) fn free_all(&mut self, owner: SessionId, changes: &mut Vec<Change>) {
        let first = (owner, (Kind::Lock, Vec::new()));
        let owned = self
            .owned
            .range(first..)
            .take_while(|(holder, _)| *holder == owner);
        let keys: Vec<Key> = owned.map(|(_, key)| key.clone()).collect();
        for key in keys {
            self.free(key, changes);
        }
    }

    pub(super) fn expire(&mut self, time: Instant, changes: &mut Vec<Change>) {
        while let Some((until, key)) = self.expiries.first().cloned()
            && until <= time
        {
            self.free(key, changes);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.expiries.first().map(|&(until, _)| until)
    }
}
