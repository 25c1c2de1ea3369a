//! Elixir's sets.

use std::collections::HashSet;
use std::hash::Hash;
use std::ops::{Deref, DerefMut};

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _};
use serde::ser::{Error as _, Serialize, Serializer};

use crate::Term;
use crate::value::{from_term, is_ours, to_term};

const MODULE: &str = "Elixir.MapSet";

/// A `MapSet`. It dereferences to a [`HashSet`], which by itself is written as a list. Other serde
/// formats see only a sequence.
///
/// ```
/// use tiebeam_wire::elixir::{MapSet, inspect};
/// use tiebeam_wire::value::to_term;
///
/// let mut ids = MapSet::new();
/// ids.insert(7);
/// assert_eq!(inspect(&to_term(&ids)?).to_string(), "MapSet.new([7])");
/// # Ok::<(), tiebeam_wire::value::Error>(())
/// ```
///
/// Elixir 1.14's struct has the field `version`, which later releases lack, so no one term is `==`
/// to the sets of both. A set that was read is written in the form that it had. A new set has the
/// later form: it works with all of 1.14's functions, but compare it there with `MapSet.equal?/2`.
#[derive(Clone, Debug)]
pub struct MapSet<T> {
    items: HashSet<T>,
    has_version: bool,
}

impl<T> MapSet<T> {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::from(HashSet::new())
    }
}

impl<T> Default for MapSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Eq + Hash> PartialEq for MapSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.items == other.items
    }
}

impl<T: Eq + Hash> Eq for MapSet<T> {}

impl<T> Deref for MapSet<T> {
    type Target = HashSet<T>;

    fn deref(&self) -> &HashSet<T> {
        &self.items
    }
}

impl<T> DerefMut for MapSet<T> {
    fn deref_mut(&mut self) -> &mut HashSet<T> {
        &mut self.items
    }
}

impl<T> From<HashSet<T>> for MapSet<T> {
    fn from(items: HashSet<T>) -> Self {
        Self {
            items,
            has_version: false,
        }
    }
}

impl<T> From<MapSet<T>> for HashSet<T> {
    fn from(set: MapSet<T>) -> Self {
        set.items
    }
}

impl<T: Eq + Hash> FromIterator<T> for MapSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::from(items.into_iter().collect::<HashSet<T>>())
    }
}

impl<T: Serialize> Serialize for MapSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !is_ours::<S::Error>() {
            return serializer.collect_seq(&self.items);
        }
        let entry = |item| to_term(item).map(|item| (item, Term::List(Vec::new())));
        let map: Result<_, _> = self.items.iter().map(entry).collect();
        let map = Term::Map(map.map_err(S::Error::custom)?);
        let version = self.has_version.then_some(("version", Term::Integer(2)));
        let fields = [("__struct__", Term::atom(MODULE)), ("map", map)];
        let fields = fields.into_iter().chain(version);
        let fields = fields.map(|(key, value)| (Term::atom(key), value));
        Term::Map(fields.collect()).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned + Eq + Hash> Deserialize<'de> for MapSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !is_ours::<D::Error>() {
            return HashSet::<T>::deserialize(deserializer).map(Self::from);
        }
        let term = Term::deserialize(deserializer)?;
        let field = |name| term.as_map()?.get_atom(name);
        let is_set = field("__struct__").is_some_and(|module| module.is_atom(MODULE));
        let Some(map) = field("map").and_then(Term::as_map).filter(|_| is_set) else {
            return Err(D::Error::custom("expected a MapSet"));
        };
        let items: Result<HashSet<T>, _> = map.iter().map(|(item, _)| from_term(item)).collect();
        let items = items.map_err(D::Error::custom)?;
        if items.len() < map.len() {
            return Err(D::Error::custom(
                "different items of a MapSet become equal in this type; use `MapSet<Term>`",
            ));
        }
        let has_version = field("version").is_some();
        Ok(Self { items, has_version })
    }
}
