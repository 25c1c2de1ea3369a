//! Finds a field that a state loses on its way through a handler.
//!
//! A field is an atom key of a map, or any key that the handler reads into a struct. Other keys are
//! data, which a handler may evict. It may also reorder a list, or convert a value to another type.

use std::mem::discriminant;

use tiebeam_wire::{Map, Term};

/// Returns the name of a field that `old` has and `new` lacks. The decoder limits the recursion.
pub(super) fn dropped_field<'a>(old: &'a Term, new: &Term) -> Option<&'a str> {
    match (old, new) {
        // Its keys are data, and its own fields differ between Elixir versions.
        (Term::Map(old), _) if is_set(old) => None,
        (Term::Map(old), Term::Map(new)) => in_pairs(old.iter(), new),
        (Term::List(keywords), Term::Map(new)) => {
            let pairs = keywords.iter().filter_map(|pair| match pair.as_tuple()? {
                [key, value] => Some((key, value)),
                _ => None,
            });
            in_pairs(pairs, new)
        }
        (Term::Tuple(old), Term::Tuple(new)) if old.len() == new.len() => {
            (old.iter().zip(new)).find_map(|(old, new)| dropped_field(old, new))
        }
        (Term::List(old), Term::List(new)) => {
            (old.iter().enumerate()).find_map(|(index, old)| in_element(old, index, new))
        }
        _ => None,
    }
}

fn is_set(map: &Map) -> bool {
    (map.get_atom("__struct__")).is_some_and(|name| name.is_atom("Elixir.MapSet"))
}

fn in_pairs<'a>(mut old: impl Iterator<Item = (&'a Term, &'a Term)>, new: &Map) -> Option<&'a str> {
    let is_atom = |key: &Term| matches!(key, Term::Atom(_));
    let is_struct = !new.is_empty() && new.iter().all(|(key, _)| is_atom(key));
    old.find_map(|(key, value)| {
        // Serde reads an atom as a string, and a string as the name of a field.
        let (name, converted) = match key {
            Term::Atom(name) => (Some(name.as_str()), new.get(&Term::from(name.as_str()))),
            Term::Binary(name) if is_struct => {
                let name = str::from_utf8(name.as_slice()).ok();
                (name, name.and_then(|name| new.get_atom(name)))
            }
            _ => (None, None),
        };
        (new.get(key).or(converted)).map_or(name, |new| dropped_field(value, new))
    })
}

/// An element is whole if any of its type in `new` has all its fields. The search begins at `index`.
fn in_element<'a>(old: &'a Term, index: usize, new: &[Term]) -> Option<&'a str> {
    let (before, after) = new.split_at(index.min(new.len()));
    let is_alike = |new: &&Term| match (old, new) {
        (Term::List(_), Term::Map(_)) => true,
        _ => discriminant(old) == discriminant(*new),
    };
    if !matches!(old, Term::Map(_) | Term::Tuple(_) | Term::List(_)) {
        return None;
    }
    let mut first = None;
    for new in after.iter().chain(before).filter(is_alike) {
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
