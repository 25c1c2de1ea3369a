//! Finds a field that a state loses on its way through a handler.
//!
//! A field is an atom key of a map, or any key that the handler reads into a struct. Other keys are
//! data, which a handler may evict. It may also reorder a list, or convert a value to another type.

use std::collections::HashMap;

use tiebeam_wire::{Map, Term};

/// Returns the name of a field that `old` has and `new` lacks. The decoder limits the recursion.
pub(super) fn dropped_field<'a>(old: &'a Term, new: &Term) -> Option<&'a str> {
    match (old, new) {
        (Term::Map(old), Term::Map(new)) if !is_set(old) => in_pairs(old.iter(), new),
        (Term::List(keywords), Term::Map(new)) if !is_set(new) => {
            let pairs = keywords.iter().filter_map(|pair| match pair.as_tuple()? {
                [key, value] => Some((key, value)),
                _ => None,
            });
            in_pairs(pairs, new)
        }
        (Term::Tuple(old), Term::Tuple(new)) if old.len() == new.len() => {
            (old.iter().zip(new)).find_map(|(old, new)| dropped_field(old, new))
        }
        _ => {
            let (old, new) = (containers(old), containers(new));
            (old.into_iter().enumerate()).find_map(|(index, old)| in_element(old, index, &new))
        }
    }
}

fn is_set(map: &Map) -> bool {
    (map.get_atom("__struct__")).is_some_and(|name| name.is_atom("Elixir.MapSet"))
}

/// The elements of a list or a set that can have fields.
fn containers(term: &Term) -> Vec<&Term> {
    let mut elements: Vec<&Term> = match term {
        Term::List(elements) => elements.iter().collect(),
        Term::Map(set) if is_set(set) => match set.get_atom("map") {
            Some(Term::Map(map)) => map.iter().map(|(key, _)| key).collect(),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    elements.retain(|it| matches!(it, Term::Map(_) | Term::Tuple(_) | Term::List(_)));
    elements
}

/// Serde reads an atom as a string, and a string as the name of a field.
fn name(key: &Term) -> Option<&str> {
    match key {
        Term::Atom(name) => Some(name.as_str()),
        Term::Binary(name) => str::from_utf8(name.as_slice()).ok(),
        _ => None,
    }
}

fn in_pairs<'a>(mut old: impl Iterator<Item = (&'a Term, &'a Term)>, new: &Map) -> Option<&'a str> {
    let is_atom = |key: &Term| matches!(key, Term::Atom(_));
    let is_struct = !new.is_empty() && new.iter().all(|(key, _)| is_atom(key));
    // A lookup in a `Map` takes linear time.
    let pairs = new.iter().map(|(key, value)| (name(key).ok_or(key), value));
    let values: HashMap<_, _> = pairs.collect();
    old.find_map(|(key, value)| match values.get(&name(key).ok_or(key)) {
        Some(new) => dropped_field(value, new),
        None => name(key).filter(|_| is_struct || is_atom(key)),
    })
}

/// An element is whole if any in `new` has all its fields. The search begins at `index`.
fn in_element<'a>(old: &'a Term, index: usize, new: &[&Term]) -> Option<&'a str> {
    let (before, after) = new.split_at(index.min(new.len()));
    let mut first = None;
    for new in after.iter().chain(before) {
        first.get_or_insert(dropped_field(old, new)?);
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_field_counts() {
        for (old, new, dropped) in [
            (
                "#{1 => #{a => 1, b => nil}}",
                "#{1 => #{a => 1}}",
                Some("b"),
            ),
            (
                "{1, [nil, #{a => 1, b => 2}]}",
                "{1, [nil, #{a => 1}]}",
                Some("b"),
            ),
            (r#"#{<<"a">> => 1, <<"b">> => 2}"#, "#{a => 1}", Some("b")),
            (r#"#{k => #{a => 1}}"#, r#"#{<<"k">> => #{}}"#, Some("a")),
            ("[{a, 1}, {b, 2}]", "#{a => 1}", Some("b")),
            (
                "#{'__struct__' => 'Elixir.Cart'}",
                "#{}",
                Some("__struct__"),
            ),
            (
                "#{'__struct__' => 'Elixir.MapSet', map => #{#{a => 1, b => 2} => []}}",
                "[#{a => 1}]",
                Some("b"),
            ),
            ("#{a => 1}", "#{a => 2, b => 3}", None),
            (r#"#{1 => #{a => 1}, <<"expired">> => 2}"#, "#{}", None),
            ("[#{a => 1}, #{b => 2}]", "[#{b => 2}, #{a => 1}]", None),
            (
                "#{'__struct__' => 'Elixir.MapSet', version => 2}",
                "#{}",
                None,
            ),
        ] {
            let [old, new] = [old, new].map(|text| Term::parse(text).unwrap());
            assert_eq!(dropped_field(&old, &new), dropped, "{old} as {new}");
        }
    }
}
