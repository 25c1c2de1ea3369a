//! Checks that the last pass has read no wrong value, and has discarded no error that the buffer
//! caused.

use super::content::{Content, PROBE};
use super::fill::{Contest, Probe, Run};
use super::form::Form;
use super::node::View;
use super::reader::{Kind, Reader};
use super::trace::{Event, Found};
use super::{Search, Step, budget, refusal, shadowing};
use crate::decode::Head;
use crate::value::deserializer::{describe, unexpected};
use crate::value::pairs::no_fields;
use crate::value::refused_struct::{self, NO_MAP};
use crate::value::{Error, iodata, number};

impl<'de> Search<'_, 'de> {
    pub(super) fn verify(&mut self, run: &Run<'de>) -> Step {
        // Errors go unrecorded once the budget is used up.
        budget::spend(0)?;
        run.refusal.clone().map_or(Ok(()), Err)?;
        let events = &run.trace.events;
        for event in events {
            let what = match event {
                Event::Lost => "a tuple or a list as a Term",
                Event::UnknownField { is_module: true } => {
                    "an Elixir struct with deny_unknown_fields"
                }
                Event::Custom(it) if it.ends_with("128 is not supported") => "a 128-bit integer",
                _ => continue,
            };
            return Err(refusal(what));
        }
        if events.iter().any(|it| matches!(it, Event::Absent(_))) {
            let omitted = self.run(Probe::OmitNil)?;
            if omitted.is_ok && omitted.trace.events.len() < events.len() {
                return Err(refusal("a struct whose nil stands for a default"));
            }
        }
        if !run.is_ok {
            let error = self.explain(run).or_else(|| self.explain_struct(run));
            return error.map_or(Ok(()), Err);
        }
        for contest in &run.contested {
            // Shared readers were checked on the term that revealed them.
            if self.plan.readers.contains_key(&contest.node.id()) {
                self.check_readers(contest, run)?;
            }
        }
        let is_read = |event: &Event| event.of_probe().is_some();
        if run.is_unclaimed && !self.events(Probe::SealAll)?.iter().any(is_read) {
            return Err(no_fields("the struct"));
        }
        Ok(())
    }

    /// Describes the term behind the sealed marker that failed a pass, if one did.
    fn explain(&self, run: &Run<'de>) -> Option<Error> {
        let expected = match run.trace.events.last()? {
            _ if run.is_too_deep => return Some(self.deserializer.too_deep()),
            Event::Sealed(expected) => expected,
            Event::Type(Found::List, expected) if Kind::of(expected) == Kind::Text => {
                let message = format!("invalid type: a list, expected {expected}");
                return Some(Error::shape(message).with_hint(iodata::JOIN));
            }
            Event::Custom(message) if self.has_untried_form(run) => {
                let what = format!("a term that variants read differently ({message})");
                return Some(refusal(what));
            }
            _ => return None,
        };
        let (node, reader) = run.rejected.iter().find_map(|(node, readers)| {
            Some((node, readers.iter().find(|it| it.expected == *expected)?))
        })?;
        let view = self.view(*node);
        let mut error = match reader.kind {
            Kind::Struct if reader.lacks_fields => no_fields(expected),
            Kind::Float(digits) => number::float(&view.head, digits, &expected.as_str()).err()?,
            // These errors say what to send or to declare instead.
            Kind::Text if view.is_list() || matches!(view.head, Head::Atom(_)) => {
                let error = view.try_plain::<String>().err();
                error.unwrap_or_else(|| unexpected(&view.head, &expected.as_str()))
            }
            _ => unexpected(&view.head, &expected.as_str()),
        };
        refused_struct::explain(&mut error, self.input.at(node.position), false);
        Some(error)
    }

    /// Names the Elixir struct that failed a pass, if one did.
    fn explain_struct(&self, run: &Run<'de>) -> Option<Error> {
        let mut misfits = run.misfit_maps.iter().chain(&run.rejected);
        let (message, (node, _)) = match run.trace.events.last()? {
            Event::Type(Found::Other, expected) => {
                let is_reader = |reader: &Reader| reader.expected == *expected;
                let misfit = misfits.find(|(_, readers)| readers.iter().any(is_reader))?;
                (format!("{NO_MAP} expected {expected}"), misfit)
            }
            Event::Custom(message) => (message.clone(), misfits.next()?),
            _ => return None,
        };
        let mut error = Error::shape(message);
        refused_struct::explain(&mut error, self.input.at(node.position), false).then_some(error)
    }

    /// Fails if a variant of an untagged enum may have taken the form that another one needs.
    fn check_readers(&mut self, contest: &Contest<'de>, run: &Run<'de>) -> Step {
        let (view, id) = (self.contested(contest), contest.node.id());
        let (chosen, form) = (&contest.readers[contest.chosen], &contest.form);
        let is_list = view.is_list() && view.pairs().is_none_or(<[_]>::is_empty);
        let (is_sequence, may_fail) = match form {
            // Any variant may take a plain map or list, as it may from JSON.
            Form::Pairs if !view.is_list() && view.module().is_none() => return Ok(()),
            Form::Elements if is_list => return Ok(()),
            Form::Elements | Form::Items | Form::Leaf(Content::Seq(_)) => (true, true),
            Form::Leaf(_) => (false, matches!(chosen.kind, Kind::Enum(_) | Kind::Other)),
            _ => (false, true),
        };
        let readers = view.readers.iter();
        let suspects: Vec<_> = readers
            .filter(|it| (may_fail || it.index < chosen.index) && (is_sequence || !it.has_failed))
            .filter(|it| view.may_misread(it, form))
            .collect();
        // A type that reads `__struct__` makes its own decision, whatever its identifier.
        let module =
            shadowing::contested_module(&view).filter(|_| !run.modules.contains_key(&id.0));
        if suspects.is_empty() && module.is_none() {
            return Ok(());
        }

        let mut events = self.events(Probe::StopAfter(id))?;
        events.truncate(events.iter().take_while(|it| !is_marker(it)).count());
        let is_extended = is_sequence && !suspects.is_empty();
        let ends = is_extended.then(|| self.events(Probe::Extend(id)));
        let ends = ends.transpose()?.unwrap_or_default();
        let is_taken = is_taken(&view, chosen, &suspects, &ends);
        for reader in suspects {
            let is_reached =
                reader.index <= events.len() && (!is_taken || reader.index < chosen.index);
            let has_failed = matches!(
                events.get(reader.index),
                Some(Event::MissingField(_) | Event::Length(..) | Event::UnknownVariant(_))
            );
            if is_reached && !has_failed && reaches_end(reader, &ends) {
                let (term, one, other) = (describe(&view.head), &reader.expected, &chosen.expected);
                let what = format!("{term} that both {one} and {other} might take");
                return Err(refusal(what));
            }
        }
        module.map_or(Ok(()), |module| {
            self.check_shadowing(&view, &module, &events)
        })
    }
}

fn is_marker(event: &Event) -> bool {
    matches!(event, Event::Marker(PROBE, _))
}

/// Whether a tuple type was the first to get through a tuple that was extended by a marker. The
/// errors of its elements hide which later readers are reached.
fn is_taken(view: &View<'_, '_>, chosen: &Reader, suspects: &[&Reader], events: &[Event]) -> bool {
    let len = view.elements().unwrap_or_default().len();
    let is_end = |event: &&Event| match event {
        Event::Length(found, it) if *found == len + 1 => {
            it.starts_with(&format!("{len} ")) && it.ends_with("in sequence")
        }
        _ => false,
    };
    let rest = events.iter().skip(chosen.index);
    let ends = rest.take_while(|it| !is_marker(it));
    // A struct of that length ends with the same error.
    let may_end = |it: &&&Reader| it.kind == Kind::Struct && it.count.is_none_or(|it| it >= len);
    ends.filter(is_end).count() > suspects.iter().filter(may_end).count()
}

/// Whether a reader accepted all elements of a sequence that was extended by a marker.
fn reaches_end(reader: &Reader, events: &[Event]) -> bool {
    let rest = events.get(reader.index..).unwrap_or_default();
    match (reader.kind, rest.first()) {
        (_, None) => true,
        // The elements may be untagged enums, which raise errors of their own.
        (Kind::Sequence, _) => rest.iter().any(is_marker),
        (_, Some(Event::Length(_, expected))) => expected.ends_with("in sequence"),
        (Kind::Json, _) => true,
        (_, Some(event)) => is_marker(event),
    }
}
