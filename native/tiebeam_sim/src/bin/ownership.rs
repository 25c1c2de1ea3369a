//! Simulates placed work in virtual time:
//! `cargo run -p tiebeam_sim --bin ownership -- --seed 42`.

use std::process::ExitCode;

use clap::Parser;
use tiebeam_sim::ownership::{
    Pattern, World, run_latency_seeds, run_link_seeds, run_lives_seeds, run_platform_seeds,
    run_release_seeds, run_seeds,
};

/// Runs placed work under faults and checks the ownership rules.
#[derive(Parser)]
struct Arguments {
    /// The kind of work.
    #[arg(long, value_enum, default_value_t = Pattern::Supervisor)]
    pattern: Pattern,
    /// Run on a platform: with strong names, replaced nodes, a witness and forced groups.
    #[arg(long)]
    platform: bool,
    /// Run children without voters that finish, and start again under the same id.
    #[arg(long, conflicts_with = "platform")]
    lives: bool,
    /// Run with a link that is silent between one pair of nodes, or drops large packets.
    #[arg(long, conflicts_with_all = ["platform", "lives"])]
    links: bool,
    /// Move children that are slow or hung, or have long polls, casts, or large or unreadable states.
    #[arg(long, conflicts_with_all = ["platform", "lives", "links"])]
    releases: bool,
    /// Run deploys and crashes without voters, on a slow network.
    #[arg(long, conflicts_with_all = ["platform", "lives", "links", "releases"])]
    latency: bool,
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
            let run = if arguments.platform {
                run_platform_seeds
            } else if arguments.lives {
                run_lives_seeds
            } else if arguments.links {
                run_link_seeds
            } else if arguments.releases {
                run_release_seeds
            } else if arguments.latency {
                run_latency_seeds
            } else {
                run_seeds
            };
            let (violations, counters) = run(arguments.pattern, arguments.seed, count);
            println!("{counters}{count} seeds, {} violations", violations.len());
            violations
        }
        None => {
            let world = if arguments.platform {
                World::on_platform
            } else if arguments.lives {
                World::with_lives
            } else if arguments.links {
                World::with_half_links
            } else if arguments.releases {
                World::with_releases
            } else if arguments.latency {
                World::with_latency
            } else {
                World::new
            };
            let violation = world(arguments.pattern, arguments.seed)
                .traced()
                .run()
                .err();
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
