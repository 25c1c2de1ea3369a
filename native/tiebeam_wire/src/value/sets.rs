//! Recognizes sets, which serde presents as sequences, by the names of their types. Writes hash sets
//! in a fixed order, for callers that compare encodings.

use std::any::type_name;

use super::Error;
use crate::Term;
use crate::decode::{Decoder, Limits};

/// Returns the key by which an element of a set is sorted.
pub(super) type SortKey = fn(&Term) -> Vec<u8>;

/// Whether this is a set of the standard library or its namesake, or a reference to one.
pub(super) fn is_set<T>() -> bool {
    generic_name::<T>().is_some_and(|(name, _)| matches!(name, "HashSet" | "BTreeSet" | "IndexSet"))
}

/// Whether this is a `HashSet` of any crate with a randomly seeded hasher, or a reference to one.
/// With a fixed hasher, nodes that do not sort may agree on the order, so it must stay.
pub(super) fn is_random_set<T>() -> bool {
    // The name omits a default hasher, which is random in std and in hashbrown.
    generic_name::<T>().is_some_and(|(name, arguments)| {
        name == "HashSet" && second_argument(arguments).is_none_or(|it| it.contains("Random"))
    })
}

/// Returns the name of a generic type without its path, and its arguments.
fn generic_name<T>() -> Option<(&'static str, &'static str)> {
    let (path, arguments) = type_name::<T>().split_once('<')?;
    // The name of a slice or an array begins with that of its elements.
    let name = path.rsplit([':', '&']).next();
    Some((name.filter(|_| !path.contains(['[', '(']))?, arguments))
}

/// Returns the generic arguments after the first, if there are any.
fn second_argument(arguments: &str) -> Option<&str> {
    let mut depth = 0_i32;
    let comma = arguments.find(|character| {
        depth += i32::from("<([".contains(character)) - i32::from(">)]".contains(character));
        character == ',' && depth == 0
    })?;
    Some(&arguments[comma + 1..])
}

/// Sorts a sequence of encoded terms in place.
pub(super) fn sort(encoded: &mut [u8], key: SortKey) -> Result<(), Error> {
    let unsorted = encoded.to_vec();
    let mut decoder = Decoder::from_slice(&unsorted, &Limits::DEFAULT);
    let mut elements = Vec::new();
    while decoder.remaining() > 0 {
        let start = decoder.position();
        let key = key(&decoder.term()?);
        elements.push((key, &unsorted[start..decoder.position()]));
    }
    elements.sort_unstable();
    let sorted = elements.iter().flat_map(|(_, bytes)| *bytes);
    for (byte, sorted) in encoded.iter_mut().zip(sorted) {
        *byte = *sorted;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashSet, VecDeque};
    use std::hash::{BuildHasherDefault, DefaultHasher};

    use super::*;

    #[test]
    fn only_randomly_seeded_sets_are_unordered() {
        struct LinkedHashSet;
        /// Stands for the hashers of ahash and foldhash.
        struct RandomState;
        assert!(is_random_set::<&HashSet<u8>>());
        assert!(is_random_set::<&HashSet<(u8, [Result<u8, u8>; 2])>>());
        assert!(is_random_set::<&HashSet<Vec<u8>, RandomState>>());
        assert!(!is_random_set::<
            &HashSet<RandomState, BuildHasherDefault<DefaultHasher>>,
        >());
        assert!(!is_random_set::<&LinkedHashSet>());
        assert!(!is_random_set::<&BTreeSet<u8>>());
        assert!(!is_random_set::<&VecDeque<HashSet<u8>>>());
        assert!(!is_random_set::<&[HashSet<u8>]>());
        assert!(!is_random_set::<&[HashSet<u8>; 2]>());
    }
}
