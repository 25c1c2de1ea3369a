//! Compares throughput and round-trip time for BEAM to BEAM, Rust to BEAM and Rust to Rust.

use std::error::Error;
use std::process::Command;

use tiebeam_bench::options::Options;
use tiebeam_bench::process::{ChildProcess, Epmd};
use tiebeam_bench::report::{median, print_summary};

/// Node names of the servers.
pub const BEAM_SERVER: &str = "beam_server@127.0.0.1";
pub const RUST_SERVER: &str = "rust_server@127.0.0.1";

/// The results of one client run.
#[derive(Clone, Copy)]
struct Measurements {
    /// Messages per second.
    send: f64,
    /// Messages per second.
    receive: f64,
    /// Round-trip time in microseconds. A Rust client measures it from a Tokio task.
    ping: f64,
    /// The same from a process on the node's schedulers.
    process_ping: f64,
}

/// A client and a server.
#[derive(Clone, Copy, PartialEq)]
enum Pair {
    BeamBeam,
    RustBeam,
    RustRust,
    ErlDistBeam,
}

impl Pair {
    fn name(self) -> &'static str {
        match self {
            Self::BeamBeam => "BEAM - BEAM",
            Self::RustBeam => "Rust - BEAM",
            Self::RustRust => "Rust - Rust",
            Self::ErlDistBeam => "erl_dist - BEAM",
        }
    }

    fn client(self, epmd: &Epmd, options: &Options) -> Result<Command, Box<dyn Error>> {
        let (messages, pings) = (options.messages.to_string(), options.pings.to_string());
        Ok(match self {
            Self::BeamBeam => {
                let call = format!("dist_bench:client('{BEAM_SERVER}', {messages}, {pings})");
                epmd.erl("beam_client@127.0.0.1", &options.ebin, &call)
            }
            Self::RustBeam => epmd.rust(&["client", BEAM_SERVER, &messages, &pings])?,
            Self::RustRust => epmd.rust(&["client", RUST_SERVER, &messages, &pings])?,
            Self::ErlDistBeam => {
                // Cargo puts both binaries in the same directory.
                let program = std::env::current_exe()?.with_file_name("erl_dist_client");
                let mut command = epmd.command(program);
                command.args([BEAM_SERVER, &messages, &pings]);
                command
            }
        })
    }

    fn measure(self, epmd: &Epmd, options: &Options) -> Result<Measurements, Box<dyn Error>> {
        let client = ChildProcess::start(self.name(), &mut self.client(epmd, options)?)?;
        let (send, receive) = (figure(&client, "send")?, figure(&client, "receive")?);
        let ping = figure(&client, "ping")?;
        let process_ping = match self {
            Self::RustBeam | Self::RustRust => figure(&client, "process_ping")?,
            Self::BeamBeam | Self::ErlDistBeam => ping,
        };
        client.stop()?;
        Ok(Measurements {
            send,
            receive,
            ping,
            process_ping,
        })
    }
}

/// Parses the client's next output line, which must be `name` followed by a number.
fn figure(client: &ChildProcess, name: &str) -> Result<f64, Box<dyn Error>> {
    let line = client.line()?;
    match line.split_once(' ') {
        Some((word, number)) if word == name => Ok(number.parse()?),
        _ => Err(format!("expected `{name}` and a number, got `{line}`").into()),
    }
}

pub fn run() -> Result<(), Box<dyn Error>> {
    let options = &Options::parse()?;
    let mut pairs = vec![Pair::BeamBeam, Pair::RustBeam, Pair::RustRust];
    if options.peers {
        pairs.push(Pair::ErlDistBeam);
    }
    let mut rounds: Vec<Vec<Measurements>> = vec![Vec::new(); pairs.len()];
    let epmd = Epmd::start()?;
    for round in 0..options.rounds {
        let server = "dist_bench:server()";
        let mut server = epmd.erl(BEAM_SERVER, &options.ebin, server);
        let beam = ChildProcess::start("the BEAM server", &mut server)?.ready()?;
        let rust = ChildProcess::start("the Rust server", &mut epmd.rust(&["server"])?)?.ready()?;
        // Rotate the order so that no pair always runs first.
        for turn in 0..pairs.len() {
            let index = (round + turn) % pairs.len();
            rounds[index].push(pairs[index].measure(&epmd, options)?);
        }
        rust.stop()?;
        beam.stop()?;
    }
    let of = |pair| {
        let index = pairs.iter().position(|&other| other == pair);
        index.map_or(&[][..], |index| &rounds[index][..])
    };
    print_medians(&pairs, &rounds, options);
    let ratios = |pair, figure: fn(&Measurements) -> f64| -> Vec<f64> {
        let base = of(Pair::BeamBeam);
        of(pair)
            .iter()
            .zip(base)
            .map(|(own, base)| figure(own) / figure(base))
            .collect()
    };
    println!("\nRatio to BEAM - BEAM in the same round: median, lowest to highest");
    for (what, pair, figure) in RATIOS {
        print_summary(what, "x", &ratios(*pair, *figure));
    }
    if options.peers {
        let erl_dist = Pair::ErlDistBeam;
        println!(
            "\nerl_dist 0.8: send {:.2}x, receive {:.2}x, round trip {:.2}x",
            median(&ratios(erl_dist, |figures| figures.send)),
            median(&ratios(erl_dist, |figures| figures.receive)),
            median(&ratios(erl_dist, |figures| figures.ping)),
        );
        println!(
            "edp_node 0.16 is not measured: it cannot connect to OTP 25.2.3, \
             and only supports epmd on port 4369."
        );
    }
    Ok(())
}

/// A ratio's label, pair and metric.
type Row = (&'static str, Pair, fn(&Measurements) -> f64);

const RATIOS: &[Row] = &[
    ("Rust to BEAM, messages/s", Pair::RustBeam, |figures| {
        figures.send
    }),
    ("BEAM to Rust, messages/s", Pair::RustBeam, |figures| {
        figures.receive
    }),
    ("round trip from a task", Pair::RustBeam, |figures| {
        figures.ping
    }),
    ("round trip from a process", Pair::RustBeam, |figures| {
        figures.process_ping
    }),
    ("Rust to Rust, messages/s", Pair::RustRust, |figures| {
        figures.send
    }),
];

fn print_medians(pairs: &[Pair], rounds: &[Vec<Measurements>], options: &Options) {
    println!(
        "{} messages `{{msg, I, <<\"hello world\">>}}`, {} pings, medians of {} rounds",
        options.messages, options.pings, options.rounds
    );
    println!(
        "{:<18} {:>14} {:>14} {:>16}",
        "client - server", "send 1000/s", "receive 1000/s", "round trip us"
    );
    for (pair, figures) in pairs.iter().zip(rounds) {
        let median_of = |figure: fn(&Measurements) -> f64| {
            median(&figures.iter().map(figure).collect::<Vec<_>>())
        };
        println!(
            "{:<18} {:>14.0} {:>14.0} {:>16.1}",
            pair.name(),
            median_of(|figures| figures.send) / 1000.0,
            median_of(|figures| figures.receive) / 1000.0,
            median_of(|figures| figures.ping),
        );
    }
}
