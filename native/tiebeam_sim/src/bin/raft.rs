//! Simulates Raft groups in virtual time:
//! `cargo run --release -p tiebeam_sim --bin raft -- --seed 42`.

use std::process::ExitCode;

use clap::Parser;
use tiebeam_core::raft::Replica;
#[cfg(feature = "judge")]
use tiebeam_sim::raft::ReferenceEngine;
use tiebeam_sim::raft::figures::{FailoverCause, failover, percentile};
use tiebeam_sim::raft::{Engine, Plan, run_seeds};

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
    /// Fault profile: random, elections, changing, copies, targeted, or one of those that targeted
    /// cycles through: votes, leases, churn, stalls, snapshots, links, hints.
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
        return run::<ReferenceEngine>(&arguments);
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
        for end in FailoverCause::ALL {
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
    let (violation, counters) =
        run_seeds::<E>(arguments.seed, arguments.seeds, arguments.threads, |seed| {
            plan(seed, arguments.members)
        });
    for (seed, violation) in &violation {
        let features = if arguments.judge {
            " --features judge"
        } else {
            ""
        };
        let flag = if arguments.judge { " --judge" } else { "" };
        eprintln!("seed {seed}: {violation}");
        eprintln!(
            "replay: cargo run --release -p tiebeam_sim{features} --bin raft -- --seed \
             {seed} --members {} --kind {}{flag}",
            arguments.members, arguments.kind
        );
    }
    let share = |part: u64, total: u64| part as f64 / total.max(1) as f64;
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
        violation.len(),
        counters.crashes,
        counters.elections,
        counters.commits,
        counters.reads,
        counters.unknown,
        share(counters.sent, counters.commits),
        share(counters.bytes, counters.sent),
        100.0 * share(counters.leased, counters.time),
    );
    println!(
        "snapshots installed {}, restored at start {}; membership changes {}, rejected as \
         concurrent {}, joint configurations left by another leader {}, leaders removed {}; disks \
         lost {}, writes failed {}, crashes before a write was reported {}, messages to lost \
         members {}",
        counters.installed,
        counters.resumed,
        counters.changed,
        counters.collided,
        counters.left_by_others,
        counters.removed_leaders,
        counters.wiped,
        counters.failed_writes,
        counters.unconfirmed,
        counters.misdirected,
    );
    println!(
        "{} of {} seeds passed",
        arguments.seeds - violation.len() as u64,
        arguments.seeds
    );
    if violation.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
