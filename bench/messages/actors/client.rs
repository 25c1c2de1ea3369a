//! The client workload, shared by all systems: calls and casts to a server that adds numbers.

use std::error::Error;
use std::time::{Duration, Instant};

use crate::CALLERS;

/// Poll interval while waiting for all casts to arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A client's handle to the server.
pub trait Sum: Clone + Send + Sync + 'static {
    /// Adds a number and returns the sum.
    fn call(&self, number: u64) -> impl Future<Output = Result<u64, String>> + Send;

    /// Adds a number without waiting for a reply.
    fn cast(&self, number: u64) -> Result<(), String>;
}

/// Runs the workload and prints the results.
pub async fn measure(sum: &impl Sum, calls: u64) -> Result<(), Box<dyn Error>> {
    let initial = sum.call(0).await?;
    one_at_a_time(sum, calls / 20).await?;
    let start = Instant::now();
    one_at_a_time(sum, calls).await?;
    print("one", calls, start);

    let start = Instant::now();
    let callers: Vec<_> = (0..CALLERS)
        .map(|_| {
            let sum = sum.clone();
            tokio::spawn(async move { one_at_a_time(&sum, 4 * calls / CALLERS).await })
        })
        .collect();
    for caller in callers {
        caller.await??;
    }
    print("many", 4 * calls, start);

    let casts = 10 * calls;
    let before = sum.call(0).await?;
    let expected = calls / 20 + calls + 4 * calls / CALLERS * CALLERS;
    assert_eq!(before - initial, expected, "the server missed calls");
    let start = Instant::now();
    for _ in 0..casts {
        sum.cast(1)?;
    }
    // With ractor a call may overtake casts.
    while sum.call(0).await? - before < casts {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    print("casts", casts, start);
    Ok(())
}

async fn one_at_a_time(sum: &impl Sum, calls: u64) -> Result<(), String> {
    for _ in 0..calls {
        sum.call(1).await?;
    }
    Ok(())
}

fn print(figure: &str, messages: u64, start: Instant) {
    println!(
        "{figure} {}",
        messages as f64 / start.elapsed().as_secs_f64()
    );
}
