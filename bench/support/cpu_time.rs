//! Process CPU time, read from Linux's `/proc`.

use std::error::Error;

/// Clock ticks per second in `/proc`.
const TICKS: f64 = 100.0;

/// CPU time of all threads, in seconds.
#[derive(Clone, Copy, Default)]
pub struct CpuTime {
    /// Time in user mode.
    pub user: f64,
    /// Time in kernel mode.
    pub system: f64,
}

impl CpuTime {
    /// Returns the total CPU time of these processes.
    pub fn of(processes: impl IntoIterator<Item = u32>) -> Result<Self, Box<dyn Error>> {
        let mut sum = Self::default();
        for process in processes {
            let path = format!("/proc/{process}/stat");
            let text = std::fs::read_to_string(&path)?;
            // The command name is in parentheses and may contain spaces.
            let fields = text.rsplit_once(')').map_or("", |(_name, fields)| fields);
            let mut times = fields.split_whitespace().skip(11);
            for seconds in [&mut sum.user, &mut sum.system] {
                let ticks = times
                    .next()
                    .ok_or_else(|| format!("no CPU times in {path}"))?;
                *seconds += ticks.parse::<f64>()? / TICKS;
            }
        }
        Ok(sum)
    }
}
