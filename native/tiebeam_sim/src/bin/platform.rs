//! Simulates a hosting platform in virtual time:
//! `cargo run -p tiebeam_sim --bin platform -- --seed 42`.

use std::num::NonZeroU64;
use std::process::ExitCode;

use clap::Parser;
use tiebeam_sim::platform::{
    World, run_accident_seeds, run_kubernetes_seeds, run_machine_seeds, run_mixed_seeds, run_seeds,
    run_witnessed_seeds, sweep_starts, sweep_stops,
};

/// The options that do not apply to a sweep.
const UNSWEPT: [&str; 6] = [
    "witness",
    "mixed",
    "accident",
    "kubernetes",
    "machine",
    "seeds",
];

/// Runs nodes through deploys and faults, and checks the rules of a platform.
#[derive(Parser)]
struct Arguments {
    /// Run this seed and print its trace.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run this many seeds, starting at --seed, and print only counters and violations.
    #[arg(long)]
    seeds: Option<u64>,
    /// Give the nodes a witness.
    #[arg(long)]
    witness: bool,
    /// Add a second application, with its own rollouts and without disks.
    #[arg(long, conflicts_with = "witness")]
    mixed: bool,
    /// Let an accident happen to three voters with volumes.
    #[arg(long, conflicts_with_all = ["witness", "mixed"])]
    accident: bool,
    /// Let operators scale, deploy and roll back a StatefulSet or a Deployment.
    #[arg(long, conflicts_with_all = ["witness", "mixed", "accident"])]
    kubernetes: bool,
    /// Run a replicated state machine on all nodes.
    #[arg(long, conflicts_with_all = ["witness", "mixed", "accident", "kubernetes"])]
    machine: bool,
    /// Start a new cluster, of which some nodes are late.
    #[arg(long, group = "swept", conflicts_with_all = UNSWEPT)]
    start: bool,
    /// Stop, replace or remove nodes whose applications are slow to stop.
    #[arg(long, group = "swept", conflicts_with_all = UNSWEPT)]
    stop: bool,
    /// Run every STEP-th such start or stop, and print the times of each.
    #[arg(long, value_name = "STEP", requires = "swept")]
    sweep: Option<NonZeroU64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let violations = match (arguments.sweep, arguments.seeds) {
        (Some(step), _) => {
            let sweep = match arguments.stop {
                true => sweep_stops,
                false => sweep_starts,
            };
            let (violations, lines) = sweep(arguments.seed, step.get());
            println!("{}", lines.join("\n"));
            println!("{} runs, {} violations", lines.len(), violations.len());
            violations
        }
        (None, Some(count)) => {
            let run = if arguments.witness {
                run_witnessed_seeds
            } else if arguments.mixed {
                run_mixed_seeds
            } else if arguments.accident {
                run_accident_seeds
            } else if arguments.kubernetes {
                run_kubernetes_seeds
            } else if arguments.machine {
                run_machine_seeds
            } else {
                run_seeds
            };
            let (violations, counters) = run(arguments.seed, count);
            println!("{counters}{count} seeds, {} violations", violations.len());
            violations
        }
        (None, None) => {
            let world = if arguments.witness {
                World::witnessed
            } else if arguments.mixed {
                World::mixed
            } else if arguments.accident {
                World::accident
            } else if arguments.kubernetes {
                World::kubernetes
            } else if arguments.machine {
                World::machines
            } else if arguments.start {
                World::first_start
            } else if arguments.stop {
                World::stopping
            } else {
                World::new
            };
            let violation = world(arguments.seed).traced().run().err();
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
