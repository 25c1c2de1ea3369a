//! Refuses an Elixir struct that an untagged enum has read as the variant of another module.
//!
//! Serde hides the `rename` of a struct there, and reveals only its identifier. The variant whose
//! identifier is closest to the module is taken for the right one.

use super::content::{Content, PROBE};
use super::fill::Probe;
use super::node::{FIELDS_MAX, View, is_named_after};
use super::reader::{Kind, Reader};
use super::trace::Event;
use super::{Search, Step};
use crate::value::{Error, rules};

/// The module of an Elixir struct, if several struct types may read it.
pub(super) fn contested_module(view: &View<'_, '_>) -> Option<String> {
    let module = view.module()?.strip_prefix("Elixir.")?.to_owned();
    let is_contested = match rules::current().is_stored {
        true => namesake(view, &module).is_some(),
        false => view.readers.iter().filter_map(Reader::name).count() > 1,
    };
    is_contested.then_some(module)
}

impl<'de> Search<'_, 'de> {
    /// Fails if the struct is meant for another reader than the one that has taken it, in a pass
    /// with these errors.
    pub(super) fn check_shadowing(
        &mut self,
        view: &View<'_, 'de>,
        module: &str,
        events: &[Event],
    ) -> Step {
        let taken = self.taken(view, events)?;
        let Some((taken, name)) = taken.zip(taken.and_then(Reader::name)) else {
            return Ok(());
        };
        let rival = match rules::current().is_stored {
            true => namesake(view, module).filter(|rival| {
                taken.identifier().is_some()
                    && taken.index < rival.index
                    && taken.count.is_some()
                    && taken.count <= rival.count
                    && !taken.is_named_after(module)
            }),
            false => self.rival(view, module, taken)?,
        };
        match rival.and_then(Reader::name) {
            Some(rival) => Err(Error::shape(format!(
                "cannot read %{module}{{}} as {name}, which shadows {rival} in an untagged enum; \
                 give {name} a `__struct__` field with `elixir::struct_tag!`"
            ))),
            None => Ok(()),
        }
    }

    /// The reader that has taken the struct. Each one before it has raised an error, but so may
    /// untagged enums in its fields.
    fn taken<'v>(&mut self, view: &'v View<'_, 'de>, events: &[Event]) -> Step<Option<&'v Reader>> {
        let by_index = view.readers.iter().find(|it| it.index == events.len());
        if events.is_empty() || rules::current().is_stored {
            return Ok(by_index);
        }
        // Each struct that accepts the values reaches the extra key, before it misses a field.
        let extended = self.events(Probe::Extend(view.node.id()))?;
        let is_key = |event: &Event| event.of_probe().map(Kind::of) == Some(Kind::Identifier);
        let keys: Vec<_> = (0..extended.len())
            .filter(|at| is_key(&extended[*at]))
            .collect();
        let structs: Vec<_> = view
            .readers
            .iter()
            .filter(|it| it.name().is_some())
            .collect();
        let has_missed = |at: &&usize| matches!(events.get(**at), Some(Event::MissingField(_)));
        let first = keys.iter().take_while(has_missed).count();
        let is_certain = keys.len() == structs.len() && keys.get(first) <= Some(&events.len());
        Ok(match is_certain {
            true => structs.get(first).copied(),
            false => by_index,
        })
    }

    /// A reader whose name is closer to the module, or that only a name could have selected.
    fn rival<'v>(
        &mut self,
        view: &'v View<'_, 'de>,
        module: &str,
        taken: &Reader,
    ) -> Step<Option<&'v Reader>> {
        let fields = view.pairs().map_or(0, |pairs| pairs.len() - 1);
        let own = closeness(taken, module);
        for rival in view.readers.iter().filter(|it| it.name().is_some()) {
            // The variant around an earlier reader may have failed on another term.
            if rival.name() == taken.name() || (view.node.is_forked && rival.index < taken.index) {
                continue;
            }
            let is_rival = match closeness(rival, module) {
                other if other > own => !is_variation(taken, rival, fields),
                other => other == own && self.is_unreachable(view, rival, taken)?,
            };
            if is_rival {
                return Ok(Some(rival));
            }
        }
        Ok(None)
    }

    /// Whether the struct has all fields of a later reader, and `taken` reads just those alike.
    fn is_unreachable(
        &mut self,
        view: &View<'_, 'de>,
        later: &Reader,
        taken: &Reader,
    ) -> Step<bool> {
        let pairs = view.pairs().filter(|pairs| pairs.len() <= FIELDS_MAX);
        if later.index < taken.index || later.count.is_none() || later.count > taken.count {
            return Ok(false);
        }
        let mut shared = 0;
        for (key, _) in pairs.unwrap_or_default() {
            let Some(name) = view.input.name_at(*key) else {
                continue;
            };
            let field = (Content::Name(name), Content::sealed(PROBE));
            let events = self.probe(view.node, Content::Map(vec![field]))?;
            let expected = |reader: &Reader| events.get(reader.index)?.of_probe();
            if expected(later) != expected(taken) {
                return Ok(false);
            }
            shared += usize::from(expected(later).is_some());
        }
        Ok(shared > 0 && later.count == Some(shared))
    }
}

/// The first reader, other than the very first, that is named after the module.
fn namesake<'v>(view: &'v View<'_, '_>, module: &str) -> Option<&'v Reader> {
    let mut later = view.readers.iter().skip(1);
    later.find(|it| it.is_named_after(module))
}

/// How many bytes at the end of the module the reader's name has, and whether it has nothing else.
fn closeness(reader: &Reader, module: &str) -> (usize, bool) {
    let name = reader.name().unwrap_or_default();
    if is_named_after(name, module) {
        return (name.len(), true);
    }
    let (mut suffix, mut len) = (String::new(), 0);
    for segment in module.rsplit('.') {
        suffix.insert_str(0, segment);
        if name.contains(&suffix) || suffix.ends_with(name) {
            len = suffix.len().min(name.len());
        }
    }
    (len, false)
}

/// Whether `taken` is another shape of the rival's module, as `FullUser` is of `User`. An Elixir
/// struct has all of its `fields`, so a type with more belongs to another one.
fn is_variation(taken: &Reader, rival: &Reader, fields: usize) -> bool {
    let names = taken.name().zip(rival.name());
    let is_later = rival.index < taken.index;
    let fits = |count| count <= fields && (is_later || Some(count) > rival.count);
    names.is_some_and(|(name, rival)| name.contains(rival)) && taken.count.is_none_or(fits)
}
