//! `bin/bench actors`: calls and casts to a typed actor on another Rust node, with Tiebeam and with
//! ractor_cluster.
//!
//! Each round measures the systems in turn, each with a fresh pair of OS processes. The result is
//! the median of the per-round ratios to ractor. The floor bounds what any node can achieve on this
//! machine.

mod client;
mod floor;
mod peer;
mod tiebeam;

use std::error::Error;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, ExitCode};

use tiebeam_bench::COOKIE;
use tiebeam_bench::process::ChildProcess;
use tiebeam_bench::report::{exit_code, median, print_summary};
use tokio::io::AsyncReadExt;

/// Number of concurrent callers.
const CALLERS: u64 = 64;

const SYSTEMS: [&str; 3] = ["tiebeam", "ractor", "floor"];

const USAGE: &str = "bin/bench actors [--rounds N] [--calls N]";

/// Messages per second for sequential calls, concurrent calls and casts.
type Measurements = [f64; 3];

/// Each measurement's key in the client output, and its label.
const METRICS: [(&str, &str); 3] = [
    ("one", "one call at a time"),
    ("many", "64 callers"),
    ("casts", "casts"),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    exit_code(match words[..] {
        [
            system @ ("tiebeam" | "ractor" | "floor"),
            role @ ("server" | "client"),
            port,
            calls,
        ] => node(system, role, port, calls),
        _ => options(&words).and_then(|(rounds, calls)| compare(rounds, calls)),
    })
}

/// Parses the round and call counts.
fn options(words: &[&str]) -> Result<(u64, u64), Box<dyn Error>> {
    let (mut rounds, mut calls) = (5, 20_000);
    for pair in words.chunks(2) {
        match (pair[0], pair.get(1).map(|number| number.parse())) {
            ("--rounds", Some(Ok(number @ 1..))) => rounds = number,
            // Each caller makes at least one call.
            ("--calls", Some(Ok(number @ CALLERS..))) => calls = number,
            _ => return Err(USAGE.into()),
        }
    }
    Ok((rounds, calls))
}

/// Runs a system's client, or its server until stdin closes.
#[tokio::main]
async fn node(system: &str, role: &str, port: &str, calls: &str) -> Result<(), Box<dyn Error>> {
    let (port, calls) = (port.parse()?, calls.parse()?);
    match (system, role) {
        ("tiebeam", "server") => tiebeam::serve(port).await?,
        ("tiebeam", _) => return tiebeam::measure(port, calls).await,
        ("floor", "server") => floor::serve(port)?,
        ("floor", _) => return floor::measure(port, calls).await,
        (_, "server") => peer::serve(port).await?,
        _ => return peer::measure(port, calls).await,
    }
    println!("ready");
    let mut nothing = [0];
    while tokio::io::stdin().read(&mut nothing).await? > 0 {}
    // No system has anything to clean up.
    std::process::exit(0);
}

fn compare(rounds: u64, calls: u64) -> Result<(), Box<dyn Error>> {
    let mut measured: [Vec<Measurements>; 3] = Default::default();
    for round in 0..rounds as usize {
        // Rotate which system runs first.
        for turn in 0..SYSTEMS.len() {
            let index = (round + turn) % SYSTEMS.len();
            measured[index].push(figures(SYSTEMS[index], calls)?);
        }
    }
    let [own, peer, floor] = measured;
    println!("{calls} calls, {CALLERS} callers, medians of {rounds} rounds: messages per second");
    for (index, (_, what)) in METRICS.iter().enumerate() {
        let rate = |rounds: &[Measurements]| {
            median(&rounds.iter().map(|own| own[index]).collect::<Vec<_>>())
        };
        println!(
            "{what:<20} Tiebeam {:>9.0}   ractor {:>9.0}   floor {:>9.0}",
            rate(&own),
            rate(&peer),
            rate(&floor)
        );
    }
    println!("\nRatio to ractor_cluster 0.16 in the same round: median, lowest to highest");
    for (index, (_, what)) in METRICS.iter().enumerate() {
        let ratios = |rounds: &[Measurements]| -> Vec<f64> {
            let pairs = rounds.iter().zip(&peer);
            pairs.map(|(own, peer)| own[index] / peer[index]).collect()
        };
        print_summary(what, "x", &ratios(&own));
        print_summary("  the floor", "x", &ratios(&floor));
    }
    Ok(())
}

/// Runs the two nodes of a system once, and returns its figures.
fn figures(system: &str, calls: u64) -> Result<Measurements, Box<dyn Error>> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port();
    let start = |role| {
        let mut program = Command::new(std::env::current_exe()?);
        program.args([system, role, &port.to_string(), &calls.to_string()]);
        ChildProcess::start(&format!("the {role} on {system}"), &mut program)
    };
    let server = start("server")?.ready()?;
    let client = start("client")?;
    let mut figures = Measurements::default();
    for (figure, (name, ..)) in figures.iter_mut().zip(METRICS) {
        let line = client.line()?;
        let number = line
            .strip_prefix(name)
            .ok_or_else(|| format!("expected `{name}` and a number, got `{line}`"))?;
        *figure = number.trim().parse()?;
    }
    client.stop()?;
    server.stop()?;
    Ok(figures)
}
