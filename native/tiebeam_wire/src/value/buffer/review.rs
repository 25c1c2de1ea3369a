//! Decides whether the result of a [single pass](crate::value::single_pass) stands. It does for
//! JSON data, unless a type has rejected a term that it converts as a plain field. A term that may
//! have been misread is probed: the value is read again with a marker in its place, which reveals
//! the types that try to read it.
//!
//! For example, `#{name => [104, 105]}` holds a list to a `Vec<u8>`, but `"hi"` to a `String`.
//! Similar terms in the same field and at the same depth form a class, and share one probe. A list
//! of 1,000 such maps therefore needs one probe, not 1,000.

use super::Search;
use super::content::{Content, PROBE, Whole};
use super::fill::{Probe, Run};
use super::form::Form;
use super::node::{Node, Role, Table, View, digest};
use super::reader::{Kind, Reader};
use super::trace::{Event, Found};
use crate::decode::Head;
use crate::value::rules;
use crate::value::single_pass::Suspect;

/// Maximum number of classes that are probed. Each costs a pass over the value, and each field
/// name starts a new class. A struct rarely has 64 fields, but a map with 10,000 user names as its
/// keys would otherwise take 10,000 passes.
const CLASSES_MAX: usize = 64;

/// Number of classes up to which each atom has its own.
const ATOMS_MAX: usize = 8;

/// Depth beyond which fields of the same name are taken for those of a recursive type.
const LEVELS_MAX: u8 = 6;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Right,
    /// A search may find a closer reading. If it finds none, the result stands.
    Doubtful,
    /// Only a search can tell.
    Wrong,
}

impl<'de> Search<'_, 'de> {
    pub(super) fn review(&mut self, run: &Run<'de>) -> Verdict {
        let (notes, rejected) = (&run.notes, |found| run.trace.rejections.has(found));
        let has_default = notes.has_module && rejected(Found::Unit);
        if !run.is_ok || notes.needs_search || has_default {
            return Verdict::Wrong;
        }
        let mut verdict = match rejected(Found::Other) {
            true => Verdict::Doubtful,
            false => Verdict::Right,
        };
        let mut classes = Table::default();
        for note in &notes.terms {
            match note.suspect {
                Suspect::Binary if !rejected(Found::Binary) => continue,
                Suspect::List if !rejected(Found::List) => continue,
                _ => {}
            }
            let view = self.view(Node::root(note.position, None, Role::Value));
            let name = match (&view.head, note.suspect) {
                (_, Suspect::Keys) if view.has_collision() => return Verdict::Wrong,
                (_, Suspect::Keys) => continue,
                (Head::Atom(name), _) if classes.len() < ATOMS_MAX => Some(name.clone()),
                _ => view.module(),
            };
            let field = note.field.and_then(|key| view.input.name_at(key));
            let depth = note.depth.min(LEVELS_MAX);
            let class = digest((field, note.nesting, depth, note.suspect, name));
            if classes.len() < CLASSES_MAX && !classes.contains_key(&class) {
                classes.insert(class, self.readers_at(view.node));
            }
            verdict = verdict.max(match (classes.get(&class), note.suspect) {
                (Some(Some(readers)), suspect) => judge(&view, suspect, readers, run),
                (_, Suspect::Number | Suspect::Struct) => Verdict::Wrong,
                (Some(None), _) => Verdict::Doubtful,
                (None, _) => Verdict::Right,
            });
            if verdict == Verdict::Wrong {
                break;
            }
        }
        verdict
    }

    /// The readers of a term, unless the probe has failed before it reached them.
    fn readers_at(&mut self, node: Node<'de>) -> Option<Vec<Reader>> {
        let probe = Probe::Replace(node.id(), Content::sealed(PROBE));
        let run = self.run(probe).ok()?;
        let reader = |(index, event): (_, &Event)| Some(Reader::new(index, event.of_probe()?));
        let readers: Vec<_> = run
            .trace
            .events
            .iter()
            .enumerate()
            .filter_map(reader)
            .collect();
        (run.is_ok || !readers.is_empty()).then_some(readers)
    }
}

fn judge(view: &View<'_, '_>, suspect: Suspect, readers: &[Reader], run: &Run<'_>) -> Verdict {
    use Kind::*;
    let any = |is_kind: fn(Kind) -> bool| readers.iter().any(|it| is_kind(it.kind));
    let (verdict, applies) = match suspect {
        Suspect::Binary => {
            let converts = any(|it| it.is_sequence() || matches!(it, Address | Uuid));
            (Verdict::Doubtful, converts && !any(|it| it == Text))
        }
        Suspect::List | Suspect::Flags => (Verdict::Doubtful, may_convert(view, readers, run)),
        Suspect::Atom if any(|it| it == Bytes) => (Verdict::Wrong, true),
        Suspect::Atom if !rules::current().atoms_are_text => (Verdict::Wrong, true),
        Suspect::Atom => {
            let has_claim = |(index, reader): (usize, &Reader)| match reader.kind {
                Term(Whole::Atom) => index > 0,
                Enum(_) => index > 0 && view.is_special(),
                Unit => view.is_special(),
                kind => kind == UnitStruct,
            };
            (Verdict::Doubtful, readers.iter().enumerate().any(has_claim))
        }
        Suspect::Null => (Verdict::Doubtful, any(|it| matches!(it, Term(_) | Enum(_)))),
        Suspect::Undefined => (Verdict::Doubtful, any(|it| matches!(it, Enum(_)))),
        Suspect::Number => {
            let is_inexact = |reader: &Reader| match view.form_for(reader) {
                None => matches!(reader.kind, Float(_)).then_some(true),
                Some(_) => Some(false),
            };
            let first = readers.iter().find_map(is_inexact);
            (Verdict::Wrong, first == Some(true))
        }
        Suspect::Struct | Suspect::Keys => {
            let is_own = |reader: &Reader| {
                view.module().is_some_and(|it| reader.is_named_after(&it))
                    || matches!(reader.kind, Map | Json | Tagged | Term(Whole::Term))
            };
            let is_safe = readers.len() <= 1 && readers.iter().all(is_own);
            (Verdict::Wrong, !is_safe)
        }
    };
    if applies { verdict } else { Verdict::Right }
}

/// Whether a reader converts a list, and no other has a better claim to it.
fn may_convert(view: &View<'_, '_>, readers: &[Reader], run: &Run<'_>) -> bool {
    let is_exact =
        |it: &Reader| it.kind.is_sequence() || matches!(it.kind, Kind::Tuple | Kind::Json);
    let has_term = readers.iter().any(|it| it.kind == Kind::Term(Whole::Term));
    let is_taken = !run.trace.rejections.has_fallen_through && readers.iter().any(is_exact);
    let is_binary = |it: &_| matches!(view.input.head_at(*it), Some(Head::Binary(_)));
    let is_strings = |list: &[_]| !list.is_empty() && list.iter().all(is_binary);
    readers.iter().any(|reader| match reader.kind {
        Kind::Struct | Kind::Tagged => view.pairs().is_some(),
        _ if is_taken => false,
        // A catch-all gets a stored list of strings before it is joined.
        Kind::Text if has_term && view.elements().is_some_and(is_strings) => false,
        Kind::Other => true,
        _ => view
            .form_for(reader)
            .is_some_and(|it| it.1 != Form::Elements),
    })
}
