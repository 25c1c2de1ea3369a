//! Reads a value from standard input.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _, Read, Seek as _};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

pub(super) const ESCAPE: &str = "to store a dash, write `put KEY -- -`";

/// The paths by which an option such as `--cookie-file` reads standard input.
const PATHS: [&str; 3] = ["/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];

/// Polling interval for a pipe that another program has made non-blocking.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns up to `limit` bytes of a file or a pipe. Fails if it is empty, or sends nothing within
/// `wait`, because the program that should have filled it has then probably failed.
pub(super) async fn read(limit: usize, wait: Duration) -> io::Result<Vec<u8>> {
    let mut stdin = stdin()?;
    let is_file = stdin.metadata()?.is_file();
    if stdin.is_terminal() {
        return Err(io::Error::other("it is a terminal, not a file or a pipe"));
    }
    if is_read_by_option() {
        return Err(io::Error::other("an option reads it too"));
    }
    // For example by a shell's loop over its lines.
    if is_file && stdin.stream_position()? > 0 {
        return Err(io::Error::other("another program is reading it"));
    }
    let mut input = Blocking(stdin).take(1);
    let first = spawn_blocking(move || {
        let mut bytes = Vec::new();
        match input.read_to_end(&mut bytes)? {
            0 => Err(io::Error::other(
                "it is empty; for an empty string, write `put KEY ''`",
            )),
            _ => Ok((input, bytes)),
        }
    });
    // A pipe may stay open and silent forever.
    let late = |_| io::Error::other("nothing arrived in time; raise --timeout for a slow program");
    let (mut input, mut bytes) = timeout(wait, first).await.map_err(late)???;
    input.set_limit(limit.saturating_sub(bytes.len()) as u64);
    let mut rest = spawn_blocking(move || input.read_to_end(&mut bytes).map(|_| bytes));
    match timeout(wait, &mut rest).await {
        Ok(bytes) => bytes?,
        Err(_) => {
            warn!("still waiting for the end of standard input; {ESCAPE}");
            rest.await?
        }
    }
}

fn is_read_by_option() -> bool {
    let variables = std::env::vars_os()
        .filter(|(name, _)| name.to_string_lossy().starts_with("TIEBEAM_"))
        .map(|(_, value)| value);
    let mut words = std::env::args_os().chain(variables);
    words.any(|word| {
        PATHS
            .iter()
            .any(|path| word.to_string_lossy().contains(path))
    })
}

/// Waits for data even in non-blocking mode, which all readers of a pipe share.
struct Blocking(File);

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                result => return result,
            }
        }
    }
}

/// Returns standard input without the buffer of [`io::Stdin`].
fn stdin() -> io::Result<File> {
    #[cfg(unix)]
    let owned = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned();
    #[cfg(windows)]
    let owned = std::os::windows::io::AsHandle::as_handle(&io::stdin()).try_clone_to_owned();
    owned.map(File::from)
}
