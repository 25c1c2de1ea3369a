//! Reads a value from standard input.
//!
//! A dash is also a valid value, and a script that stores one may have inherited any input. So a
//! dash stands for standard input only if that has something for this command, or is a pipe that
//! was made for it.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek as _};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

const ESCAPE: &str = "to store a dash, write `put KEY -- -`";

/// The paths by which an option such as `--cookie-file` reads standard input.
const PATHS: [&str; 3] = ["/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];

/// Polling interval for a pipe that another program has made non-blocking.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns up to `limit` bytes of standard input, or `None` if it has nothing for this command.
/// A pipe has until `wait` to send its first byte. Fails if this command's own pipe sends none.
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
        match input.read_to_end(&mut bytes)? {
            0 if is_pipe(kind) => Err(io::Error::other("the pipe is empty")),
            _ => Ok((input, bytes)),
        }
    });
    // A pipe may stay open and silent forever.
    let late = |_| io::Error::other("nothing arrived in time; raise --timeout for a slow program");
    let (mut input, mut bytes) = match timeout(wait, first).await.map_err(late).and_then(|r| r?) {
        Ok(first) => first,
        Err(error) if kind.is_file() || is_inherited_pipe() => return Ok(keep_dash(error)),
        Err(error) => return Err(io::Error::other(format!("{error}; {ESCAPE}"))),
    };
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

fn keep_dash(reason: impl Display) -> Option<Vec<u8>> {
    warn!("the value is a dash, and not standard input: {reason}; {ESCAPE}");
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

/// Whether the caller has the same pipe, which may then hold its script or the lines of its loop.
/// Only Linux shows that.
fn is_inherited_pipe() -> bool {
    let input = |pid: &str| fs::read_link(format!("/proc/{pid}/fd/0")).ok();
    // The link of a file is its absolute path, and that of a pipe is `pipe:[inode]`.
    input("self")
        .is_some_and(|own| own.is_relative() && caller().and_then(|pid| input(&pid)) == Some(own))
}

/// Returns the pid of the nearest ancestor that is not a wrapper such as `timeout`. A wrapper's
/// command line ends with this one.
fn caller() -> Option<String> {
    let read = |pid: &str, name: &str| fs::read(format!("/proc/{pid}/{name}")).ok();
    let (mut pid, command) = ("self".to_owned(), read("self", "cmdline")?);
    while read(&pid, "cmdline")?.ends_with(&command) {
        let status = String::from_utf8(read(&pid, "status")?).ok()?;
        pid = status.split_once("\nPPid:\t")?.1.lines().next()?.to_owned();
    }
    Some(pid)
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
