//! Makes a type behind `flatten`, `tag` or `untagged` read what it reads as a plain field.
//!
//! Behind these attributes, serde copies the input into a buffer and builds Rust values from there.
//! The buffer has no atoms, tuples or pids, and converts by its own rules: a struct reads any
//! sequence by position, and a float any number. All that serde reports is what a type expected
//! when the input is wrong, because it builds its errors through [`Error`].
//!
//! An ambiguous term therefore enters the buffer as a *marker*. The errors name its *readers*, the
//! Rust types that tried to read it. The next pass buffers the term in the *form* that its readers
//! need, with markers for its parts. Markers are resolved one at a time in input order, so that
//! every variant of an untagged enum gets as far as it can. If readers need different forms,
//! further passes check that none has taken a form that was meant for another.
//!
//! A pass covers only the innermost field or element that holds the buffer. Unambiguous input, such
//! as strings and small numbers, is read once.

mod content;
mod fill;
mod form;
mod learn;
mod node;
mod reader;
pub(super) mod trace;
mod verify;

use std::collections::HashMap;

use serde::de::{Deserialize, Visitor};

use super::input::{Checkpoint, Position};
use super::{Deserializer, Error};
pub(super) use content::read_term;
use fill::{Outline, Pass, Plan, Probe};
use node::Node;
pub(super) use node::{FIELDS_MAX, is_named_after};
use trace::Event;

/// Maximum number of passes over one value. It bounds the CPU time that a message can cost.
const PASSES_MAX: usize = 4096;

/// Number of passes after which terms in like surroundings, such as the elements of a list, are
/// taken to have the same readers.
const EXACT_PASSES: usize = 32;

/// Number of markers in one pass beyond which the exact passes are skipped. They could resolve only
/// a fraction of them.
const EXACT_MARKERS: usize = 256;

/// A deserializer's state for serde's buffers.
#[derive(Debug, Default)]
pub(super) struct Buffers<'de> {
    /// Whether the caller can repeat a read. If not, each term is buffered in its natural form.
    pub(super) can_repeat: bool,
    /// The key of the next value, if it may name a field.
    pub(super) key: Option<Position<'de>>,
    /// The pass over the innermost field or element, once that has opened a buffer.
    pass: Option<Box<Pass<'de>>>,
    /// The plans of values inside one that is being read again, by address.
    plans: HashMap<usize, Plan>,
    /// Number of enclosing values that are being read again.
    repeats: usize,
}

impl<'de> Buffers<'de> {
    /// Number of values that the current pass has buffered.
    pub(super) fn filled(&self) -> usize {
        self.pass.as_ref().map_or(0, |pass| pass.outline.roots)
    }

    /// Whether the current pass omits the `nil` fields of Elixir structs.
    pub(super) fn omits_nil(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.omits_nil())
    }

    /// Records that a struct with flattened fields has buffered all values of a map.
    pub(super) fn set_unclaimed(&mut self) {
        if let Some(pass) = &mut self.pass {
            pass.outline.is_unclaimed = true;
        }
    }
}

impl<'de> Deserializer<'de> {
    /// Reads a field, an element or the outermost value, in as many passes as its buffers need.
    #[inline]
    pub(super) fn value<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let start = self.input.checkpoint();
        let outer = self.buffers.pass.take();
        let mut value = T::deserialize(&mut *self);
        if self.buffers.pass.is_some() {
            value = self.repeat(start, value);
        }
        self.buffers.pass = outer;
        value
    }

    #[cold]
    fn repeat<T: Deserialize<'de>>(
        &mut self,
        start: Checkpoint<'de>,
        first: Result<T, Error>,
    ) -> Result<T, Error> {
        let mut value = first;
        let is_ok = value.is_ok();
        let outcome = self.settle(start, is_ok, &mut |this, is_kept| {
            let result = T::deserialize(this);
            let is_ok = result.is_ok();
            if is_kept {
                value = result;
            }
            is_ok
        });
        outcome.and(value)
    }

    /// Repeats the pass that has just ended until its result is right. An error overrides it.
    fn settle(
        &mut self,
        start: Checkpoint<'de>,
        is_ok: bool,
        read: Read<'_, 'de>,
    ) -> Result<(), Error> {
        let Some(pass) = self.buffers.pass.take() else {
            return Ok(());
        };
        let address = pass.address;
        let (mut plan, run) = pass.finish(is_ok);
        let outcome = match plan.outcome.clone() {
            Some(outcome) => outcome,
            None => {
                self.buffers.repeats += 1;
                let mut search = Search {
                    deserializer: self,
                    read,
                    start,
                    plan: &mut plan,
                    passes: 0,
                };
                let outcome = search.finish(run);
                self.buffers.repeats -= 1;
                outcome
            }
        };
        if self.buffers.repeats == 0 {
            self.buffers.plans.clear();
        } else {
            plan.outcome = Some(outcome.clone());
            self.buffers.plans.insert(address, plan);
        }
        outcome
    }

    /// Starts a pass over the current field or element, unless one is running.
    pub(super) fn open_buffer(&mut self) {
        if self.buffers.pass.is_none() && self.buffers.can_repeat {
            let address = self.input.position().address();
            let plan = self.buffers.plans.remove(&address).unwrap_or_default();
            self.buffers.pass = Some(Pass::start(address, plan, Probe::None));
        }
    }

    /// Passes the next term to the visitor that fills serde's buffer.
    pub(super) fn buffer<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        self.open_buffer();
        let position = self.input.position();
        self.input.skip()?;
        let key = self.buffers.key.and_then(|key| self.input.name_at(key));
        let node = Node::root(position, key.as_deref(), self.is_key, self.depth);
        let content = match &mut self.buffers.pass {
            Some(pass) => pass.fill(&self.input, node)?,
            None => Pass::fill_naturally(&self.input, node)?,
        };
        content.visit(visitor)
    }
}

/// Reads the value again, keeps the result if asked to, and returns whether it succeeded.
type Read<'r, 'de> = &'r mut dyn FnMut(&mut Deserializer<'de>, bool) -> bool;

/// A finished pass.
struct Run<'de> {
    is_ok: bool,
    /// The errors in order, including those that serde discarded.
    events: Vec<Event>,
    /// The digests of the forms that a [`Term`](crate::Term) read.
    read_as_terms: Vec<u64>,
    outline: Outline<'de>,
}

/// The passes over one value.
struct Search<'s, 'de> {
    deserializer: &'s mut Deserializer<'de>,
    read: Read<'s, 'de>,
    start: Checkpoint<'de>,
    plan: &'s mut Plan,
    passes: usize,
}

impl<'de> Search<'_, 'de> {
    fn finish(&mut self, mut run: Run<'de>) -> Result<(), Error> {
        loop {
            while self.learn(&run)? {
                run = self.run(Probe::None)?;
            }
            // No type has objected to the remaining markers.
            self.plan.is_complete = true;
            if !run.outline.markers.is_empty() {
                run = self.run(Probe::None)?;
            }
            if !self.try_other_forms(&run) {
                break;
            }
            self.plan.is_complete = false;
            run = self.run(Probe::None)?;
        }
        self.verify(&run)?;
        if self.passes > 0 {
            // The last pass may have been a probe that stopped early.
            self.deserializer.input.rewind(self.start);
            self.deserializer.input.skip()?;
        }
        Ok(())
    }

    /// Runs another pass. The result of a probe is discarded.
    fn run(&mut self, probe: Probe<'de>) -> Result<Run<'de>, Error> {
        self.passes += 1;
        if self.passes > PASSES_MAX {
            return Err(refusal("a term with so many different parts"));
        }
        let is_kept = matches!(probe, Probe::None);
        let this = &mut *self.deserializer;
        this.input.rewind(self.start);
        this.buffers.pass = Some(Pass::start(0, std::mem::take(self.plan), probe));
        let is_ok = (self.read)(this, is_kept);
        let pass = this.buffers.pass.take();
        let (plan, run) = pass.ok_or_else(|| refusal("the term"))?.finish(is_ok);
        *self.plan = plan;
        if run.outline.markers.len() > EXACT_MARKERS {
            self.passes = self.passes.max(EXACT_PASSES + 1);
        }
        Ok(run)
    }

    /// Returns the errors of a pass in which `content` replaces a term.
    fn probe(
        &mut self,
        node: Node<'de>,
        content: content::Content<'de>,
    ) -> Result<Vec<Event>, Error> {
        Ok(self.run(Probe::Replace(node.id(), content))?.events)
    }
}

/// The error for input that serde's buffer cannot pass on faithfully.
fn refusal(what: impl std::fmt::Display) -> Error {
    Error::shape(format!(
        "cannot read {what} behind serde's flatten, tag or untagged; give the field or variant \
         that holds it #[serde(with = \"tiebeam_node::wire::value::unbuffered\")]"
    ))
}
