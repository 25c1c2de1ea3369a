//! The processor time of processes, from Linux.

use std::error::Error;

/// The units of `/proc` in a second.
const TICKS: f64 = 100.0;

/// Seconds of processor time, of all threads.
#[derive(Clone, Copy, Default)]
pub struct ProcessorTime {
    /// In the programs' own code.
    pub user: f64,
    /// In Linux, on their behalf.
    pub system: f64,
}

impl ProcessorTime {
    /// Returns the time that these processes have taken together.
    pub fn of(processes: impl IntoIterator<Item = u32>) -> Result<Self, Box<dyn Error>> {
        let mut sum = Self::default();
        for process in processes {
            let path = format!("/proc/{process}/stat");
            let text = std::fs::read_to_string(&path)?;
            // The name of the program stands in brackets, and may have spaces.
            let fields = text.rsplit_once(')').map_or("", |(_name, fields)| fields);
            let mut times = fields.split_whitespace().skip(11);
            for seconds in [&mut sum.user, &mut sum.system] {
                let ticks = times.next().ok_or_else(|| format!("{path} has no times"))?;
                *seconds += ticks.parse::<f64>()? / TICKS;
            }
        }
        Ok(sum)
    }
}
