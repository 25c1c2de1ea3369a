//! Keyword lists.

use std::ops::{Deref, DerefMut};

use serde::de::{Deserialize, DeserializeOwned, Deserializer};
use serde::ser::{Error as _, Serialize, Serializer};

use crate::value::names::AtomNames;
use crate::value::{is_ours, to_term, unbuffered};
use crate::{Atom, Term};

/// A value that is written as a keyword list, such as the options of an Elixir function.
///
/// `T` is a struct, a map with [`Atom`] keys, or a `Vec<(Atom, V)>`. Structs and maps read the
/// first of repeated keys, as `Keyword.get/2` does; a `Vec` keeps them all, in order. Other serde
/// formats see only `T`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Keyword<T = Vec<(Atom, Term)>>(
    /// The value.
    pub T,
);

impl<T> Deref for Keyword<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Keyword<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Serialize> Serialize for Keyword<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !is_ours::<S::Error>() {
            return self.0.serialize(serializer);
        }
        let invalid = || {
            S::Error::custom(
                "a keyword list needs atom keys; use a struct, or `Atom` as the key type",
            )
        };
        let pairs = match to_term(&AtomNames(&self.0)).map_err(S::Error::custom)? {
            Term::List(pairs) => pairs,
            Term::Map(map) => {
                let pairs = map.into_pairs().into_iter();
                let fields = pairs.filter(|(key, _)| !key.is_atom("__struct__"));
                fields
                    .map(|(key, value)| Term::tuple([key, value]))
                    .collect()
            }
            _ => return Err(invalid()),
        };
        if !is_keyword(&pairs) {
            return Err(invalid());
        }
        Term::List(pairs).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Keyword<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        unbuffered::deserialize(deserializer).map(Self)
    }
}

fn is_keyword(list: &[Term]) -> bool {
    list.iter()
        .all(|pair| matches!(pair.as_tuple(), Some([Term::Atom(_), _])))
}
