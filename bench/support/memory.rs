//! Process memory usage, read from Linux's `/proc`.

use std::error::Error;

/// Memory usage of a process, in megabytes.
#[derive(Clone, Copy)]
pub struct Memory {
    /// Resident set size, including executable and library pages.
    pub resident: f64,
    /// Anonymous memory: the cost of one more process, which shares the executable's pages.
    pub anonymous: f64,
}

impl Memory {
    pub fn of(process: u32) -> Result<Self, Box<dyn Error>> {
        let path = format!("/proc/{process}/smaps_rollup");
        let text = std::fs::read_to_string(&path)?;
        let megabytes = |field: &str| -> Result<f64, Box<dyn Error>> {
            let kilobytes = text
                .lines()
                .find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"))
                .ok_or_else(|| format!("missing `{field}` in {path}"))?;
            Ok(kilobytes.trim().parse::<f64>()? / 1024.0)
        };
        Ok(Self {
            resident: megabytes("Rss:")?,
            // `Private_Dirty` would count the pages of a newly built executable that is not yet
            // flushed to disk.
            anonymous: megabytes("Anonymous:")?,
        })
    }
}

/// Returns the resident set size of each sample.
pub fn resident(all: &[Memory]) -> Vec<f64> {
    all.iter().map(|memory| memory.resident).collect()
}

pub fn anonymous(all: &[Memory]) -> Vec<f64> {
    all.iter().map(|memory| memory.anonymous).collect()
}
