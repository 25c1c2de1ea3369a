//! `cargo run -p tiebeam_sim -- --seed 42` simulates one cluster and prints its transcript. The
//! `figures` subcommand prints the measurements.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tiebeam_sim::figures::{self, Size};
use tiebeam_sim::{Plan, World};

/// Runs Tiebeam clusters in virtual time and checks their properties.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    what: Option<Command>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds to run. With more than one, only failures and a summary are printed.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
}

#[derive(Subcommand)]
enum Command {
    /// Measures the membership protocol and prints a table.
    Figures {
        /// Figures to measure (default: all).
        numbers: Vec<u32>,
        /// Use few seeds and small clusters.
        #[arg(long)]
        short: bool,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let good = match arguments.what {
        Some(Command::Figures { numbers, short }) => {
            print_figures(&numbers, if short { Size::Short } else { Size::Full })
        }
        None => run_seeds(arguments.seed, arguments.seeds),
    };
    if good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn print_figures(numbers: &[u32], size: Size) -> bool {
    let mut missed = 0;
    println!("| # | scenario | bound | measured | |\n|---|---|---|---|---|");
    for (number, measure) in figures::ALL {
        if numbers.is_empty() || numbers.contains(&number) {
            for figure in measure(size) {
                println!("{figure}");
                missed += u32::from(!figure.holds);
            }
        }
    }
    if missed > 0 {
        eprintln!("{missed} bounds missed");
    }
    missed == 0
}

fn run_seeds(first: u64, count: u64) -> bool {
    if count == 1 {
        let mut world = World::new(Plan::random(first));
        let outcome = world.run();
        print!("{}", world.transcript());
        if let Err(violation) = outcome {
            eprintln!("seed {first}, at {}: {violation}", world.now());
            return false;
        }
        println!("seed {first} passed");
        return true;
    }
    let (violation, counters) = tiebeam_sim::run_seeds(first, count);
    for failure in &violation {
        eprintln!("{failure}");
    }
    println!("{counters:#?}");
    println!("{} of {count} seeds passed", count - violation.len() as u64);
    violation.is_empty()
}
