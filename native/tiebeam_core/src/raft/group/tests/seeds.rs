//! Seeds for randomized tests. Each is printed before its run, so that the run can be replayed.

use core::ops::Range;

/// Runs each seed.
pub(super) fn run_each(seeds: Range<u64>, run: impl Fn(u64)) {
    for seed in seeds {
        std::println!("TIEBEAM_SEED={seed}");
        run(seed);
    }
}

/// Runs `TIEBEAM_SEEDS` consecutive seeds, starting at `TIEBEAM_SEED`.
#[allow(
    clippy::disallowed_methods,
    reason = "the seeds come from whoever replays"
)]
pub(super) fn replay(run: impl Fn(u64)) {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = number("TIEBEAM_SEED").expect("TIEBEAM_SEED is a number");
    let count = number("TIEBEAM_SEEDS").unwrap_or(1);
    run_each(first..first + count, run);
}
