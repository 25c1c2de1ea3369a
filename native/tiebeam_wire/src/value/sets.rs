//! Writes hash sets in a fixed order, for callers that compare encodings. Serde presents a set as a
//! sequence, so only its type shows that the order means nothing.

use std::any::type_name;

use super::Error;
use crate::Term;
use crate::decode::{Decoder, Limits};

/// Returns the key by which an element of a set is sorted.
pub(super) type SortKey = fn(&Term) -> Vec<u8>;

/// Whether this is a `HashSet` of any crate and with any hasher, or a reference to one.
pub(super) fn is_hash_set<T>() -> bool {
    let path = type_name::<T>().split('<').next().unwrap_or_default();
    // The name of a slice or an array begins with that of its elements.
    !path.contains(['[', '(']) && path.rsplit([':', '&']).next() == Some("HashSet")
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

    use super::*;

    #[test]
    fn only_hash_sets_are_unordered() {
        struct LinkedHashSet;
        assert!(is_hash_set::<&HashSet<u8>>());
        assert!(is_hash_set::<&HashSet<Vec<u8>, ()>>());
        assert!(!is_hash_set::<&LinkedHashSet>());
        assert!(!is_hash_set::<&BTreeSet<u8>>());
        assert!(!is_hash_set::<&VecDeque<HashSet<u8>>>());
        assert!(!is_hash_set::<&[HashSet<u8>]>());
        assert!(!is_hash_set::<&[HashSet<u8>; 2]>());
    }
}
