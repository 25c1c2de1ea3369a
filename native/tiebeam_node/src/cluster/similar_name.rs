//! Explains a wait that timed out because a name has an atom in place of a string, or the reverse.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::term::name::Name;
use crate::term::{Atom, Term};
use crate::util::log::warn;

/// Logs once, because an application may use both names.
pub(super) fn warn_of_similar(name: &Name, is_registered: impl Fn(&Name) -> bool) {
    static IS_LOGGED: AtomicBool = AtomicBool::new(false);
    if let Some(other) = similar(name).find(is_registered)
        && !IS_LOGGED.swap(true, Relaxed)
    {
        let (name, other) = (name.to_term(), other.to_term());
        warn!(
            "timed out waiting for the name {name}, but {other} is registered; an atom and a \
             string are different names"
        );
    }
}

fn similar(name: &Name) -> impl Iterator<Item = Name> {
    let terms = respell(&name.to_term()).into_iter();
    terms.filter_map(|term| Name::from_term(&term).ok())
}

/// Returns the terms that differ in the type of one atom or string.
fn respell(term: &Term) -> Vec<Term> {
    if let Some(elements) = term.as_tuple() {
        let mut tuples = Vec::new();
        for (index, element) in elements.iter().enumerate() {
            for other in respell(element) {
                let mut elements = elements.to_vec();
                elements[index] = other;
                tuples.push(Term::tuple(elements));
            }
        }
        return tuples;
    }
    let other = match term.as_atom() {
        Some(atom) => Some(Term::from(atom.as_str())),
        None => (Name::from_term(term).ok())
            .and_then(|name| Atom::new(name.as_str()?).ok())
            .map(Term::from),
    };
    Vec::from_iter(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atoms_and_strings_are_similar() {
        let room = Atom::new("room").unwrap();
        for (atom, string) in [
            (Name::from(&room), Name::from("room")),
            (Name::from((&room, 7)), Name::from(("room", 7))),
        ] {
            assert!(similar(&atom).eq([string.clone()]));
            assert!(similar(&string).eq([atom]));
        }
        assert_eq!(similar(&Name::from("a".repeat(300))).count(), 0);
    }
}
