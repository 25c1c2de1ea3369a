//! The OS signals that request a shutdown.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Returns a future that waits for SIGTERM or Ctrl-C, and yields the signal's name.
///
/// The handlers are installed by this call, not by the first poll, so call it first to catch a
/// signal during startup. From then on, these signals no longer terminate the process, even if the
/// future is dropped. Each call returns a future of its own, and a signal completes all of them.
///
/// # Errors
/// The OS refused to install a handler.
///
/// # Panics
/// Outside a Tokio runtime with I/O enabled.
pub fn shutdown_signal() -> io::Result<ShutdownSignal> {
    #[cfg(unix)]
    use tokio::signal::unix::{SignalKind, signal};

    Ok(ShutdownSignal {
        #[cfg(unix)]
        terminate: signal(SignalKind::terminate())?,
        #[cfg(unix)]
        interrupt: signal(SignalKind::interrupt())?,
        #[cfg(windows)]
        interrupt: tokio::signal::windows::ctrl_c()?,
    })
}

/// The future of [`shutdown_signal`]. In a `select!` loop, await it by `&mut`.
#[derive(Debug)]
#[must_use = "the process ignores SIGTERM and Ctrl-C unless this is awaited"]
#[non_exhaustive]
pub struct ShutdownSignal {
    #[cfg(unix)]
    terminate: tokio::signal::unix::Signal,
    #[cfg(unix)]
    interrupt: tokio::signal::unix::Signal,
    #[cfg(windows)]
    interrupt: tokio::signal::windows::CtrlC,
}

impl Future for ShutdownSignal {
    type Output = &'static str;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<&'static str> {
        // Unconstrained, so that a busy future in the same `select!` cannot starve the signal by
        // spending the task's budget.
        let received = std::future::poll_fn(|cx| {
            #[cfg(unix)]
            if self.terminate.poll_recv(cx).is_ready() {
                return Poll::Ready("SIGTERM");
            }
            self.interrupt.poll_recv(cx).map(|_| "SIGINT")
        });
        Pin::new(&mut tokio::task::coop::unconstrained(received)).poll(cx)
    }
}
