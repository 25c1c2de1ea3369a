//! Reads the channel with few wakeups, each of which outlasts a quick method.
//!
//! Linux wakes a thread that sleeps in `read` whenever the VM takes a reply from the same socket.
//! The thread therefore sleeps in `epoll`, which reports only input. After a reply, it may first
//! poll for the caller's next request.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::time::{Duration, Instant};

#[cfg(not(unix))]
use mio::net::TcpStream as Source;
#[cfg(unix)]
use mio::net::UnixStream as Source;
use mio::{Events, Interest, Poll, Token};

use super::{Socket, parts};

/// Size of a reader's buffer, in bytes.
const BUFFER: usize = 16 << 10;

/// How long a thread polls for input before it sleeps.
const POLL_TIME: Duration = Duration::from_micros(100);

/// The bounds of [`Backoff::penalty`].
const MIN_PENALTY: u32 = 15;
const MAX_PENALTY: u32 = 16_384;

pub(crate) struct Input {
    /// A duplicate of the socket, in blocking mode, so a stale event only makes `read` wait.
    source: Source,
    /// Another, which unlike `source` reads into uninitialized memory.
    socket: Socket,
    poll: Poll,
    events: Events,
    /// Whether the last read emptied the socket, so that further input causes an event.
    is_drained: bool,
    /// Whether the next wait may begin by polling.
    pub(crate) may_poll: bool,
    backoff: Backoff,
}

impl Input {
    pub(crate) fn buffered(socket: &Socket) -> io::Result<BufReader<Self>> {
        let (mut source, poll) = (Source::from_std(socket.try_clone()?), Poll::new()?);
        poll.registry()
            .register(&mut source, Token(0), Interest::READABLE)?;
        let input = Self {
            source,
            socket: socket.try_clone()?,
            poll,
            events: Events::with_capacity(1),
            is_drained: false,
            may_poll: false,
            backoff: Backoff::default(),
        };
        Ok(BufReader::with_capacity(BUFFER, input))
    }

    fn wait(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.may_poll) && self.backoff.should_poll() {
            let deadline = Instant::now() + POLL_TIME;
            while Instant::now() < deadline {
                if self.is_readable(Some(Duration::ZERO))? {
                    self.backoff.hit();
                    return Ok(());
                }
            }
            self.backoff.miss();
        }
        while !self.is_readable(None)? {}
        Ok(())
    }

    fn is_readable(&mut self, timeout: Option<Duration>) -> io::Result<bool> {
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(false),
            result => result.map(|()| !self.events.is_empty()),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if std::mem::take(&mut self.is_drained) {
            self.wait()?;
        }
        let size = self.source.read(buffer)?;
        // The end of the input has no further event.
        let is_closed = self.events.iter().any(|event| event.is_read_closed());
        self.is_drained = 0 < size && size < buffer.len() && !is_closed;
        Ok(size)
    }
}

/// A large term is read straight to its place, without a copy.
impl parts::Source for BufReader<Input> {
    fn append(&mut self, size: usize, out: &mut Vec<u8>) -> io::Result<usize> {
        let buffered = size.min(self.buffer().len());
        out.extend_from_slice(&self.buffer()[..buffered]);
        self.consume(buffered);
        match size - buffered {
            0 => Ok(size),
            rest => Ok(buffered
                + (&self.get_ref().socket)
                    .take(rest as u64)
                    .read_to_end(out)?),
        }
    }
}

/// Stops the polling where it finds nothing: if requests are rare, or the VM needs this core to
/// send one. `Tiebeam.RustService.Channel.BusyPoll` has the same rule.
#[derive(Default)]
struct Backoff {
    /// A miss doubles it, and a hit takes a sixteenth off.
    penalty: u32,
    /// The number of waits that still sleep immediately.
    skip: u32,
}

impl Backoff {
    fn should_poll(&mut self) -> bool {
        let skip = self.skip;
        self.skip = skip.saturating_sub(1);
        skip == 0
    }

    fn hit(&mut self) {
        self.penalty -= self.penalty / 16;
    }

    fn miss(&mut self) {
        self.penalty = MAX_PENALTY.min(2 * self.penalty.max(MIN_PENALTY));
        self.skip = self.penalty / 16;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100,000 waits poll, if each `period`th poll misses.
    fn polls(backoff: &mut Backoff, period: usize) -> usize {
        let mut polls = 0;
        for _ in 0..100_000 {
            if backoff.should_poll() {
                polls += 1;
                match polls % period {
                    0 => backoff.miss(),
                    _ => backoff.hit(),
                }
            }
        }
        polls
    }

    #[test]
    fn backoff_matches_shared_vectors() {
        let mut backoff = Backoff::default();
        crate::vectors::replay(
            include_str!("../../../tests/vectors/busy_poll.txt"),
            |words| {
                (0..words[0].parse::<u32>().unwrap()).for_each(|_| backoff.hit());
                backoff.miss();
                let polls = std::iter::repeat_with(|| backoff.should_poll());
                polls.take_while(|polls| !polls).count().to_string()
            },
        );
    }

    #[test]
    fn polling_stops_after_misses_and_resumes() {
        let mut backoff = Backoff::default();
        assert!(polls(&mut backoff, 1) < 120);
        assert!(polls(&mut backoff, 4) < 500);
        assert!(polls(&mut backoff, 1_000) > 98_000);
    }
}
