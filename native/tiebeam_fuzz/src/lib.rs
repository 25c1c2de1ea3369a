//! Damaged input for parsers.
//!
//! A target is a test whose name begins with `fuzz_`. It gives [`damage`] good input, such as the output of its own encoder
//! or the bytes of a real node, and gets it back cut, flipped, repeated and mixed, again and again. Parsers that are private
//! to a crate have their targets there; the others, and sequences of events for a whole core, are in `tests/`.
//!
//! ```text
//! cargo test --workspace --all-features fuzz_                          pinned seeds
//! TIEBEAM_FUZZ_SECONDS=600 cargo test --workspace --all-features fuzz_terms
//! TIEBEAM_SEED=42 cargo test ..                                        again what failed, as its last line says
//! ```
#![forbid(unsafe_code)]

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use tiebeam_core::Random;

/// The number of pinned seeds that a parser gets.
const PINNED_RUNS: u64 = 2_000;

/// The most changes of one input.
const CHANGES: u64 = 6;

/// The longest input: repetitions would make inputs ever longer.
const LENGTH_MAX: usize = 1 << 16;

/// Numbers that often break the handling of lengths and counts.
const EDGES: [u64; 8] = [0, 1, 0x7f, 0xff, 0x7fff, 0xffff, 0x7fff_ffff, 0xffff_ffff];

/// Gives `target` damaged seeds, as [`repeat`] does. The target must not panic.
pub fn damage(name: &str, seeds: &[Vec<u8>], mut target: impl FnMut(&[u8])) {
    assert!(!seeds.is_empty());
    repeat(name, PINNED_RUNS, |random| target(&damaged(random, seeds)));
}

/// Calls `run` with the seeds from 0 to `pinned_runs`, or with new seeds for as long as
/// `TIEBEAM_FUZZ_SECONDS` says. A run that panics prints its seed; with this seed in `TIEBEAM_SEED`
/// the same run comes first.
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
        let ran = catch_unwind(AssertUnwindSafe(|| run(&mut random)));
        ran.unwrap_or_else(|panic: Box<dyn Any + Send>| {
            eprintln!("{name} fails with TIEBEAM_SEED={seed}");
            resume_unwind(panic)
        });
        runs += 1;
    }
    eprintln!("{name}: {runs} runs from {first}");
}

/// Returns one of the seeds, changed a few times.
pub fn damaged(random: &mut Random, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut input = one(random, seeds).clone();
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
                // This writes a length or a count, of any width.
                let edge = one(random, &EDGES).to_be_bytes();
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
                let other = one(random, seeds);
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
/// If there is no element.
pub fn one<'a, T>(random: &mut Random, all: &'a [T]) -> &'a T {
    &all[random.below(all.len() as u64) as usize]
}
