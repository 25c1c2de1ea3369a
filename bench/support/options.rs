//! The options of `dist`, `start` and `mesh`.

use std::path::PathBuf;

const USAGE: &str = "\
bin/bench dist  [--rounds N] [--messages N] [--pings N] [--peers]
bin/bench start [--rounds N]
bin/bench mesh  [--nodes N] [--peers]";

/// Command-line options.
pub struct Options {
    pub rounds: usize,
    pub messages: u64,
    pub pings: u64,
    pub peers: bool,
    pub nodes: usize,
    pub ebin: PathBuf,
    pub program: PathBuf,
}

impl Options {
    pub fn parse() -> Result<Self, String> {
        let mut arguments = std::env::args().skip(1);
        let mut options = Self {
            rounds: 5,
            messages: 1_000_000,
            pings: 20_000,
            peers: false,
            nodes: 50,
            ebin: PathBuf::new(),
            program: PathBuf::new(),
        };
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
            let number = |text: String| match text.parse() {
                Ok(number @ 1..) => Ok(number),
                _ => Err(format!("{text} is not a positive number")),
            };
            match argument.as_str() {
                "--rounds" => options.rounds = number(value()?)? as usize,
                // Clients warm up with 1/20 of the count.
                "--messages" => options.messages = number(value()?)?.max(20),
                "--pings" => options.pings = number(value()?)?.max(20),
                "--nodes" => options.nodes = number(value()?)? as usize,
                "--peers" => options.peers = true,
                "--ebin" => options.ebin = value()?.into(),
                "--program" => options.program = value()?.into(),
                other => return Err(format!("unknown option {other}\n{USAGE}")),
            }
        }
        Ok(options)
    }
}
