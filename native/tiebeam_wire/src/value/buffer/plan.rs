//! What the passes over a value have revealed, and the forms that follow from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::content::Content;
use super::form::{Fit, Form};
use super::node::{FIELDS_MAX, Id, Parts, Table, View, digest};
use super::reader::Readers;
use super::trace::Found;
use crate::Term;
use crate::value::Error;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Stage {
    #[default]
    Single,
    /// A search that tells terms apart by the way to them, and maps by their keys.
    Exact,
    /// A search for a value too varied for that. It expects the same readers at every level of a
    /// recursive type, and leaves it to serde which structs read a map.
    Coarse,
}

impl Stage {
    /// Number of levels of a recursive type whose terms are told apart.
    pub(super) fn levels(self) -> usize {
        if self == Self::Coarse { 1 } else { 4 }
    }
}

/// What earlier passes over a value have revealed.
#[derive(Debug, Default)]
pub(super) struct Plan<'de> {
    pub(super) stage: Stage,
    pub(super) readers: Table<Id, Readers>,
    /// The readers of other terms with the same class or shape.
    pub(super) shared: Table<u64, Readers>,
    /// The kinds of otherwise unambiguous terms that some reader needs in another form.
    pub(super) marked: BTreeSet<Found>,
    /// The digests of the forms in which all readers of a term have failed.
    pub(super) failed: BTreeSet<(Id, u64)>,
    /// Whether all readers are known, so that the other terms need no markers.
    pub(super) is_complete: bool,
    /// The outcome of the search, once it has ended.
    pub(super) outcome: Option<Result<(), Error>>,
    /// The occurrences or classes of `null` and `undefined` that have been probed.
    pub(super) nulls: BTreeSet<Id>,
    /// What is costly to find again, by address: whole terms and their parts.
    pub(super) terms: Table<usize, Arc<Term>>,
    pub(super) parts: Table<usize, Option<Parts<'de>>>,
    /// The digests of the keys that count as fields, by site and variant.
    pub(super) fields: Table<(u64, u64), BTreeSet<u64>>,
    /// Number of times that the window has been widened.
    pub(super) widenings: u32,
}

impl Plan<'_> {
    /// Number of elements or pairs that a pass buffers of a container with this many. The first few
    /// of a long one usually reveal the readers of all.
    pub(super) fn window(&self, len: usize) -> usize {
        match len <= FIELDS_MAX || self.is_complete {
            true => len,
            false => len.min(8_usize.saturating_pow(self.widenings + 1)),
        }
    }

    /// Whether a key has its own readers. A coarse search takes those beyond the size of a struct
    /// for the keys of a flattened map.
    pub(super) fn is_field(&mut self, site: u64, variant: u64, name: &str) -> bool {
        self.stage != Stage::Coarse || {
            let fields = self.fields.entry((site, variant)).or_default();
            fields.contains(&digest(name))
                || (fields.len() < FIELDS_MAX && fields.insert(digest(name)))
        }
    }

    pub(super) fn readers_of(&self, view: &View<'_, '_>) -> Option<Readers> {
        let own = self.readers.get(&view.node.id());
        let shared = own.or_else(|| self.shared.get(&view.class()));
        shared
            .or_else(|| self.shared.get(&view.shape(self.stage)))
            .cloned()
    }

    /// The first reader that needs the best form that has not failed, and that form.
    pub(super) fn choose<'de>(&self, view: &View<'_, 'de>) -> Option<(usize, Form<'de>)> {
        let readers = || view.readers.iter().enumerate();
        // A catch-all gets a tuple that has only the length of a record, and a list that is no map.
        let is_caught = |form: &_| matches!(form, (Fit::Any, Form::Unknown | Form::Collision));
        let (first, (_, form)) = readers()
            .filter_map(|(index, reader)| Some((index, view.form_for(reader)?)))
            .filter(|(_, (_, form))| !self.has_failed(view, form))
            .filter(|(_, form)| !is_caught(form) || !view.is_whole_for(&view.readers))
            .min_by_key(|(_, (fit, _))| *fit)?;
        // An earlier `Term` or `Atom` takes the term before anything is converted.
        if view.node.is_forked || view.is_whole_for(&view.readers[..=first]) {
            return Some((first, form));
        }
        let rival = |(index, it)| Some((index, view.form_for_rival(&view.readers[first], it)?));
        readers()
            .skip(first + 1)
            .find_map(rival)
            .or(Some((first, form)))
    }

    /// Whether a reader needs another form that has not failed.
    pub(super) fn has_other_form<'de>(&self, view: &View<'_, 'de>, form: &Form<'de>) -> bool {
        let mut forms = view.readers.iter().filter_map(|it| view.form_for(it));
        forms.any(|(_, other)| {
            other != *form && other != Form::Leaf(Content::None) && !self.has_failed(view, &other)
        })
    }

    fn has_failed(&self, view: &View<'_, '_>, form: &Form<'_>) -> bool {
        !self.failed.is_empty() && self.failed.contains(&(view.node.id(), digest(form)))
    }
}
