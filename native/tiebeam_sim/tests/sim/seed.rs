//! Selects the worlds of the randomized tests. They are the same in each run unless `SEED` is set.

/// More seeds than any test runs, so that no two values of `SEED` share a world.
const RANGE: u64 = 1_000_000;

/// Returns the first seed of the range that `SEED` selects.
pub(crate) fn first() -> u64 {
    let seed = std::env::var("SEED").ok().filter(|seed| !seed.is_empty());
    let range: u32 = seed.map_or(0, |seed| seed.parse().expect("SEED is a 32-bit number"));
    u64::from(range) * RANGE
}

/// Returns those of `events` that the worlds must contain. Only the default range is known to
/// contain the rare ones.
pub(crate) fn required<T>(events: &[T]) -> &[T] {
    if first() == 0 { events } else { &[] }
}
