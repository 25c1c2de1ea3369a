//! Simulates slot reconcilers in virtual time:
//! `cargo run -p tiebeam_sim --bin placement -- --seed 42`.

use std::process::ExitCode;

use clap::Parser;
use tiebeam_sim::placement::{World, run_seeds};

/// Runs rings under faults and checks their properties.
#[derive(Parser)]
struct Arguments {
    /// Run this seed and print its trace.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run this many seeds, starting at --seed, and print only counters and violations.
    #[arg(long)]
    seeds: Option<u64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let violation = match arguments.seeds {
        Some(count) => {
            let (violation, counters) = run_seeds(arguments.seed, count, |_| {});
            println!("{counters:#?}");
            violation
        }
        None => {
            let mut world = World::new(arguments.seed, |_| {});
            world.trace();
            world.run().err().into_iter().collect()
        }
    };
    for violation in &violation {
        println!("{violation}");
    }
    match violation.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
