//! Builds what one pass puts into serde's buffer.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::content::{Content, MARKER_MAX, Marker, PROBE, RADIX};
use super::form::Form;
use super::node::{FIELDS_MAX, Id, Node, Role, Table, View, digest};
use super::plan::{Plan, Stage};
use super::reader::{Kind, Reader, Readers};
use super::trace::{self, Found, Guard, Trace};
use super::{budget, refusal};
use crate::Term;
use crate::decode::Head;
use crate::value::containers::STRUCT;
use crate::value::input::Position;
use crate::value::single_pass::Notes;
use crate::value::{Error, number};

/// How a pass departs from the plan, in order to learn from the errors.
#[derive(Debug)]
pub(super) enum Probe<'de> {
    None,
    /// Follows the plan, but discards the result.
    Trial,
    /// Uses character markers.
    Chars,
    Replace(Id, Content<'de>),
    /// Omits this content of a variant.
    Bare(Id),
    /// Appends a marker to the elements or the keys of this term.
    Extend(Id),
    /// Replaces the list elements that follow this term with markers.
    StopAfter(Id),
    /// Buffers the absent values whose readers are unknown as `()`, except for this one.
    Units(Option<Id>),
    /// Omits the `nil` fields of Elixir structs.
    OmitNil,
    /// Seals every value.
    SealAll,
}

/// What a pass has buffered, and what became of it.
#[derive(Debug, Default)]
pub(super) struct Run<'de> {
    pub(super) is_ok: bool,
    pub(super) trace: Trace,
    pub(super) notes: Notes<'de>,
    /// The terms behind markers, with their numbers.
    pub(super) markers: Vec<(usize, Node<'de>)>,
    /// The absent values whose readers are unknown.
    pub(super) absent: Vec<Node<'de>>,
    /// The terms that no reader accepts.
    pub(super) rejected: Vec<(Node<'de>, Readers)>,
    /// The maps that no reader accepts, but that are buffered as they are. Only errors use them.
    pub(super) misfit_maps: Vec<(Node<'de>, Readers)>,
    pub(super) contested: Vec<Contest<'de>>,
    /// The addresses of the Elixir structs whose `__struct__` a type has read.
    pub(super) modules: Table<usize, ()>,
    /// The first term that the buffer cannot pass on.
    pub(super) refusal: Option<Error>,
    /// Number of buffered values.
    pub(super) roots: usize,
    /// Whether only flattened fields could read a map.
    pub(super) is_unclaimed: bool,
    /// Whether the plan's window has cut a container short.
    pub(super) is_partial: bool,
    /// Whether a type has met a container beyond the depth limit.
    pub(super) is_too_deep: bool,
    terms: usize,
    last_number: usize,
    has_stopped: bool,
    /// The digests of the types around the current term, and their sites.
    types: Vec<(u64, u64)>,
    /// Whether no reader accepts an element of the current sequence.
    has_misfit: bool,
}

/// A term with several readers.
#[derive(Debug)]
pub(super) struct Contest<'de> {
    pub(super) node: Node<'de>,
    pub(super) readers: Readers,
    /// Which of them got the form that it needs.
    pub(super) chosen: usize,
    pub(super) form: Form<'de>,
    /// The digest of its content, if a `Term` is among the readers.
    pub(super) content: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Pass<'de> {
    /// The address of the first buffered term, which identifies the plan.
    pub(super) address: usize,
    /// What had been spent of the budget at the start.
    pub(super) spent: usize,
    pub(super) run: Run<'de>,
    pub(super) plan: Plan<'de>,
    pub(super) probe: Probe<'de>,
    pub(super) guard: Guard,
}

type Filled<'de> = Result<Content<'de>, Error>;

impl<'de> Pass<'de> {
    pub(super) fn start(address: usize, plan: Plan<'de>, probe: Probe<'de>) -> Box<Self> {
        Box::new(Self {
            address,
            spent: budget::spent(),
            run: Run::default(),
            guard: Guard::start(plan.stage == Stage::Single, !matches!(probe, Probe::None)),
            plan,
            probe,
        })
    }

    pub(super) fn content(&mut self, mut view: View<'_, 'de>) -> Filled<'de> {
        budget::spend(1)?;
        self.run.terms += 1;
        let node = view.node;
        match &self.probe {
            Probe::Replace(id, content) if *id == node.id() => return Ok(content.clone()),
            Probe::SealAll => return Ok(Content::sealed(PROBE)),
            _ => view.recall(&mut self.plan.parts),
        }
        let is_clear = self.is_clear(&view);
        let mut content = match (!is_clear).then(|| self.plan.readers_of(&view)).flatten() {
            Some(readers) => {
                view.readers = readers;
                self.planned(&view)?
            }
            None if view.is_absent() && node.role != Role::Key => {
                self.run.absent.push(node);
                let none = self.build(&view, Form::Leaf(Content::None))?;
                match self.probe {
                    Probe::Units(except) if except != Some(node.id()) => Content::Unit,
                    _ => none,
                }
            }
            None if is_clear || self.plan.is_complete => {
                self.build(&view, view.natural().unwrap_or(Form::Sealed))?
            }
            None => {
                self.run.last_number += 1;
                self.run.markers.push((self.run.last_number, node));
                let is_char = matches!(self.probe, Probe::Chars);
                let marker = if is_char { Marker::Char } else { Marker::Bytes };
                Content::Marker(marker, self.run.last_number.min(MARKER_MAX))
            }
        };
        match (&self.probe, &mut content) {
            (Probe::Extend(id), Content::Seq(elements)) if *id == node.id() => {
                elements.push(Content::Marker(Marker::Char, PROBE));
            }
            (Probe::Extend(id), Content::Map(pairs)) if *id == node.id() => {
                pairs.push((Content::Marker(Marker::Char, PROBE), Content::None));
            }
            (Probe::StopAfter(id), _) if *id == node.id() => self.run.has_stopped = true,
            _ => {}
        }
        Ok(content)
    }

    /// Whether every reader gets the right result from the natural form, or reports an error that
    /// shows otherwise.
    fn is_clear(&self, view: &View<'_, 'de>) -> bool {
        let is_marked = |found| self.plan.marked.contains(&found);
        match &view.head {
            _ if view.node.role == Role::Fields => false,
            Head::Atom(name) if view.node.role == Role::Key => {
                !view.is_absent() && name != "true" && name != "false"
            }
            // The content of a variant may have to become a record.
            _ if view.node.role == Role::Payload && is_marked(Found::Other) => false,
            Head::Atom(name) => (name == "true" || name == "false") && !is_marked(Found::Boolean),
            // Its readers show whether the list around it has the right form.
            Head::Binary(_) if view.node.is_contested && view.node.role == Role::Element => false,
            Head::Binary(_) => !is_marked(Found::Binary),
            head @ (Head::Integer(_) | Head::Float(_)) => {
                !view.node.is_contested && !is_marked(Found::Integer) && number::is_f32(head)
            }
            _ => false,
        }
    }

    /// Buffers a term whose readers are known.
    fn planned(&mut self, view: &View<'_, 'de>) -> Filled<'de> {
        let (readers, has_term) = (&view.readers, view.has_term());
        let Some((chosen, form)) = self.plan.choose(view) else {
            let is_misfit = !readers.is_empty() && !view.is_whole_for(readers);
            self.run.has_misfit |= is_misfit;
            self.run.is_too_deep |= is_misfit && view.is_too_deep();
            // Types that accept every marker are not among the readers, but need the term.
            let is_empty = matches!(view.head, Head::Map(0) | Head::Tuple(0) | Head::Nil);
            let may_pass = !has_term && !is_empty && view.node.role != Role::Fields;
            let is_harmless = |form: &_| !readers.iter().any(|it| view.may_misread(it, form));
            let form = view.natural().filter(|form| may_pass && is_harmless(form));
            if form.is_none() {
                self.run.rejected.push((view.node, readers.clone()));
            } else if is_misfit && matches!(view.head, Head::Map(_)) {
                self.run.misfit_maps.push((view.node, readers.clone()));
            }
            return self.build(view, form.unwrap_or(Form::Sealed));
        };
        if matches!(form, Form::Unknown | Form::Collision) {
            let expected = &readers[chosen].expected;
            self.run.refusal.get_or_insert_with(|| match form {
                Form::Collision => refusal("a map whose keys collide"),
                _ => refusal(format_args!("{expected} from a record or an atom")),
            });
            return self.seal(view);
        }
        let (outer, terms) = (std::mem::take(&mut self.run.has_misfit), self.run.terms);
        let (contested, is_too_deep) = (self.run.contested.len(), self.run.is_too_deep);
        let content = self.build(view, form.clone())?;
        // A struct may ignore a value, and another form may have none that misfits.
        let has_misfit = std::mem::replace(&mut self.run.has_misfit, outer) && form != Form::Pairs;
        if has_misfit && self.run.refusal.is_none() && self.plan.has_other_form(view, &form) {
            self.plan.failed.insert((view.node.id(), digest(&form)));
            self.run.contested.truncate(contested);
            self.run.is_too_deep = is_too_deep;
            return self.planned(view);
        }
        self.run.has_misfit |= has_misfit;
        let digest = has_term.then(|| digest(&content));
        if let Some(digest) = digest {
            budget::scan(self.run.terms - terms);
            self.keep_original(view, digest)?;
        }
        if readers.len() > 1 {
            self.run.contested.push(Contest {
                node: view.node,
                readers: readers.clone(),
                chosen,
                form,
                content: digest,
            });
        }
        Ok(content)
    }

    /// Lets a [`Term`] that meets the content with this digest read the original term.
    fn keep_original(&mut self, view: &View<'_, 'de>, digest: u64) -> Result<(), Error> {
        budget::descend(view.node.depth);
        let term = match self.plan.terms.entry(view.node.position.address()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut input = view.input.at(view.node.position);
                // Charged in full, to bound the memory that copies of nested terms take.
                budget::spend(budget::size(input.clone()))?;
                entry.insert(Arc::<Term>::new(input.read_term()?))
            }
        };
        trace::with(|trace| {
            let original = trace.originals.entry(digest).or_insert(Some(term.clone()));
            original.take_if(|original| original != term);
        });
        Ok(())
    }

    fn seal(&mut self, view: &View<'_, 'de>) -> Filled<'de> {
        self.run.last_number += 1;
        if self.run.last_number >= RADIX * RADIX {
            return Err(refusal("so many terms"));
        }
        let marker = Content::Marker(Marker::Bytes, self.run.last_number);
        if view.node.role != Role::Fields && view.has_term() {
            self.keep_original(view, digest(&marker))?;
        }
        Ok(marker.seal())
    }

    fn build(&mut self, view: &View<'_, 'de>, form: Form<'de>) -> Filled<'de> {
        let (mut node, outer) = (view.as_parent(&form), self.run.types.len());
        let is_enum = view.readers.len() > 1 || matches!(form, Form::Variant(_));
        if is_enum && !matches!(form, Form::Leaf(_)) {
            node.site = self.enter(view.readers.iter(), node.site, self.plan.stage.levels());
        }
        let elements = || view.elements().unwrap_or_default();
        let content = match form {
            Form::Leaf(leaf) => {
                if let (Content::None, Head::Atom(name)) = (&leaf, &view.head) {
                    trace::with(|trace| trace.add_absent(name));
                }
                Ok(leaf)
            }
            Form::Elements if node.role == Role::Fields => {
                self.sequence(view, node, &elements()[1..], true)
            }
            Form::Elements => {
                let is_indexed = view.readers.iter().any(|it| it.kind == Kind::Tuple);
                self.sequence(view, node, elements(), is_indexed)
            }
            Form::Items => self.sequence(view, node, &view.set_items().unwrap_or_default(), false),
            Form::Field => self.sequence(view, node, &[node.position], true),
            Form::Variant(name) => {
                let (site, name) = (digest((node.site, &name)), Content::Name(name));
                let mut content = match *elements() {
                    [_, value] => node.child(value, Role::Payload, site),
                    _ => node.child(node.position, Role::Fields, site),
                };
                // A variant counts as one level.
                content.depth -= usize::from(content.role == Role::Fields);
                Ok(match self.probe {
                    Probe::Bare(id) if id == content.id() => name,
                    _ => Content::Map(vec![(name, self.content(view.at(content))?)]),
                })
            }
            Form::Pairs => self.pairs(view, node),
            Form::Sealed | Form::Unknown | Form::Collision => self.seal(view),
        };
        self.run.types.truncate(outer);
        content
    }

    /// Returns the site for the parts of a term. Once the same readers are nested this many levels
    /// deep, their type counts as recursive, and all further levels share a site.
    fn enter<'r>(&mut self, by: impl Iterator<Item = &'r Reader>, site: u64, levels: usize) -> u64 {
        // A reader is repeated for each enclosing variant that reaches it.
        let types = digest((levels, BTreeSet::from_iter(by.map(|it| it.digest))));
        let mut outer = self.run.types.iter().filter(|outer| outer.0 == types);
        outer.nth(levels - 1).map(|it| it.1).unwrap_or_else(|| {
            self.run.types.push((types, site));
            site
        })
    }

    fn window<'p, T>(&mut self, parts: &'p [T]) -> &'p [T] {
        let len = self.plan.window(parts.len());
        self.run.is_partial |= len < parts.len();
        &parts[..len]
    }

    fn sequence(
        &mut self,
        view: &View<'_, 'de>,
        node: Node<'de>,
        elements: &[Position<'de>],
        is_indexed: bool,
    ) -> Filled<'de> {
        let is_indexed = is_indexed && elements.len() <= FIELDS_MAX;
        let elements = self.window(elements);
        let mut contents = Vec::with_capacity(elements.len());
        for (index, element) in elements.iter().enumerate() {
            let site = digest((node.site, is_indexed.then_some(index)));
            contents.push(match self.run.has_stopped && !is_indexed {
                true => Content::Marker(Marker::Char, PROBE),
                false => self.content(view.at(node.child(*element, Role::Element, site)))?,
            });
        }
        Ok(Content::Seq(contents))
    }

    fn pairs(&mut self, view: &View<'_, 'de>, node: Node<'de>) -> Filled<'de> {
        let mut pairs = view.pairs().unwrap_or_default();
        let is_named = |reader: &&Reader| matches!(reader.kind, Kind::Struct | Kind::Tagged);
        let named = || view.readers.iter().filter(is_named);
        let has_fields = named().next().is_some() && pairs.len() <= FIELDS_MAX;
        let (mut site, mut variant) = (node.site, 0);
        if has_fields {
            site = self.enter(named(), site, 1);
            let tags = named().filter_map(|reader| view.name_under(reader.tag?));
            variant = tags.fold(digest(view.module()), |variant, tag| digest((variant, tag)));
        } else if named().next().is_none() {
            pairs = self.window(pairs);
        }
        let omits_nil = matches!(self.probe, Probe::OmitNil) && view.module().is_some();
        let mut contents = Vec::with_capacity(pairs.len());
        for &(key, value) in pairs {
            let field = has_fields.then(|| view.input.name_at(key)).flatten();
            let field = field.filter(|name| self.plan.is_field(site, variant, name));
            let is_tag = named().any(|reader| reader.tag == field.as_deref());
            let value_site = digest((site, &field, (!is_tag).then_some(variant)));
            let value = view.at(node.child(value, Role::Value, value_site));
            if omits_nil && matches!(&value.head, Head::Atom(it) if it == "nil") {
                continue;
            }
            if field.as_deref() == Some(STRUCT) && self.plan.readers_of(&value).is_some() {
                self.run.modules.insert(node.position.address(), ());
            }
            let key = self.content(view.at(node.child(key, Role::Key, site)))?;
            contents.push((key, self.content(value)?));
        }
        Ok(Content::Map(contents))
    }
}
