//! Prints results.

use std::error::Error;
use std::process::ExitCode;

/// Returns the median, or NaN if `values` is empty.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        length if length % 2 == 1 => sorted[length / 2],
        length => (sorted[length / 2 - 1] + sorted[length / 2]) / 2.0,
    }
}

/// Prints the median and the range of `values`.
pub fn print_summary(label: &str, unit: &str, values: &[f64]) {
    let value = median(values);
    let low = values.iter().copied().fold(f64::INFINITY, f64::min);
    let high = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    println!("{label:<28} {value:>7.2}{unit:<3} ({low:.2} to {high:.2})");
}

/// Prints a benchmark's error, if any, and returns its exit code.
pub fn exit_code(result: Result<(), Box<dyn Error>>) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    eprintln!("bench: {error}");
    ExitCode::from(2)
}
