//! Reports tests that need a network feature which the machine lacks.

use std::fmt::Display;
use std::io::Write;
use std::net::{IpAddr, TcpListener};

/// Whether the host has this address. Reports a skipped test if not.
pub(crate) fn can_bind(ip: impl Into<IpAddr>) -> bool {
    let ip = ip.into();
    TcpListener::bind((ip, 0))
        .inspect_err(|error| skip(format_args!("failed to bind {ip}: {error}")))
        .is_ok()
}

/// Reports that the calling test does not run.
///
/// # Panics
///
/// Panics in the full tier, which must run every test.
pub(crate) fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let full = std::env::var_os("TIEBEAM_FULL").is_some();
    assert!(!full, "{test} cannot run: {reason}");
    // The test harness would capture `eprintln!` and hide the line.
    let line = format!("\nSkipped {test}: {reason}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
