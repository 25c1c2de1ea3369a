//! A mutation fuzzer for parsers.
//!
//! A target is a test whose name starts with `fuzz_`. It passes [`damage`] a corpus of valid input,
//! such as its own encoder's output or captures from a real node, and repeatedly receives it
//! truncated, bit-flipped, duplicated and spliced. Targets for crate-private parsers live in their
//! crates. The others, and event sequences for a whole core, are in `tests/`.
//!
//! ```text
//! cargo test --workspace --all-features fuzz_                          pinned seeds
//! TIEBEAM_FUZZ_SECONDS=600 cargo test --workspace --all-features fuzz_terms
//! TIEBEAM_SEED=42 cargo test ..                                        replay a printed seed
//! ```
#![forbid(unsafe_code)]

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use tiebeam_core::Random;

/// Number of fixed seeds run per parser.
const PINNED_RUNS: u64 = 2_000;

/// Maximum number of mutations per input.
const CHANGES: u64 = 6;

/// Maximum input size, which duplication would otherwise keep increasing.
const LENGTH_MAX: usize = 1 << 16;

/// Boundary values for lengths and counts.
const EDGES: [u64; 8] = [0, 1, 0x7f, 0xff, 0x7fff, 0xffff, 0x7fff_ffff, 0xffff_ffff];

/// Feeds `target` mutations of the corpus `seeds`, using [`repeat`]. The target must not panic.
pub fn damage(name: &str, seeds: &[Vec<u8>], mut target: impl FnMut(&[u8])) {
    assert!(!seeds.is_empty());
    repeat(name, PINNED_RUNS, |random| target(&damaged(random, seeds)));
}

/// Calls `run` with the seeds 0 to `pinned_runs`, or with fresh seeds for `TIEBEAM_FUZZ_SECONDS`. A
/// run that panics prints its seed. Set `TIEBEAM_SEED` to it to replay that run first.
pub fn repeat(name: &str, pinned_runs: u64, mut run: impl FnMut(&mut Random)) {
    let setting = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let time = setting("TIEBEAM_FUZZ_SECONDS").map(Duration::from_secs);
    let default_seed = time.map_or(0, |_| u64::from(std::process::id()) << 32);
    let first = setting("TIEBEAM_SEED").unwrap_or(default_seed);
    let begin = Instant::now();
    let mut runs = 0;
    while runs < pinned_runs || time.is_some_and(|time| begin.elapsed() < time) {
        let seed = first.wrapping_add(runs);
        let mut random = Random::from_seed(seed);
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut random)));
        result.unwrap_or_else(|panic: Box<dyn Any + Send>| {
            eprintln!("{name} fails with TIEBEAM_SEED={seed}");
            resume_unwind(panic)
        });
        runs += 1;
    }
    eprintln!("{name}: {runs} runs from {first}");
}

/// Returns a random corpus entry with a few mutations.
pub fn damaged(random: &mut Random, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut input = choose(random, seeds).clone();
    for _ in 0..=random.below(CHANGES) {
        let at = random.below(input.len() as u64 + 1) as usize;
        let end = (at + random.below(32) as usize).min(input.len());
        match random.below(9) {
            0 => input.truncate(at),
            1 => drop(input.drain(at..end)),
            2 | 3 => {
                if let Some(byte) = input.get_mut(at) {
                    *byte ^= 1 << random.below(8);
                }
            }
            4 => {
                if let Some(byte) = input.get_mut(at) {
                    *byte = random.bits() as u8;
                }
            }
            5 => {
                // Write a boundary value as a length or count of random width.
                let edge = choose(random, &EDGES).to_be_bytes();
                let width = 1 << random.below(4);
                for (byte, new) in input[at..].iter_mut().zip(&edge[8 - width..]) {
                    *byte = *new;
                }
            }
            6 => {
                let part = input[at..end].to_vec();
                let times = 1 + random.below(64) as usize;
                input.splice(at..at, part.repeat(times));
            }
            7 => {
                let bytes = random.bits().to_be_bytes();
                input.splice(at..at, bytes);
            }
            _ => {
                let other = choose(random, seeds);
                let from = random.below(other.len() as u64 + 1) as usize;
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
        }
        input.truncate(LENGTH_MAX);
    }
    input
}

/// Returns a random element.
///
/// # Panics
/// If the slice is empty.
pub fn choose<'a, T>(random: &mut Random, all: &'a [T]) -> &'a T {
    &all[random.below(all.len() as u64) as usize]
}
