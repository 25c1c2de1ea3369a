//! The value of `tiebeam kv put`, from the command line or from standard input.
//!
//! A dash is also a valid value, and a script that stores one may have inherited any input. So a
//! dash stands for standard input only if that has something for this command.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::time::Duration;

use tiebeam_node::{MAX_VALUE_BYTES, Term};
use tokio::sync::oneshot;
use tracing::warn;

use crate::arguments::{KvArguments, seconds};
use crate::failure::Failure;

/// Maximum size of a term's text, which takes several characters per byte of a binary.
const MAX_TERM_BYTES: usize = 8 * MAX_VALUE_BYTES;

/// Returns the value that the argument `text` stands for.
pub(super) async fn read(text: &str, arguments: &KvArguments) -> Result<Term, Failure> {
    let limit = match arguments.term {
        true => MAX_TERM_BYTES,
        false => MAX_VALUE_BYTES,
    };
    let input = match text == "-" && !is_escaped() {
        true => read_stdin(limit, seconds(arguments.member.timeout))
            .await
            .map_err(|error| Failure::usage(format!("failed to read standard input: {error}")))?,
        false => None,
    };
    let bytes = input.unwrap_or_else(|| text.into());
    if !arguments.term {
        return Ok(Term::binary(bytes));
    }
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::usage(format!(
            "failed to parse the value as an Erlang term: {error}"
        ))
    };
    let text = std::str::from_utf8(&bytes).map_err(|error| invalid(&error))?;
    Term::parse(text).map_err(|error| invalid(&error))
}

/// Whether the value, which is the last positional argument, follows `--`.
fn is_escaped() -> bool {
    let mut rest = std::env::args_os().skip_while(|word| word != "--");
    rest.nth(1).is_some()
}

/// Returns the contents of standard input, or `None` if it has nothing for this command.
async fn read_stdin(limit: usize, timeout: Duration) -> io::Result<Option<Vec<u8>>> {
    let mut stdin = stdin()?;
    let kind = stdin.metadata()?.file_type();
    let input = if kind.is_file() {
        // Another program has begun to read this file, such as a shell's loop over its lines.
        match stdin.stream_position()? {
            0 => Ok(read_to_limit(stdin, Vec::new(), limit)?),
            _ => Err("another program is reading it"),
        }
    } else if is_pipe(kind) {
        read_pipe(stdin, limit, timeout).await?
    } else {
        return Ok(None);
    };
    if let Err(reason) = input {
        warn!(
            "the value is a dash, and not standard input, because {reason}; \
             put -- before a dash that is meant as the value"
        );
    }
    Ok(input.ok())
}

/// Reads a pipe that sends its first byte in time, or says why it has no value.
async fn read_pipe(
    pipe: File,
    limit: usize,
    timeout: Duration,
) -> io::Result<Result<Vec<u8>, &'static str>> {
    let (started_tx, started_rx) = oneshot::channel();
    let reader = tokio::task::spawn_blocking(move || {
        let mut bytes = Vec::new();
        (&pipe).take(1).read_to_end(&mut bytes)?;
        let _ = started_tx.send(());
        read_to_limit(pipe, bytes, limit)
    });
    // An inherited pipe may stay open and silent forever.
    if tokio::time::timeout(timeout, started_rx).await.is_err() {
        return Ok(Err("nothing arrived within --timeout"));
    }
    let bytes = reader.await??;
    match bytes.is_empty() {
        true => Ok(Err("the pipe is empty")),
        false => Ok(Ok(bytes)),
    }
}

fn read_to_limit(input: File, mut bytes: Vec<u8>, limit: usize) -> io::Result<Vec<u8>> {
    input.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() <= limit {
        true => Ok(bytes),
        false => Err(io::Error::other(format!(
            "it exceeds the limit of {limit} bytes; split the value over several keys"
        ))),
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
fn is_pipe(kind: std::fs::FileType) -> bool {
    use std::os::unix::fs::FileTypeExt as _;
    kind.is_fifo() || kind.is_socket()
}

#[cfg(not(unix))]
fn is_pipe(_kind: std::fs::FileType) -> bool {
    false
}
