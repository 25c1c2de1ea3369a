//! Reads terms behind `flatten`, `tag` and `untagged`.
//!
//! Behind these attributes, serde copies the input into a buffer and builds Rust values from there.
//! The buffer has no atoms, tuples or pids, and converts by its own rules: a struct reads any
//! sequence by position, and a float any number. All that serde reports is what a type expected
//! when the input is wrong, because it builds its errors through [`Error`].
//!
//! JSON-like data needs only a [single pass](super::single_pass). Other input, and input that fails
//! that pass or its [`review`], needs a search.
//!
//! There, an ambiguous term enters the buffer as a *marker*. The errors name its *readers*, the
//! Rust types that tried to read it. The next pass buffers the term in the *form* that its readers
//! need, with markers for its parts. Markers are resolved one at a time in input order, so that
//! every variant of an untagged enum gets as far as it can. If readers need different forms,
//! further passes check that none has taken a form that was meant for another.
//!
//! A pass covers only the innermost field or element that holds the buffer, and only the start of a
//! long list until its readers are known. A [`budget`] bounds the work.

pub(super) mod budget;
mod content;
mod fill;
mod form;
mod learn;
mod node;
mod plan;
mod reader;
mod rejections;
mod retry;
mod review;
mod shadowing;
pub(super) mod trace;
mod verify;

use serde::de::{Deserialize, Deserializer as _, Visitor};

use super::input::{Checkpoint, Input, Position};
use super::null::Null;
use super::{Deserializer, Error, gleam};
use budget::Budget;
use content::Content;
pub(super) use content::{Whole, marker, read_term};
use fill::{Contest, Pass, Probe, Run};
pub(super) use node::{Digest, FIELDS_MAX, Table, is_named_after};
use node::{Node, Role, View};
use plan::{Plan, Stage};
use review::Verdict;
use trace::Event;

/// Number of passes after which terms in like surroundings, such as the elements of a list, are
/// taken to have the same readers.
const EXACT_PASSES: usize = 32;

/// Number of markers in one pass beyond which the exact passes are skipped. They could resolve only
/// a fraction of them.
const EXACT_MARKERS: usize = 256;

/// What it costs to pass a value to serde, in buffered terms.
const ROOT_COST: usize = 2;

type Step<T = ()> = Result<T, Error>;

/// A deserializer's state for serde's buffers.
#[derive(Debug, Default)]
pub(super) struct Buffers<'de> {
    /// The start of the input, if the caller can repeat a read. If not, each term is buffered in
    /// its natural form.
    message: Option<Position<'de>>,
    /// The key of the next value, if it may name a field.
    pub(super) key: Option<Position<'de>>,
    /// The pass over the innermost field or element, once that has opened a buffer.
    pass: Option<Box<Pass<'de>>>,
    /// The plans of values inside one that may be read again, by address.
    plans: Table<usize, Plan<'de>>,
    /// Number of passes over enclosing values.
    outer_passes: usize,
}

impl<'de> Buffers<'de> {
    /// Number of values that the current pass has buffered.
    pub(super) fn filled(&self) -> usize {
        self.pass.as_ref().map_or(0, |pass| pass.run.roots)
    }

    /// Whether the current pass omits the `nil` fields of Elixir structs.
    pub(super) fn omits_nil(&self) -> bool {
        matches!(&self.pass, Some(pass) if matches!(pass.probe, Probe::OmitNil))
    }

    /// Records that a struct with flattened fields has buffered all values of a map. Unless JSON
    /// lacks that map, a single pass accepts that the fields read none of them.
    pub(super) fn set_unclaimed(&mut self, is_native: bool) {
        if let Some(pass) = &mut self.pass {
            pass.run.is_unclaimed = true;
            pass.run.notes.needs_search |= is_native;
        }
    }
}

impl<'de> Deserializer<'de> {
    /// Declares that the input will be read with [`Self::value`].
    pub(super) fn allow_passes(&mut self) {
        let start = self.input.position();
        self.buffers.message = Some(self.input.detach(start));
    }

    /// Reads a field, an element or the outermost value, in as many passes as its buffers need.
    #[inline]
    pub(super) fn value<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let start = self.input.checkpoint();
        let outer = self.buffers.pass.take();
        let null = std::mem::replace(&mut self.null, Null::Offered);
        self.buffers.key = None;
        self.buffers.outer_passes += usize::from(outer.is_some());
        let had_failed_rows = self.has_failed_rows;
        let mut value = T::deserialize(&mut *self);
        let is_buffered = self.buffers.pass.is_some();
        if is_buffered || self.null == Null::Declined {
            value = self.repeat(start, had_failed_rows, value);
        }
        if let Err(error) = &mut value {
            self.name_struct(error, start, is_buffered);
        }
        self.skip_if_unread(start);
        self.buffers.outer_passes -= usize::from(outer.is_some());
        (self.buffers.pass, self.null) = (outer, null);
        value
    }

    /// Reads a value again. Rows count as failed only in the pass whose result is kept.
    #[cold]
    fn repeat<T: Deserialize<'de>>(
        &mut self,
        start: Checkpoint<'de>,
        had_failed_rows: bool,
        mut value: Step<T>,
    ) -> Step<T> {
        if self.null == Null::Declined {
            (self.buffers.pass, self.null) = (None, Null::Absent);
            self.has_failed_rows = had_failed_rows;
            self.input.rewind(start);
            value = T::deserialize(&mut *self);
        }
        let notes = self.buffers.pass.as_ref().map(|pass| &pass.run.notes);
        let may_have_constructor = notes.is_some_and(|it| it.is_gleam && it.needs_search);
        let outcome = self.settle(start, value.is_ok(), &mut |this, is_kept| {
            let has_failed_rows = std::mem::replace(&mut this.has_failed_rows, had_failed_rows);
            let result = T::deserialize(&mut *this);
            let is_ok = result.is_ok();
            if is_kept {
                value = result;
            } else {
                this.has_failed_rows = has_failed_rows;
            }
            is_ok
        });
        match outcome.and(value) {
            Err(error) if may_have_constructor => Err(error.with_hint(gleam::BUFFERED)),
            value => value,
        }
    }

    /// Repeats the pass that has just ended until its result is right. An error overrides it.
    fn settle(&mut self, start: Checkpoint<'de>, is_ok: bool, read: Read<'_, 'de>) -> Step {
        let Some(mut pass) = self.buffers.pass.take() else {
            return Ok(());
        };
        (pass.run.is_ok, pass.run.trace) = (is_ok, pass.guard.finish());
        let (outcome, needs_plan) = match pass.plan.outcome.take() {
            Some(outcome) => (outcome, true),
            None => {
                let mut search = Search {
                    input: &self.input.clone(),
                    deserializer: self,
                    read,
                    start,
                    plan: &mut pass.plan,
                    passes: 0,
                    first_pass: budget::spent().saturating_sub(pass.spent),
                    budget: None,
                };
                (search.finish(&pass.run), search.passes > 0)
            }
        };
        if self.buffers.outer_passes == 0 {
            self.buffers.plans = Table::default();
        } else if needs_plan {
            // The plan keeps what is needed to read the value again in one pass.
            pass.plan.outcome = Some(outcome.clone());
            (pass.plan.terms, pass.plan.parts) = Default::default();
            self.buffers.plans.insert(pass.address, pass.plan);
        }
        outcome
    }

    /// Starts a pass over the current field or element, unless one is running.
    pub(super) fn open_buffer(&mut self) {
        if self.buffers.pass.is_none() && self.buffers.message.is_some() {
            let address = self.input.position().address();
            let plan = self.buffers.plans.remove(&address).unwrap_or_default();
            self.buffers.pass = Some(Pass::start(address, plan, Probe::None));
        }
    }

    /// Passes the next term to the visitor that fills serde's buffer.
    pub(super) fn buffer<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        self.open_buffer();
        let (key, position) = (self.buffers.key, self.input.position());
        if let Some(pass) = &mut self.buffers.pass {
            let notes = &mut pass.run.notes;
            (pass.run.roots, notes.is_gleam) = (pass.run.roots + 1, self.is_gleam);
            if let Probe::Replace((address, _), _) = pass.probe {
                notes.probe = Some(address);
            }
            if pass.plan.stage == Stage::Single {
                return notes.read(&mut self.input, key, self.is_key, self.depth, visitor);
            }
        }
        self.fill(position)?.deserialize_any(visitor)
    }

    /// Builds the content for the next term. Outside of a pass, that is its natural form.
    fn fill(&mut self, position: Position<'de>) -> Step<Content<'de>> {
        budget::spend(ROOT_COST)?;
        self.input.skip()?;
        let key = self.buffers.key.and_then(|key| self.input.name_at(key));
        let role = if self.is_key { Role::Key } else { Role::Value };
        let mut node = Node::root(position, key.as_deref(), role);
        (node.depth, node.is_gleam) = (self.depth, self.is_gleam);
        let view = View::new(&self.input, node);
        if let Some(pass) = &mut self.buffers.pass {
            return pass.content(view);
        }
        let mut pass = Pass::start(0, Plan::default(), Probe::Units(None));
        pass.plan.is_complete = true;
        pass.content(view)
    }
}

/// Reads the value again, keeps the result if asked to, and returns whether it succeeded.
type Read<'r, 'de> = &'r mut dyn FnMut(&mut Deserializer<'de>, bool) -> bool;

/// The passes over one value.
struct Search<'s, 'de> {
    input: &'s Input<'de>,
    deserializer: &'s mut Deserializer<'de>,
    read: Read<'s, 'de>,
    start: Checkpoint<'de>,
    plan: &'s mut Plan<'de>,
    passes: usize,
    /// The cost of the first pass. The budget is only computed if there is a second.
    first_pass: usize,
    budget: Option<Budget>,
}

impl<'s, 'de> Search<'s, 'de> {
    /// Takes over from the single pass.
    fn finish(&mut self, single: &Run<'de>) -> Step {
        if !single.is_ok && single.trace.rejections.is_too_deep == Some(true) {
            return Err(self.deserializer.too_deep());
        }
        let verdict = self.review(single);
        if verdict != Verdict::Right {
            let mut outcome = self.search(Stage::Exact);
            if matches!(&outcome, Err(error) if error.message() == budget::EXHAUSTED) {
                outcome = self.search(Stage::Coarse);
            }
            if verdict == Verdict::Doubtful && outcome != Ok(true) {
                outcome = self.restart(Stage::Single).map(|run| run.is_ok);
            }
            outcome?;
        }
        if self.passes > 0 {
            // The last pass may have been a probe that stopped early.
            self.deserializer.input.rewind(self.start);
            self.deserializer.input.skip()?;
        }
        Ok(())
    }

    /// Runs the first pass of a stage.
    fn restart(&mut self, stage: Stage) -> Step<Run<'de>> {
        (*self.plan, self.budget) = Default::default();
        self.plan.stage = stage;
        self.passes = EXACT_PASSES * usize::from(stage == Stage::Coarse);
        self.run(Probe::None)
    }

    /// Returns whether the type accepts the forms that its readers need.
    fn search(&mut self, stage: Stage) -> Step<bool> {
        let mut run = self.restart(stage)?;
        loop {
            let has_learned = self.learn(&run)?;
            self.plan.widenings += u32::from(!has_learned && run.is_partial);
            if !has_learned && !run.is_partial {
                // No type has objected to the remaining markers.
                self.plan.is_complete = true;
                if !run.markers.is_empty() {
                    run = self.run(Probe::None)?;
                }
                if !self.try_other_forms(&run)? {
                    return self.verify(&run).map(|()| run.is_ok);
                }
                self.plan.is_complete = false;
            }
            run = self.run(Probe::None)?;
        }
    }

    /// Runs another pass. The result of a probe is discarded.
    fn run(&mut self, probe: Probe<'de>) -> Step<Run<'de>> {
        let is_kept = matches!(probe, Probe::None);
        let this = &mut *self.deserializer;
        this.input.rewind(self.start);
        if let (None, Some(message)) = (&self.budget, this.buffers.message) {
            let (message, value) = (self.input.at(message), self.input.at(this.input.position()));
            let budget = Budget::new(message, value, self.first_pass, self.plan.stage);
            self.budget = Some(budget);
        }
        self.passes += 1;
        this.buffers.pass = Some(Pass::start(0, std::mem::take(self.plan), probe));
        let is_ok = (self.read)(this, is_kept);
        let Some(pass) = this.buffers.pass.take() else {
            return Err(refusal("the term"));
        };
        let mut run = pass.run;
        (run.is_ok, run.trace, *self.plan) = (is_ok, pass.guard.finish(), pass.plan);
        // A `Term` may take the part that is too deep, or all of the value.
        if run.is_too_deep && self.plan.terms.is_empty() {
            return Err(self.deserializer.too_deep());
        }
        let is_within_budget = self.budget.as_ref().map_or(Ok(()), Budget::end_pass);
        // A single pass that was right stays so, however much a vain search has cost.
        if !is_kept || self.plan.stage != Stage::Single {
            is_within_budget?;
        }
        if run.markers.len() > EXACT_MARKERS {
            self.passes = self.passes.max(EXACT_PASSES + 1);
        }
        Ok(run)
    }

    /// Returns the errors of a pass.
    fn events(&mut self, probe: Probe<'de>) -> Step<Vec<Event>> {
        Ok(self.run(probe)?.trace.events)
    }

    /// Returns the errors of a pass in which `content` replaces a term.
    fn probe(&mut self, node: Node<'de>, content: Content<'de>) -> Step<Vec<Event>> {
        self.events(Probe::Replace(node.id(), content))
    }

    fn view(&self, node: Node<'de>) -> View<'s, 'de> {
        View::new(self.input, node)
    }

    fn contested(&self, contest: &Contest<'de>) -> View<'s, 'de> {
        let mut view = self.view(contest.node);
        view.readers = contest.readers.clone();
        view
    }
}

/// The error for input that serde's buffer cannot pass on faithfully.
fn refusal(what: impl std::fmt::Display) -> Error {
    Error::shape(format!(
        "cannot read {what} behind serde's flatten, tag or untagged; give the field or variant \
         that holds it #[serde(with = \"tiebeam_node::wire::value::unbuffered\")]"
    ))
}
