//! Simulates a ring's moves in virtual time: `cargo run -p tiebeam_sim --bin ring -- --seed 42`.

use std::process::ExitCode;

use clap::Parser;
use tiebeam_sim::ring::{World, run_seeds};

/// Moves a ring's partitions, and checks that no state or cast is lost.
#[derive(Parser)]
struct Arguments {
    /// Run a ring with thousands of partitions.
    #[arg(long)]
    large: bool,
    /// Run this seed and print its trace.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run this many seeds, starting at --seed, and print only counters and violations.
    #[arg(long)]
    seeds: Option<u64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let violations = match arguments.seeds {
        Some(count) => {
            let (violations, counters) = run_seeds(arguments.large, arguments.seed, count);
            println!("{counters}{count} seeds, {} violations", violations.len());
            violations
        }
        None => {
            let world = match arguments.large {
                true => World::large(arguments.seed),
                false => World::new(arguments.seed),
            };
            let violation = world.traced().run().err();
            violation.iter().map(ToString::to_string).collect()
        }
    };
    for violation in &violations {
        println!("{violation}");
    }
    match violations.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
