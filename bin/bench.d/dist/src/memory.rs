//! The memory of a process, from Linux.

use std::error::Error;

/// Megabytes of a process.
#[derive(Clone, Copy)]
pub struct Memory {
    /// All that is in memory, with the pages of the program and of libraries.
    pub resident: f64,
    /// What the process has written: the price of one more, which finds the program in memory.
    pub own: f64,
}

impl Memory {
    pub fn of(process: u32) -> Result<Self, Box<dyn Error>> {
        let path = format!("/proc/{process}/smaps_rollup");
        let text = std::fs::read_to_string(&path)?;
        let megabytes = |field: &str| -> Result<f64, Box<dyn Error>> {
            let kilobytes = text
                .lines()
                .find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"))
                .ok_or_else(|| format!("{path} does not tell {field}"))?;
            Ok(kilobytes.trim().parse::<f64>()? / 1024.0)
        };
        Ok(Self {
            resident: megabytes("Rss:")?,
            // `Private_Dirty` would count the pages of a program that was built a moment ago, and is not on disk yet.
            own: megabytes("Anonymous:")?,
        })
    }
}

/// The figures of one kind, of all these.
pub fn resident(all: &[Memory]) -> Vec<f64> {
    all.iter().map(|memory| memory.resident).collect()
}

pub fn own(all: &[Memory]) -> Vec<f64> {
    all.iter().map(|memory| memory.own).collect()
}
