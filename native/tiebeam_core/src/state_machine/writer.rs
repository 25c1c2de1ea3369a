//! Writes a snapshot, and deletes the commands and snapshots that it supersedes.
//!
//! A writer may vanish at any step, and the next one cleans up after it. Of two concurrent writers,
//! one wins the `snapshot` key, and the other deletes its chunks.
//!
//! In a full store, the next writer has no room until the leftovers are deleted. A chunk that is
//! older than the `snapshot` key is safe to delete, because its writer cannot win that key any
//! more. Rewriting the key therefore fences all current writers. Before the first snapshot there is
//! no key to rewrite, so abandoned chunks stay until that snapshot is written.
//!
//! A restore fences all writers too. Those that are still storing chunks see its reset before they
//! commit, and cancel. For the others it changes the key: see [`crate::raft::backup`].

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;

use super::effect::{Effects, Request};
use super::event::{Failure, Reply};
use super::keys::{self, Digest, Keys, Snapshot};
use super::log::Log;
use super::mutation::{Mutation, Mutations};
use super::priority::snapshot_id;
use super::settings::Settings;
use crate::raft::fsm::Expect;
use crate::raft::group::Read;
use crate::random::Random;
use crate::time::Duration;

/// Maximum number of concurrent requests.
const MAX_IN_FLIGHT: usize = 16;

/// Long enough to outlast a change of leader.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A state that can become a snapshot: that after `count` commands, up to the batch at `revision`.
#[derive(Debug, Clone)]
pub(super) struct Draft {
    pub(super) revision: u64,
    pub(super) count: u64,
    pub(super) state: Arc<[u8]>,
    pub(super) digest: Digest,
}

/// What a snapshot means for a stored key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Keep,
    Delete,
    /// A chunk whose writer may be running. Delete it only after rewriting the `snapshot` key.
    Fence,
}

pub(super) fn fate(keys: &Keys, snapshot: &Snapshot, key: &[u8], revision: u64) -> Fate {
    if key.starts_with(&keys.batches) && revision <= snapshot.revision {
        Fate::Delete
    } else if !key.starts_with(&keys.chunks) || key.starts_with(&keys.chunks_of(&snapshot.id)) {
        Fate::Keep
    } else if revision < snapshot.at {
        Fate::Delete
    } else {
        Fate::Fence
    }
}

/// What the current requests do. The next step begins once all have their replies.
#[derive(Debug)]
enum Step {
    /// Starts an attempt, if there is a draft. Sends nothing.
    Begin,
    /// Writes the chunks of a new snapshot.
    Store(Snapshot),
    /// Lists the keys, because a forced recovery may have undone a chunk or the last batch, or
    /// another snapshot may have covered that batch.
    Check(Snapshot),
    /// Writes the `snapshot` key.
    Commit(Snapshot),
    /// Deletes the chunks of a failed attempt.
    Discard,
    /// Lists the keys of a full store, to see whether anything is left over.
    Search,
    /// Rewrites the `snapshot` key.
    Fence,
    /// Lists the leftovers.
    Collect,
    /// Reads the `snapshot` key, which a restore or a forced recovery may have undone.
    Confirm,
    /// Deletes the leftovers.
    Delete,
}

/// What a writer needs of its replica.
pub(super) struct Context<'a> {
    pub(super) settings: &'a Settings,
    pub(super) keys: &'a Keys,
    pub(super) random: &'a mut Random,
    pub(super) mutations: Mutations,
}

#[derive(Debug)]
pub(super) struct Writer<E> {
    step: Step,
    /// The state that has yet to be committed.
    draft: Option<Draft>,
    latest: Option<Snapshot>,
    /// The revision that the `snapshot` key has without `latest`.
    fenced_at: u64,
    /// Whether the writer may still make room in a full store.
    may_fence: bool,
    is_cancelled: bool,
    queue: VecDeque<Request>,
    in_flight: BTreeMap<u64, Request>,
    /// The chunks of the current attempt, with their revisions.
    written: Vec<(Vec<u8>, u64)>,
    /// The keys of the last listing, with their revisions.
    listed: Vec<(Vec<u8>, u64)>,
    /// The revision that the last request for the `snapshot` key returned.
    revision: u64,
    failure: Option<(Failure, E)>,
}

impl<E> Writer<E> {
    /// Writes a draft as the new snapshot, if the log's snapshot is still current.
    pub(super) fn write(draft: Draft, log: &Log) -> Self {
        Self {
            fenced_at: log.fenced_at,
            ..Self::new(Some(draft), log.snapshot.clone())
        }
    }

    /// Deletes what `latest` supersedes, in case its writer has crashed. Disturbs no other writer.
    pub(super) fn clean_up(keys: &Keys, latest: Snapshot) -> Self {
        let mut writer = Self::new(None, Some(latest));
        writer.list(keys, Step::Collect);
        writer
    }

    fn new(draft: Option<Draft>, latest: Option<Snapshot>) -> Self {
        Self {
            step: Step::Begin,
            draft,
            latest,
            fenced_at: 0,
            may_fence: true,
            is_cancelled: false,
            queue: VecDeque::new(),
            in_flight: BTreeMap::new(),
            written: Vec::new(),
            listed: Vec::new(),
            revision: 0,
            failure: None,
        }
    }

    /// Makes the writer end, because the history may have changed. It only deletes its own chunks.
    pub(super) fn cancel(&mut self) {
        self.is_cancelled = true;
        if !matches!(self.step, Step::Discard) {
            self.queue.clear();
        }
    }

    /// Whether the writer has yet to commit a snapshot.
    pub(super) fn has_draft(&self) -> bool {
        self.draft.is_some()
    }

    pub(super) fn awaits(&self, request: u64) -> bool {
        self.in_flight.contains_key(&request)
    }

    pub(super) fn replied(&mut self, request: u64, reply: Reply<E>) {
        match (self.in_flight.remove(&request), reply) {
            (Some(Request::Put { key, .. }), Reply::Done(revision))
                if matches!(self.step, Step::Store(_)) =>
            {
                self.written.push((key, revision));
            }
            (_, Reply::Done(revision)) => self.revision = revision,
            (_, Reply::Keys(keys)) => self.listed.extend(keys),
            // Another writer has deleted the key, or a restore has rewritten it.
            (Some(Request::Delete { .. }), Reply::Failed(Failure::Differs, _)) => {}
            (_, Reply::Failed(failure, error)) => {
                self.queue.clear();
                self.failure = Some((failure, error));
            }
            (_, Reply::Rows(_)) => {}
        }
    }

    /// Sends the next requests. Returns the result once the writer has ended. It is no error that
    /// another writer has won.
    pub(super) fn advance<C, Q>(
        &mut self,
        cx: &mut Context<'_>,
        effects: &mut Effects<C, Q, E>,
    ) -> Option<Result<(), E>> {
        while self.queue.is_empty() && self.in_flight.is_empty() {
            if self.next_step(cx).is_none() {
                return Some(match self.failure.take() {
                    None | Some((Failure::Differs, _)) => Ok(()),
                    Some((_, error)) => Err(error),
                });
            }
        }
        while self.in_flight.len() < MAX_IN_FLIGHT
            && let Some(request) = self.queue.pop_front()
        {
            let id = effects.request(request.clone(), TIMEOUT);
            self.in_flight.insert(id, request);
        }
        None
    }

    /// Returns `None` if there is no further step.
    fn next_step(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let failure = self.failure.as_ref().map(|(failure, _)| *failure);
        let proceeds = failure.is_none() && !self.is_cancelled;
        match core::mem::replace(&mut self.step, Step::Begin) {
            Step::Begin if proceeds => self.store(cx)?,
            Step::Store(new) if proceeds => self.list(cx.keys, Step::Check(new)),
            Step::Check(new) if proceeds && self.is_complete(cx, &new) => {
                self.swap(cx, &new);
                self.step = Step::Commit(new);
            }
            Step::Commit(new) if proceeds => {
                let at = self.revision;
                self.latest = Some(Snapshot { at, ..new });
                self.draft = None;
                self.keep_leftovers(cx.keys)?;
                self.delete_listed(Step::Delete);
            }
            // The snapshot may have been committed. The next writer finds out.
            Step::Commit(_)
                if failure.is_none()
                    || failure == Some(Failure::Unknown)
                        && !cx.mutations.contains(Mutation::DiscardsInDoubt) =>
            {
                return None;
            }
            Step::Store(_) | Step::Check(_) | Step::Commit(_) => {
                self.listed = take(&mut self.written);
                self.delete_listed(Step::Discard);
            }
            Step::Discard if failure == Some(Failure::Full) && self.latest.is_some() => {
                let may_fence = take(&mut self.may_fence) && !self.is_cancelled;
                (may_fence && !cx.mutations.contains(Mutation::KeepsLeftovers)).then_some(())?;
                self.list(cx.keys, Step::Search);
            }
            Step::Search if failure == Some(Failure::Full) && !self.is_cancelled => {
                let latest = self.latest.clone()?;
                (self.listed.iter())
                    .find(|(key, at)| fate(cx.keys, &latest, key, *at) != Fate::Keep)?;
                self.failure = None;
                self.swap(cx, &latest);
                self.step = Step::Fence;
            }
            Step::Fence if proceeds => {
                self.latest.as_mut()?.at = self.revision;
                self.list(cx.keys, Step::Collect);
            }
            Step::Collect if proceeds => {
                self.keep_leftovers(cx.keys)?;
                self.queue.push_back(Request::Read {
                    key: cx.keys.snapshot.clone(),
                    read: Read::Linear,
                });
                self.step = Step::Confirm;
            }
            Step::Confirm if proceeds && self.latest.as_ref()?.at == self.revision => {
                self.delete_listed(Step::Delete);
            }
            Step::Delete => {}
            Step::Begin
            | Step::Discard
            | Step::Search
            | Step::Fence
            | Step::Collect
            | Step::Confirm => return None,
        }
        Some(())
    }

    fn store(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let draft = self.draft.as_ref()?;
        let id = snapshot_id(cx.settings.kind, cx.random.bits());
        let chunks = draft.state.chunks(cx.settings.limits.chunk).enumerate();
        self.queue.extend(chunks.map(|(index, chunk)| Request::Put {
            key: cx.keys.chunk(&id, index),
            value: keys::binary(chunk),
            expect: Expect::Anything,
        }));
        self.step = Step::Store(Snapshot {
            at: 0,
            revision: draft.revision,
            count: draft.count,
            id,
            parts: self.queue.len() as u64,
            bytes: draft.state.len() as u64,
            digest: draft.digest,
        });
        Some(())
    }

    /// Lists the chunks first, because deleting them frees the most room.
    fn list(&mut self, keys: &Keys, step: Step) {
        self.listed.clear();
        let prefixes = [keys.chunks.clone(), keys.batches.clone()];
        (self.queue).extend(prefixes.map(|prefix| Request::Keys { prefix }));
        self.step = step;
    }

    /// Whether the listing has the last batch of a new snapshot, and all of its chunks.
    fn is_complete(&self, cx: &Context<'_>, new: &Snapshot) -> bool {
        let own = cx.keys.chunks_of(&new.id);
        let chunks = self.listed.iter().filter(|(key, _)| key.starts_with(&own));
        let has_batch = (self.listed.iter())
            .any(|(key, revision)| *revision == new.revision && key.starts_with(&cx.keys.batches));
        has_batch && chunks.count() as u64 == new.parts
    }

    fn swap(&mut self, cx: &Context<'_>, snapshot: &Snapshot) {
        let expected = self.latest.as_ref().map_or(self.fenced_at, |it| it.at);
        self.queue.push_back(Request::Put {
            key: cx.keys.snapshot.clone(),
            value: snapshot.encode(),
            expect: Expect::Revision(expected),
        });
    }

    /// Narrows the listing to the keys that the latest snapshot supersedes.
    fn keep_leftovers(&mut self, keys: &Keys) -> Option<()> {
        let latest = self.latest.as_ref()?;
        (self.listed).retain(|(key, at)| fate(keys, latest, key, *at) == Fate::Delete);
        Some(())
    }

    /// A restore writes keys of the same names again, so each deletion expects its revision.
    fn delete_listed(&mut self, step: Step) {
        let listed = take(&mut self.listed).into_iter();
        self.queue.extend(listed.map(|(key, at)| Request::Delete {
            key,
            expect: Expect::Revision(at),
        }));
        self.step = step;
    }
}
