//! Simulates Raft groups in virtual time:
//! `cargo run --release -p tiebeam_sim --bin leadership -- --seed 42`.

use std::process::ExitCode;

use clap::Parser;
use tiebeam_core::leadership::Replica;
#[cfg(feature = "judge")]
use tiebeam_sim::leadership::Judge;
use tiebeam_sim::leadership::figures::{End, failover, percentile};
use tiebeam_sim::leadership::{Engine, Plan, run_seeds};

/// Runs Raft groups under faults and checks their properties.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of members in the Raft group.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Number of threads.
    #[arg(long, default_value_t = 1)]
    threads: u64,
    /// Fault profile: random, elections, changing, copies, aimed, or one of those that aimed cycles
    /// through: votes, leases, reigns, stalls, snapshots, links, hints.
    #[arg(long, default_value = "changing")]
    kind: String,
    /// Use TiKV's raft as the engine (requires the `judge` feature).
    #[arg(long)]
    judge: bool,
    /// Measure failover time instead, with this many runs per cause.
    #[arg(long)]
    failover: Option<u64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.judge {
        #[cfg(feature = "judge")]
        return run::<Judge>(&arguments);
        #[cfg(not(feature = "judge"))]
        {
            eprintln!("the reference engine is not compiled in; add --features judge");
            return ExitCode::FAILURE;
        }
    }
    run::<Replica>(&arguments)
}

fn run<E: Engine>(arguments: &Arguments) -> ExitCode {
    if let Some(count) = arguments.failover {
        println!(
            "| engine | members | cause | elected p50 | p99 | max ms | served p50 | p99 | max ms \
             | worlds |"
        );
        println!("|---|--:|---|--:|--:|--:|--:|--:|--:|--:|");
        for end in End::ALL {
            let (elected, served) = failover::<E>(end, arguments.members, count);
            let ms = |times: &[u64]| {
                [50, 99, 100].map(|percent| percentile(times, percent) as f64 / 1000.0)
            };
            let ([a, b, c], [d, e, f]) = (ms(&elected), ms(&served));
            println!(
                "| {} | {} | {end:?} | {a:.1} | {b:.1} | {c:.1} | {d:.1} | {e:.1} | {f:.1} | {} |",
                E::NAME,
                arguments.members,
                served.len()
            );
        }
        return ExitCode::SUCCESS;
    }
    let Some(plan) = Plan::kind(&arguments.kind) else {
        eprintln!("unknown fault profile {:?}", arguments.kind);
        return ExitCode::FAILURE;
    };
    let (broken, tally) =
        run_seeds::<E>(arguments.seed, arguments.seeds, arguments.threads, |seed| {
            plan(seed, arguments.members)
        });
    for (seed, broken) in &broken {
        let judge = if arguments.judge {
            " --features judge"
        } else {
            ""
        };
        let flag = if arguments.judge { " --judge" } else { "" };
        eprintln!("seed {seed}: {broken}");
        eprintln!(
            "replay: cargo run --release -p tiebeam_sim{judge} --bin leadership -- --seed {seed} \
             --members {} --kind {}{flag}",
            arguments.members, arguments.kind
        );
    }
    let share = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    println!(
        "| engine | members | worlds | violations | crashes | elections | commits | reads | \
         abandoned | messages per commit | bytes per message | time under a lease |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|");
    println!(
        "| {} | {} | {} | {} | {} | {} | {} | {} | {} | {:.1} | {:.0} | {:.1} % |",
        E::NAME,
        arguments.members,
        arguments.seeds,
        broken.len(),
        tally.crashes,
        tally.elections,
        tally.commits,
        tally.reads,
        tally.unknown,
        share(tally.sent, tally.commits),
        share(tally.bytes, tally.sent),
        100.0 * share(tally.leased, tally.time),
    );
    println!(
        "snapshots installed {}, restored at start {}; membership changes {}, rejected as \
         concurrent {}, joint configurations left by another leader {}, leaders removed {}; disks \
         lost {}, writes failed {}, crashes before a write was reported {}, messages to lost \
         members {}",
        tally.installed,
        tally.resumed,
        tally.changed,
        tally.collided,
        tally.left_by_others,
        tally.removed_leaders,
        tally.wiped,
        tally.failed_writes,
        tally.untold,
        tally.misdirected,
    );
    println!(
        "{} of {} seeds passed",
        arguments.seeds - broken.len() as u64,
        arguments.seeds
    );
    if broken.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
