//! `bin/bench start`: startup time and idle memory of `tiebeam node`.

use std::error::Error;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use tiebeam_bench::COOKIE;
use tiebeam_bench::memory::{Memory, anonymous, resident};
use tiebeam_bench::options::Options;
use tiebeam_bench::process::{ChildProcess, Epmd};
use tiebeam_bench::report::{exit_code, median, print_summary};

/// Idle time before memory is sampled.
const IDLE_TIME: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    exit_code(run())
}

fn run() -> Result<(), Box<dyn Error>> {
    let options = &Options::parse()?;
    let epmd = Epmd::start()?;
    let (mut rust, mut beam) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let mut program = epmd.command(&options.program);
        program.args(["node", "--name", "rust@127.0.0.1", "--cookie", COOKIE]);
        rust.push(measure("tiebeam node", &mut program)?);
        let mut erl = epmd.erl("beam@127.0.0.1", &options.ebin, "dist_bench:server()");
        beam.push(measure("erl", &mut erl)?);
    }
    let (ready, memory): (Vec<f64>, Vec<Memory>) = rust.into_iter().unzip();
    let (beam_ready, beam_memory): (Vec<f64>, Vec<Memory>) = beam.into_iter().unzip();
    println!("Medians of {} rounds, lowest to highest", options.rounds);
    print_summary("tiebeam node, ready after", " ms", &ready);
    print_summary("tiebeam node, idle memory", " MB", &resident(&memory));
    println!(
        "{:.1} MB of it is anonymous memory.",
        median(&anonymous(&memory))
    );
    println!(
        "erl is ready after {:.0} ms and uses {:.1} MB, {:.1} MB of it anonymous.",
        median(&beam_ready),
        median(&resident(&beam_memory)),
        median(&anonymous(&beam_memory))
    );
    Ok(())
}

/// Returns the startup time in milliseconds and the idle memory usage.
fn measure(name: &str, command: &mut Command) -> Result<(f64, Memory), Box<dyn Error>> {
    let start = Instant::now();
    let running = ChildProcess::start(name, command)?.ready()?;
    let ready = start.elapsed();
    std::thread::sleep(IDLE_TIME);
    Ok((ready.as_secs_f64() * 1000.0, Memory::of(running.id())?))
}
