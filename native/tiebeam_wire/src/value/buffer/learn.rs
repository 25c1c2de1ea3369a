//! Finds the readers of the terms in a buffer.

use std::collections::HashSet;

use super::content::{Content, MARKER_MAX, Marker, PROBE};
use super::fill::{Probe, Run};
use super::node::{Node, Role, View, digest};
use super::reader::{Kind, Reader, Readers};
use super::trace::{Event, Found};
use super::{EXACT_PASSES, Search, Step, refusal};
use crate::decode::Head;
use crate::value::null::{NULL, UNDEFINED};
use crate::value::rules;

impl<'de> Search<'_, 'de> {
    /// Extends the plan by what a pass has revealed. Returns false if that is nothing.
    pub(super) fn learn(&mut self, run: &Run<'de>) -> Step<bool> {
        let (marked, events) = (self.plan.marked.len(), &run.trace.events);
        let kinds = events.iter().filter_map(needs_markers);
        self.plan.marked.extend(kinds);
        if self.plan.marked.len() > marked || self.learn_absent(run)? {
            return Ok(true);
        }
        if let Some((node, mut readers)) = first_marker(run)? {
            // Some readers accept a bytes marker, or reject it without saying who they are.
            let is_number = matches!(self.view(node).head, Head::Integer(_) | Head::Float(_));
            if run.is_ok || (events.len() > 1 && !is_number) {
                self.add_readers(node, Marker::Char, &mut readers)?;
            }
            return self.adopt(node, readers).map(|()| true);
        }
        if !run.markers.is_empty()
            && let Some((node, readers)) = first_marker(&self.run(Probe::Chars)?)?
        {
            return self.adopt(node, readers).map(|()| true);
        }
        self.learn_null(run)
    }

    /// Finds a `null` or an `undefined` that the type inside an `Option` reads by name.
    fn learn_null(&mut self, run: &Run<'de>) -> Step<bool> {
        for node in run.absent.iter().copied() {
            let view = self.view(node);
            let class = (self.passes > EXACT_PASSES).then(|| (0, view.class()));
            let atom = match &view.head {
                Head::Atom(name) if name == NULL => NULL,
                Head::Atom(name) if name == UNDEFINED && rules::reads_undefined_by_name() => {
                    UNDEFINED
                }
                _ => continue,
            };
            if !self.plan.nulls.insert(class.unwrap_or(node.id())) {
                continue;
            }
            let mut readers = Vec::new();
            self.add_readers(node, Marker::Char, &mut readers)?;
            self.probe_enums(&view, &mut readers)?;
            let name = Content::Name(atom.into());
            let content = match readers.first().map(|reader| reader.kind) {
                Some(Kind::Term(_)) if atom == NULL => name.seal(),
                Some(Kind::Enum(Some(variants))) if variants.contains(&atom) => name,
                _ => continue,
            };
            // Such as a pid, which is read through a `Term`.
            if self.probe(node, content)? == run.trace.events {
                return self.adopt(node, readers).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Finds an absent value that must be more than `None` to its reader. Absent values get no
    /// markers, because an `Option` would pass those on to the type inside it.
    fn learn_absent(&mut self, run: &Run<'de>) -> Step<bool> {
        // Unlike the others, Gleam's `none` is also text.
        let is_text = |it: &Event| run.notes.is_gleam && matches!(it, Event::Absent(_));
        let is_complaint = |it: &&Event| needs_atom(it) || is_text(it);
        let complaints = |events: &[Event]| events.iter().filter(is_complaint).count();
        if complaints(&run.trace.events) == 0 || run.absent.is_empty() {
            return Ok(false);
        }
        let baseline = self.events(Probe::Units(None))?;
        if baseline == run.trace.events {
            return Ok(false);
        }
        let (mut classes, mut optional) = (HashSet::new(), Vec::new());
        for node in run.absent.iter().copied() {
            if !classes.insert(self.view(node).class()) && self.passes > EXACT_PASSES {
                continue;
            }
            let events = self.events(Probe::Units(Some(node.id())))?;
            if complaints(&events) == complaints(&baseline) {
                optional.push(node);
                continue;
            }
            let mut readers = Vec::new();
            self.add_readers(node, Marker::Bytes, &mut readers)?;
            self.add_readers(node, Marker::Char, &mut readers)?;
            self.adopt(node, readers)?;
            let is_blocked = |it: &Event| matches!(it, Event::Type(Found::Unit, _));
            if baseline.iter().any(is_blocked) {
                // The pass may not have reached the others.
                optional.clear();
            }
            break;
        }
        for node in optional {
            self.adopt(node, Vec::new())?;
        }
        Ok(true)
    }

    fn add_readers(&mut self, node: Node<'de>, marker: Marker, readers: &mut Vec<Reader>) -> Step {
        let events = self.probe(node, Content::Marker(marker, PROBE))?;
        readers.extend(readers_of(&events, PROBE));
        readers.sort_by_key(|reader| reader.index);
        readers.dedup_by_key(|reader| reader.index);
        Ok(())
    }

    /// Adds the readers of a term to the plan, after probing for what their forms depend on.
    fn adopt(&mut self, node: Node<'de>, mut readers: Vec<Reader>) -> Step {
        let view = self.view(node);
        self.probe_containers(&view, &mut readers)?;
        self.probe_enums(&view, &mut readers)?;
        let has_struct = readers.iter().any(|it| it.kind == Kind::Struct);
        if has_struct && view.is_told_by_keys(self.plan.stage) && view.pairs().is_some() {
            self.probe_field_names(&view, &mut readers)?;
        }
        let readers = Readers::from(readers);
        let is_data = matches!(
            view.head,
            Head::Integer(_) | Head::Float(_) | Head::Binary(_)
        );
        if self.passes > EXACT_PASSES || (is_data && node.is_contested && !node.is_forked) {
            let shape = has_struct.then(|| view.shape(self.plan.stage));
            let key = shape.unwrap_or(view.class());
            self.plan.shared.insert(key, readers.clone());
        }
        self.plan.readers.insert(node.id(), readers);
        Ok(())
    }

    /// Offers the readers trivial containers in place of the term, if their form depends on it.
    fn probe_containers(&mut self, view: &View<'_, 'de>, readers: &mut [Reader]) -> Step {
        use Event::{Length, MissingField, Type};
        use Kind::*;
        let has = |kind| readers.iter().any(|it| it.kind == kind);
        let is_tagged = |it: &Reader| it.kind == Tagged || it.expected.starts_with("adjacently");
        let has_other = has(Other) && view.is_container();
        let has_tag = readers.iter().any(is_tagged) && view.pairs().is_some();
        let may_shadow = readers.len() > 1 && view.module().is_some();
        let has_count = has(Struct) && (view.tag().is_some() || may_shadow || view.has_collision());
        let has_bytes = (has(Sequence) || has(Array)) && matches!(view.head, Head::Binary(_));
        let has_unit = has(Unit) && view.node.role == Role::Payload;

        let mut run = |is_needed: bool, probe| is_needed.then(|| self.events(probe)).transpose();
        let with = |content| Probe::Replace(view.node.id(), content);
        let map = run(has_other || has_tag, with(Content::Map(Vec::new())))?;
        let seq = run(has_other || has_count, with(Content::Seq(Vec::new())))?;
        let element = Content::Marker(Marker::Bytes, PROBE);
        let bytes = run(has_bytes, with(Content::Seq(vec![element])))?;
        let bare = run(has_unit, Probe::Bare(view.node.id()))?;
        for reader in readers {
            let [map, seq, bytes, bare] =
                [&map, &seq, &bytes, &bare].map(|it| it.as_ref()?.get(reader.index));
            let is_newtype = matches!(bare, Some(Type(_, it)) if it == "newtype variant");
            match (reader.kind, map, seq) {
                // Such types describe themselves in their own words. A date parses a string.
                (Other, Some(MissingField(_)), _) => reader.kind = Struct,
                (Other, Some(Type(..)), Some(Type(..))) => reader.kind = Text,
                // An enum with `tag` misses that key first.
                (_, Some(MissingField(tag)), _) if is_tagged(reader) => reader.tag = Some(tag),
                // A unit variant accepts `()` as its content. Only the others miss it.
                (Unit, ..) if has_unit && !is_newtype => reader.kind = Nothing,
                _ => {}
            }
            // A derived struct rejects an empty sequence as "struct User with 2 elements".
            if let (Struct, Some(Length(_, expected))) = (reader.kind, seq) {
                reader.count = expected.rsplit(' ').nth(1).and_then(|it| it.parse().ok());
            }
            if let Some(Event::Marker(PROBE, expected)) = bytes {
                reader.is_bytes = expected == "u8" || expected == "a nonzero u8";
            }
        }
        Ok(())
    }

    /// An enum lists its variants when it meets an unknown one.
    fn probe_enums(&mut self, view: &View<'_, 'de>, readers: &mut [Reader]) -> Step {
        let is_enum = |reader: &Reader| matches!(reader.kind, Kind::Enum(_));
        let matters = view.is_special() || matches!(view.head, Head::Tuple(_) | Head::Binary(_));
        if (matters || readers.len() > 1) && readers.iter().any(is_enum) {
            let unknown = (Content::Text("\0"), Content::sealed(PROBE));
            let events = self.probe(view.node, Content::Map(vec![unknown]))?;
            for reader in readers.iter_mut().filter(|reader| is_enum(reader)) {
                if let Some(Event::UnknownVariant(variants)) = events.get(reader.index) {
                    (reader.kind, reader.digest) = (Kind::Enum(Some(variants)), digest(variants));
                }
            }
        }
        Ok(())
    }

    /// Finds the structs that know none of a map's keys: they get past all of its sealed values, to
    /// a marker in place of a last key.
    fn probe_field_names(&mut self, view: &View<'_, 'de>, readers: &mut [Reader]) -> Step {
        let (pairs, module) = (view.pairs().unwrap_or_default(), view.module());
        let names = pairs.iter().filter_map(|(key, _)| view.input.name_at(*key));
        let sealed = names.map(|name| (Content::Name(name), Content::sealed(PROBE)));
        let last = (Content::Marker(Marker::Char, PROBE), Content::None);
        let extended = sealed.clone().chain([last]).collect();
        let (events, mut ends) = (self.probe(view.node, Content::Map(extended))?, None);
        for reader in readers.iter_mut().filter(|it| it.kind == Kind::Struct) {
            match events.get(reader.index) {
                Some(Event::Marker(PROBE, it)) if Kind::of(it) != Kind::Identifier => {}
                Some(Event::UnknownField { .. }) => {
                    (reader.lacks_fields, reader.needs_fields) = (true, true);
                }
                None | Some(Event::Marker(..)) => {
                    if ends.is_none() {
                        ends = Some(self.probe(view.node, Content::Map(sealed.clone().collect()))?);
                    }
                    // A flattened field reads its values only after the last key.
                    let rest = ends.as_ref().and_then(|ends| ends.get(reader.index..));
                    let rest = rest.unwrap_or_default();
                    let is_own = module.as_ref().is_some_and(|it| reader.is_named_after(it));
                    let is_own = is_own || pairs.is_empty();
                    let is_read = |it: &Event| it.of_probe().is_some();
                    reader.has_failed = matches!(rest.first(), Some(Event::MissingField(_)));
                    reader.needs_fields = reader.has_failed && (is_own || rest.iter().any(is_read));
                    reader.lacks_fields = !is_own && !rest.first().is_some_and(is_read);
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// The kind of unambiguous terms whose natural form may have caused this error.
pub(super) fn needs_markers(event: &Event) -> Option<Found> {
    match event {
        Event::Type(_, expected) if expected == "struct variant" => Some(Found::Other),
        Event::Type(found, expected) => match (found, Kind::of(expected)) {
            (Found::Binary, kind) if kind.is_sequence() || kind == Kind::Address => Some(*found),
            (Found::Boolean, Kind::Enum(_) | Kind::Identifier) => Some(*found),
            (Found::Integer, Kind::Char) => Some(*found),
            _ => None,
        },
        Event::UnknownVariant(["Ok", "Err"]) => Some(Found::Binary),
        // Addresses and UUIDs take their bytes for text.
        Event::Custom(message) => {
            let is_bytes =
                message.starts_with("UUID parsing") || message.ends_with("address syntax");
            is_bytes.then_some(Found::Binary)
        }
        _ => None,
    }
}

/// Whether a reader that rejected `None` might accept the atom behind it.
pub(super) fn needs_atom(event: &Event) -> bool {
    use Kind::*;
    let is_named = |it| matches!(Kind::of(it), Term(_) | Unit | Enum(_) | Identifier);
    matches!(event, Event::Absent(it) if is_named(it) || it == "struct variant")
}

fn readers_of(events: &[Event], marker: usize) -> impl Iterator<Item = Reader> {
    let reader = move |(index, event): (_, &Event)| match event {
        Event::Marker(number, expected) if *number == marker => Some(Reader::new(index, expected)),
        _ => None,
    };
    events.iter().enumerate().filter_map(reader)
}

/// The first term in the input whose marker was read, and its readers.
fn first_marker<'de>(run: &Run<'de>) -> Step<Option<(Node<'de>, Vec<Reader>)>> {
    let markers = &run.markers;
    let read = run.trace.events.iter().filter_map(|event| match event {
        Event::Marker(MARKER_MAX, _) => Some(markers.len()),
        Event::Marker(number, _) => markers.binary_search_by_key(number, |it| it.0).ok(),
        _ => None,
    });
    let Some(first) = read.min() else {
        return Ok(None);
    };
    let (number, node) = markers.get(first).ok_or_else(|| refusal("so many terms"))?;
    let readers = readers_of(&run.trace.events, *number).collect();
    Ok(Some((*node, readers)))
}
