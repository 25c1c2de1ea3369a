//! The hash function for values that all nodes must agree on.

use siphasher::sip::SipHasher24;

/// SipHash-2-4 (Aumasson and Bernstein, 2012) with a zero key. The key is public because all nodes
/// must hash a name identically. Finding each name with a given hash still takes 2^32 trials, which
/// prevents deliberately flooding one table chunk.
pub(crate) fn siphash(bytes: &[u8]) -> u64 {
    SipHasher24::new().hash(bytes)
}
