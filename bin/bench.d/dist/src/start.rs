//! `bin/bench start`: startup time and idle memory of `tiebeam node`.

use std::error::Error;
use std::time::{Duration, Instant};

use crate::memory::{Memory, own, resident};
use crate::report::{Goal, median};
use crate::running::{Epmd, Running};
use crate::{COOKIE, Options};

/// Idle time before memory is sampled.
const REST: Duration = Duration::from_secs(1);

/// Runs the benchmark and returns whether every goal is met.
pub fn run(options: &Options) -> Result<bool, Box<dyn Error>> {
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
    let met = [
        Goal::AtMost(100.0).check("tiebeam node, ready after", " ms", &ready),
        Goal::AtMost(10.0).check("tiebeam node, idle memory", " MB", &resident(&memory)),
    ];
    println!("{:.1} MB of it is anonymous memory.", median(&own(&memory)));
    println!(
        "erl is ready after {:.0} ms and uses {:.1} MB, {:.1} MB of it anonymous.",
        median(&beam_ready),
        median(&resident(&beam_memory)),
        median(&own(&beam_memory))
    );
    Ok(met == [true; 2])
}

/// Returns the startup time in milliseconds and the idle memory usage.
fn measure(
    name: &str,
    command: &mut std::process::Command,
) -> Result<(f64, Memory), Box<dyn Error>> {
    let start = Instant::now();
    let running = Running::start(name, command)?.ready()?;
    let ready = start.elapsed();
    std::thread::sleep(REST);
    Ok((ready.as_secs_f64() * 1000.0, Memory::of(running.id())?))
}
