//! The states that children hand over to the next owner of their partition.
//!
//! They are kept as `Tiebeam.DynamicSupervisor.Store` keeps them: each key has a list of `{Id, Arguments}`, and here there is one
//! argument.

use std::collections::HashMap;
use std::time::Duration;

use tiebeam_wire::value::to_vec;
use tiebeam_wire::{Pid, Term};
use tokio::time::{sleep, timeout_at};
use tracing::warn;

use super::child::Child;
use super::partition::{Partition, RETRY_DELAY};
use super::prefix;
use crate::cluster::leadership::{Consistency, LeadershipError, Token};
use crate::node::process::Signal;
use crate::term::name::Name;
use crate::util::time::deadline_in;

/// The least time for a handoff, however short the ring's handover is.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The most bytes of a state, and of the states in one key. The largest value of a key has some more.
const MAX_BYTES: usize = 100 * 1024;

/// The arguments with which children start next, instead of those of their descriptions.
pub(super) type HandoffStates = HashMap<Name, Term>;

/// The value of a key: ids with the arguments for their next start.
type States = Vec<(Term, Vec<Term>)>;

/// Returns how long the children of a partition may take to tell their states, and how long the group may take to keep them. The other
/// half of the ring's `handover` is for the end of the children.
pub(super) fn time(handover: Duration) -> Duration {
    MIN_TIMEOUT.max(handover / 4)
}

impl Partition {
    /// Keeps the states of these children for the next owner. The children handle no more messages.
    pub(super) async fn hand_off(&self, children: Vec<(Name, Child, Pid)>) {
        // These did not start on this node.
        let mut handed = std::mem::take(&mut *self.handed());
        for (id, child, state) in self.collect_states(children).await {
            // Making a specification starts nothing.
            match self.spec(&child, Some(&state)) {
                Ok(_) => drop(handed.insert(id, state)),
                Err(why) => {
                    warn!(supervisor = %self.settings.name, child = %id, "starts without its state, which its factory does not take: {why}");
                }
            }
        }
        if let Err(why) = self.store_states(handed).await {
            warn!(supervisor = %self.settings.name, "children start without their states: {why}");
        }
    }

    /// Suspends the children, and returns the states of those that answer in time.
    async fn collect_states(&self, children: Vec<(Name, Child, Pid)>) -> Vec<(Name, Child, Term)> {
        let node = self.node();
        let Ok(mut asker) = node.spawn_anonymous() else {
            return Vec::new();
        };
        let deadline = deadline_in(self.settings.handoff_timeout);
        let mut asked = HashMap::new();
        for (id, child, pid) in children {
            let tag = Term::from(node.make_reference());
            // These are the messages of `sys:suspend/1` and `sys:get_state/1`.
            for (tag, request) in [
                (Term::atom("suspended"), "suspend"),
                (tag.clone(), "get_state"),
            ] {
                let from = Term::tuple([Term::from(asker.pid()), tag]);
                let request = Term::tuple([Term::atom("system"), from, Term::atom(request)]);
                // A child that has ended does not answer.
                let _ = node.send(&pid, request);
            }
            asked.insert(tag, (id, child));
        }
        let mut states = Vec::with_capacity(asked.len());
        while !asked.is_empty()
            && let Ok(Some(signal)) = timeout_at(deadline, asker.recv()).await
        {
            if let Signal::Message(Term::Tuple(answer)) = signal
                && let [tag, state] = answer.as_slice()
                && let Some((id, child)) = asked.remove(tag)
            {
                states.push((id, child, state.clone()));
            }
        }
        for (id, _) in asked.values() {
            warn!(supervisor = %self.settings.name, child = %id, "starts without its state, which it did not tell in time");
        }
        states
    }

    fn handoff_prefix(&self) -> Vec<u8> {
        prefix("handoff", &self.settings.name, Some(self.slot))
    }

    /// Writes the states down for the next owner.
    async fn store_states(&self, handed: HandoffStates) -> Result<(), LeadershipError> {
        let kv = self.kv.timeout(self.settings.handoff_timeout);
        let mut chunks: Vec<(usize, States)> = Vec::new();
        for (id, state) in handed {
            let bytes = to_vec(&state).map_or(usize::MAX, |bytes| bytes.len());
            match chunks.last_mut() {
                _ if bytes > MAX_BYTES => {
                    warn!(supervisor = %self.settings.name, child = %id, "starts without its state, which has more than {MAX_BYTES} bytes");
                }
                Some((size, chunk)) if *size + bytes <= MAX_BYTES => {
                    *size += bytes;
                    chunk.push((id.to_term(), vec![state]));
                }
                _ => chunks.push((bytes, vec![(id.to_term(), vec![state])])),
            }
        }
        for (number, (_, chunk)) in chunks.iter().enumerate() {
            let key = [self.handoff_prefix(), number.to_string().into_bytes()].concat();
            kv.put(key, chunk).await?;
        }
        Ok(())
    }

    /// Takes what the last owner handed over, and removes it, so that no later owner starts a child with an old state. The token
    /// of the partition is the revision of its claim, and everything was handed over before that. Without a majority this lasts
    /// until the partition is lost.
    pub(super) async fn take_over(&self, token: Token) {
        let kv = self.kv.consistency(Consistency::AtLeast(token.0));
        loop {
            if let Ok(rows) = kv.list(self.handoff_prefix()).await {
                let mut left = false;
                for row in rows {
                    let states: States = row.value().unwrap_or_default();
                    for (id, arguments) in states {
                        if let (Ok(id), [state]) = (Name::from_term(&id), &arguments[..]) {
                            self.handed().insert(id, state.clone());
                        }
                    }
                    left |= kv.delete(&row.key).await.is_err();
                }
                if !left {
                    return;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
