//! Reads a value from standard input.
//!
//! A dash is also a valid value, and a script that stores one may have inherited any input. So a
//! dash stands for standard input only if that has something for this command.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek as _};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

const ESCAPE: &str = "put -- before a dash that is meant as the value";

/// The paths by which an option such as `--cookie-file` reads standard input.
const PATHS: [&str; 3] = ["/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];

/// Polling interval for a pipe that another program has made non-blocking.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns up to `limit` bytes of standard input, or `None` if it has nothing for this command.
/// A pipe has until `wait` to send its first byte.
pub(super) async fn read(limit: usize, wait: Duration) -> io::Result<Option<Vec<u8>>> {
    let Ok(mut stdin) = stdin() else {
        return Ok(None);
    };
    let kind = stdin.metadata()?.file_type();
    if !(kind.is_file() || is_pipe(kind)) || is_read_by_option() {
        return Ok(None);
    }
    // For example by a shell's loop over its lines.
    if kind.is_file() && stdin.stream_position()? > 0 {
        return Ok(keep_dash("another program is reading it"));
    }
    let mut input = Blocking(stdin).take(1);
    let first = spawn_blocking(move || {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes).map(|_| (input, bytes))
    });
    // An inherited pipe may stay open and silent forever.
    let Ok(first) = timeout(wait, first).await else {
        return Ok(keep_dash(
            "nothing arrived in time; raise --timeout for a slow program",
        ));
    };
    let (mut input, mut bytes) = match first? {
        Ok(first) => first,
        Err(error) => return Ok(keep_dash(&format!("reading it failed: {error}"))),
    };
    if bytes.is_empty() && !kind.is_file() {
        return Ok(keep_dash("the pipe is empty"));
    }
    input.set_limit(limit.saturating_sub(bytes.len()) as u64);
    let mut rest = spawn_blocking(move || input.read_to_end(&mut bytes).map(|_| bytes));
    let bytes = match timeout(wait, &mut rest).await {
        Ok(bytes) => bytes??,
        Err(_) => {
            warn!("still waiting for the end of standard input; {ESCAPE}");
            rest.await??
        }
    };
    if bytes.is_empty() || is_inherited_pipe() {
        warn!(
            "the value is the {} bytes of standard input; {ESCAPE}",
            bytes.len()
        );
    }
    Ok(Some(bytes))
}

fn keep_dash(reason: &str) -> Option<Vec<u8>> {
    warn!("the value is a dash, and not standard input, because {reason}; {ESCAPE}");
    None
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

/// Whether the parent has the same pipe, which may then hold its script or the lines of its loop.
/// Only Linux shows that.
fn is_inherited_pipe() -> bool {
    #[cfg(unix)]
    let parent = std::os::unix::process::parent_id();
    #[cfg(not(unix))]
    let parent = 0;
    // The link of a file is its absolute path, and that of a pipe is `pipe:[inode]`.
    fs::read_link("/proc/self/fd/0").is_ok_and(|own| {
        own.is_relative()
            && fs::read_link(format!("/proc/{parent}/fd/0")).is_ok_and(|other| other == own)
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

/// Some shells and runtimes, such as ksh and Node.js, make their pipes of sockets.
#[cfg(unix)]
fn is_pipe(kind: fs::FileType) -> bool {
    use std::os::unix::fs::FileTypeExt as _;
    kind.is_fifo() || kind.is_socket()
}

#[cfg(not(unix))]
fn is_pipe(_kind: fs::FileType) -> bool {
    false
}
