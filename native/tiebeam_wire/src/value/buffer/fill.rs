//! Builds what one pass puts into serde's buffer.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::content::{Content, MARKER_MAX, Marker, PROBE};
use super::form::Form;
use super::node::{FIELDS_MAX, Id, Node, Role, View, digest};
use super::reader::{Kind, Reader};
use super::trace::{Found, Guard, Trace};
use super::{Run, refusal};
use crate::Term;
use crate::decode::Head;
use crate::value::containers::STRUCT;
use crate::value::input::{Input, Position};
use crate::value::{Error, number};

pub(super) type Readers = Arc<[Reader]>;

/// What earlier passes over a value have revealed.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) readers: HashMap<Id, Readers>,
    /// The readers of other terms with the same class or shape.
    pub(super) shared: HashMap<u64, Readers>,
    /// The kinds of otherwise unambiguous terms that some reader needs in another form.
    pub(super) marked: BTreeSet<Found>,
    /// The digests of the forms in which all readers of a term have failed.
    pub(super) failed: HashSet<(Id, u64)>,
    /// Whether all readers are known, so that the other terms need no markers.
    pub(super) is_complete: bool,
    /// The outcome of the search, once it has ended.
    pub(super) outcome: Option<Result<(), Error>>,
    terms: HashMap<usize, Arc<Term>>,
}

impl Plan {
    fn readers_of(&self, view: &View<'_, '_>) -> Option<Readers> {
        let shared = || match self.shared.is_empty() {
            true => None,
            false => self
                .shared
                .get(&view.class())
                .or_else(|| self.shared.get(&view.shape())),
        };
        self.readers.get(&view.node.id()).or_else(shared).cloned()
    }

    /// The best form that has not failed, and the first reader that needs it.
    pub(super) fn choose<'r, 'de>(
        &self,
        view: &View<'_, 'de>,
        readers: &'r [Reader],
    ) -> Option<(&'r Reader, Form<'de>)> {
        let has_failed = |form: &Form<'de>| {
            !self.failed.is_empty() && self.failed.contains(&(view.node.id(), digest(form)))
        };
        readers
            .iter()
            .filter_map(|reader| Some((reader, view.form_for(reader)?)))
            .filter(|(_, (_, form))| !has_failed(form))
            .min_by_key(|(_, (fit, _))| *fit)
            .map(|(reader, (_, form))| (reader, form))
    }
}

/// How a pass departs from the plan, in order to learn from the errors.
#[derive(Debug)]
pub(super) enum Probe<'de> {
    None,
    /// Uses character markers.
    Chars,
    Replace(Id, Content<'de>),
    /// Appends a marker to the elements of this term.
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

/// What a pass has buffered.
#[derive(Debug, Default)]
pub(super) struct Outline<'de> {
    /// The terms behind markers, with their numbers.
    pub(super) markers: Vec<(usize, Node<'de>)>,
    /// The absent values whose readers are unknown.
    pub(super) absent: Vec<Node<'de>>,
    /// The terms that no reader accepts.
    pub(super) rejected: Vec<(Node<'de>, Readers)>,
    /// The terms with several readers, and the digest of their content if a `Term` is among them.
    pub(super) contested: Vec<(Node<'de>, Readers, Option<u64>)>,
    /// The addresses of the `__struct__` values that a type has read.
    pub(super) modules: HashSet<usize>,
    /// The first term that the buffer cannot pass on.
    pub(super) refusal: Option<Error>,
    /// Number of buffered values.
    pub(super) roots: usize,
    /// Whether only flattened fields could read a map.
    pub(super) is_unclaimed: bool,
    last_number: usize,
    has_stopped: bool,
}

#[derive(Debug)]
pub(super) struct Pass<'de> {
    /// The address of the first buffered term, which identifies the plan.
    pub(super) address: usize,
    pub(super) outline: Outline<'de>,
    plan: Plan,
    probe: Probe<'de>,
    guard: Guard,
}

impl<'de> Pass<'de> {
    pub(super) fn start(address: usize, plan: Plan, probe: Probe<'de>) -> Box<Self> {
        Box::new(Self {
            address,
            outline: Outline::default(),
            plan,
            probe,
            guard: Guard::start(),
        })
    }

    pub(super) fn omits_nil(&self) -> bool {
        matches!(self.probe, Probe::OmitNil)
    }

    pub(super) fn finish(self, is_ok: bool) -> (Plan, Run<'de>) {
        let trace = self.guard.finish();
        let run = Run {
            is_ok,
            events: trace.events,
            read_as_terms: trace.read_as_terms,
            outline: self.outline,
        };
        (self.plan, run)
    }

    pub(super) fn fill(
        &mut self,
        input: &Input<'de>,
        node: Node<'de>,
    ) -> Result<Content<'de>, Error> {
        self.outline.roots += 1;
        if matches!(self.probe, Probe::SealAll) {
            return Ok(Content::sealed(PROBE));
        }
        let mut suspended = Guard::suspend();
        let mut fill = Fill {
            input,
            plan: &mut self.plan,
            probe: &self.probe,
            outline: &mut self.outline,
            trace: suspended.outer(),
        };
        fill.content(node)
    }

    /// Buffers a term for a caller that reads only once.
    pub(super) fn fill_naturally(
        input: &Input<'de>,
        node: Node<'de>,
    ) -> Result<Content<'de>, Error> {
        let mut fill = Fill {
            input,
            plan: &mut Plan {
                is_complete: true,
                ..Plan::default()
            },
            probe: &Probe::Units(None),
            outline: &mut Outline::default(),
            trace: None,
        };
        fill.content(node)
    }
}

struct Fill<'a, 'de> {
    input: &'a Input<'de>,
    plan: &'a mut Plan,
    probe: &'a Probe<'de>,
    outline: &'a mut Outline<'de>,
    trace: Option<&'a mut Trace>,
}

impl<'de> Fill<'_, 'de> {
    fn content(&mut self, node: Node<'de>) -> Result<Content<'de>, Error> {
        if let Probe::Replace(id, content) = self.probe
            && *id == node.id()
        {
            return Ok(content.clone());
        }
        let view = View::new(self.input, node);
        let is_clear = self.is_clear(&view);
        let mut content = match (!is_clear).then(|| self.plan.readers_of(&view)).flatten() {
            Some(readers) => self.planned(&view, readers)?,
            None if view.is_absent() && node.role != Role::Key => {
                self.outline.absent.push(node);
                let none = self.build(&view, Form::Leaf(Content::None), &[])?;
                match self.probe {
                    Probe::Units(except) if *except != Some(node.id()) => Content::Unit,
                    _ => none,
                }
            }
            None if is_clear || self.plan.is_complete => match view.natural() {
                Some(form) => self.build(&view, form, &[])?,
                None => self.seal(&view, &[])?,
            },
            None => {
                let number = self.next_number();
                self.outline.markers.push((number, node));
                match self.probe {
                    Probe::Chars => Content::Marker(Marker::Char, number),
                    _ => Content::Marker(Marker::Bytes, number),
                }
            }
        };
        match (self.probe, &mut content) {
            (Probe::Extend(id), Content::Seq(elements)) if *id == node.id() => {
                elements.push(Content::Marker(Marker::Char, PROBE));
            }
            (Probe::StopAfter(id), _) if *id == node.id() => self.outline.has_stopped = true,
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
            Head::Binary(_) => !is_marked(Found::Binary),
            head @ (Head::Integer(_) | Head::Float(_)) => {
                !is_marked(Found::Integer) && number::is_f32(head)
            }
            _ => false,
        }
    }

    fn planned(&mut self, view: &View<'_, 'de>, readers: Readers) -> Result<Content<'de>, Error> {
        let has_term = readers.iter().any(|reader| reader.kind == Kind::Term);
        let (reader, form) = match self.plan.choose(view, &readers) {
            Some(choice) => choice,
            None => {
                // Types that accept every marker are not among the readers, but need the term.
                let is_harmless = |form: &Form<'de>| {
                    let is_empty = matches!(view.head, Head::Map(0) | Head::Tuple(0) | Head::Nil);
                    let misreads = |reader| view.may_misread(reader, form);
                    !has_term && !is_empty && !readers.iter().any(misreads)
                };
                let form = view.natural().filter(|_| view.node.role != Role::Fields);
                return match form.filter(is_harmless) {
                    Some(form) => self.build(view, form, &readers),
                    None => {
                        self.outline.rejected.push((view.node, readers.clone()));
                        self.seal(view, &readers)
                    }
                };
            }
        };
        if form == Form::Unknown {
            let what = match reader.kind {
                Kind::Map | Kind::Json => "a map whose keys collide as strings".to_owned(),
                _ => format!("{} from a record or an atom", reader.expected),
            };
            self.outline.refusal.get_or_insert_with(|| refusal(what));
            return self.seal(view, &readers);
        }
        let content = self.build(view, form, &readers)?;
        let digest = has_term.then(|| content.digest());
        if let Some(digest) = digest {
            let term = self.term(view)?;
            if let Some(trace) = &mut self.trace {
                let original = trace.originals.entry(digest).or_insert(Some(term.clone()));
                original.take_if(|original| *original != term);
            }
        }
        if readers.len() > 1 {
            self.outline
                .contested
                .push((view.node, readers.clone(), digest));
        }
        Ok(content)
    }

    fn next_number(&mut self) -> usize {
        self.outline.last_number += 1;
        self.outline.last_number
    }

    fn term(&mut self, view: &View<'_, 'de>) -> Result<Arc<Term>, Error> {
        let address = view.node.position.address();
        if let Some(term) = self.plan.terms.get(&address) {
            return Ok(term.clone());
        }
        let term = Arc::new(view.term()?);
        self.plan.terms.insert(address, term.clone());
        Ok(term)
    }

    fn seal(&mut self, view: &View<'_, 'de>, readers: &[Reader]) -> Result<Content<'de>, Error> {
        let number = self.next_number();
        if number >= MARKER_MAX {
            return Err(refusal("so many terms"));
        }
        if view.node.role != Role::Fields && readers.iter().any(|reader| reader.kind == Kind::Term)
        {
            let term = self.term(view)?;
            if let Some(trace) = &mut self.trace {
                trace.sealed.insert(number, term);
            }
        }
        Ok(Content::sealed(number))
    }

    fn build(
        &mut self,
        view: &View<'_, 'de>,
        form: Form<'de>,
        readers: &[Reader],
    ) -> Result<Content<'de>, Error> {
        let node = view.node;
        let elements = || view.elements().unwrap_or_default();
        match form {
            Form::Leaf(leaf) => {
                if let (Content::None, Head::Atom(name), Some(trace)) =
                    (&leaf, &view.head, &mut self.trace)
                {
                    let atoms = ["nil", "undefined", "null"];
                    trace
                        .absent
                        .extend(atoms.iter().find(|atom| **atom == name));
                }
                Ok(leaf)
            }
            Form::Elements => {
                let is_indexed = readers.iter().any(|reader| reader.kind == Kind::Tuple)
                    || node.role == Role::Fields;
                let skipped = usize::from(node.role == Role::Fields);
                self.sequence(node, &elements()[skipped..], is_indexed)
            }
            Form::Items => self.sequence(node, &view.set_items().unwrap_or_default(), false),
            Form::Field => self.sequence(node, &[node.position], true),
            Form::Variant(name) => {
                let site = digest((node.site, &name));
                let content = match elements()[..] {
                    [_, value] => node.child(value, Role::Payload, site),
                    // A variant counts as one level.
                    _ => Node {
                        depth: node.depth,
                        ..node.child(node.position, Role::Fields, site)
                    },
                };
                Ok(Content::Map(vec![(
                    Content::Name(name),
                    self.content(content)?,
                )]))
            }
            Form::Pairs => self.pairs(view, readers),
            Form::Unknown => self.seal(view, readers),
        }
    }

    fn sequence(
        &mut self,
        node: Node<'de>,
        elements: &[Position<'de>],
        is_indexed: bool,
    ) -> Result<Content<'de>, Error> {
        let is_indexed = is_indexed && elements.len() <= FIELDS_MAX;
        let mut contents = Vec::with_capacity(elements.len());
        for (index, element) in elements.iter().enumerate() {
            let site = digest((node.site, is_indexed.then_some(index)));
            contents.push(match self.outline.has_stopped && !is_indexed {
                true => Content::Marker(Marker::Char, PROBE),
                false => self.content(node.child(*element, Role::Value, site))?,
            });
        }
        Ok(Content::Seq(contents))
    }

    fn pairs(&mut self, view: &View<'_, 'de>, readers: &[Reader]) -> Result<Content<'de>, Error> {
        let (node, pairs) = (view.node, view.pairs().unwrap_or_default());
        let name = |position| self.input.name_at(position);
        let is_named = |reader: &&Reader| reader.is_struct() || reader.kind == Kind::Tagged;
        let named: Vec<_> = readers.iter().filter(is_named).collect();
        let has_fields = !named.is_empty() && pairs.len() <= FIELDS_MAX;
        // The fields of a named type have the same readers at every depth of a recursive value.
        let mut site = node.site;
        if has_fields {
            let types: Vec<_> = named.iter().map(|reader| &reader.expected).collect();
            site = digest((types, view.module()));
        }
        if has_fields && named.iter().any(|reader| reader.kind == Kind::Tagged) {
            // Which key holds the tag is unknown, but variants mostly differ in their keys.
            let keys = pairs.iter().map(|(key, _)| digest(name(*key)));
            site = keys.fold(site, u64::wrapping_add);
        }
        let omits_nil = matches!(self.probe, Probe::OmitNil) && view.module().is_some();
        let mut contents = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            if omits_nil && matches!(self.input.head_at(value), Some(Head::Atom(it)) if it == "nil")
            {
                continue;
            }
            let field = self.input.name_at(key).filter(|_| has_fields);
            let value = node.child(value, Role::Value, digest((site, &field)));
            if field.is_some_and(|field| field == STRUCT)
                && self
                    .plan
                    .readers_of(&View::new(self.input, value))
                    .is_some()
            {
                self.outline.modules.insert(node.position.address());
            }
            let key = self.content(node.child(key, Role::Key, site))?;
            contents.push((key, self.content(value)?));
        }
        Ok(Content::Map(contents))
    }
}
