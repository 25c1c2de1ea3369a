//! The private channel to the supervising VM: a Unix socket that `Tiebeam.RustService.Instance`
//! owns. Besides calls and logs, it carries these control messages:
//!
//! | from the VM | from the service | |
//! |---|---|---|
//! | the init argument | | comes first, if `TIEBEAM_INIT_ARG_FOLLOWS` is set |
//! | | `{:version, 7, cpus}` | precedes `:ready`; the VM refuses a lower version |
//! | `{:version, 7, max_memory \| nil}` | | the reply to it |
//! | `:busy_poll` | | lets the service poll for [input](input) |
//! | | `{:started, id}` | the method of a large or marked request runs; see `Tiebeam.RustService.Channel.Admission` |
//! | | `:watching_memory`, `:memory_exceeded` | see [`memory`](super::lifecycle::memory) |
//! | | `{:ready, dispatcher \| nil}`, `{:failed, message}` | the result of the start |
//! | `{:owner, pid}`, `{:synced, count}` | | see [`Barrier`] |
//! | `{:down, id}` | `{:monitor, [{id, pid \| nil}]}` | monitors the owners of handles; `nil` demonitors |
//! | the messages of collectors | `{:forward, id, message}` | sends a message to an owner |
//! | | `{:handles, count}` | the number of open handles has changed |
//! | `:ping` | `:pong` | the liveness check, and the acknowledgement of a part |
//! | | `{:fault, reason}` | asks to be replaced |
//! | `:stop`, `:restart` | | drain and exit; no call follows on the channel |
//!
//! Writes block, so nothing queues up here and a log record survives an abort that follows it. The
//! VM never stops reading.

pub(super) mod barrier;
pub(super) mod frame;
pub(super) mod input;
pub(super) mod local;
pub(super) mod parts;
pub(super) mod readers;

use std::cell::Cell;
use std::io::{self, BufReader, Write};
// Only remote services run on other platforms, and they open no channel.
#[cfg(not(unix))]
pub(crate) use std::net::TcpStream as Socket;
#[cfg(unix)]
pub(crate) use std::os::unix::net::UnixStream as Socket;
use std::sync::OnceLock;

use socket2::SockRef;

use super::dispatcher::waiting_calls;
use crate::term::Term;
use crate::util::sync::Mutex;
use barrier::Barrier;
use frame::{Kind, Packet, part_header};
use input::Input;
use parts::MAX_PART;

/// Size in bytes at which a batch is written although more frames may follow.
const MAX_BATCH: usize = 64 << 10;

/// Requested size of the socket's send buffer. The default on macOS is only 8 KiB.
const SEND_BUFFER: usize = 2 << 20;

static CHANNEL: OnceLock<Channel> = OnceLock::new();

thread_local! {
    static IS_BATCHING: Cell<bool> = const { Cell::new(false) };
}

pub(crate) struct Channel {
    socket: Socket,
    pub(crate) input: Mutex<BufReader<Input>>,
    pub(crate) barrier: Barrier,
    /// Collects frames while another packet is being written.
    next: Mutex<Packet>,
    writing: Mutex<Packet>,
    /// Held while a large reply is written, so that each is freed as early as possible.
    large_reply: tokio::sync::Mutex<()>,
}

impl Channel {
    pub(crate) fn open(path: &str) -> io::Result<()> {
        let socket = Socket::connect(path)?;
        // A smaller buffer only costs throughput.
        let _ = SockRef::from(&socket).set_send_buffer_size(SEND_BUFFER);
        let input = Mutex::new(Input::buffered(&socket)?);
        CHANNEL.get_or_init(|| Self {
            socket,
            input,
            barrier: Barrier::default(),
            next: Mutex::default(),
            writing: Mutex::default(),
            large_reply: tokio::sync::Mutex::default(),
        });
        Ok(())
    }

    /// The channel of this process, if it is supervised.
    pub(crate) fn get() -> Option<&'static Self> {
        CHANNEL.get()
    }

    /// Sends a frame. Fails if the term cannot be encoded.
    pub(crate) fn send(&self, kind: Kind, call: i64, term: &Term) -> Result<(), String> {
        self.enqueue(kind, |next| next.push(kind, call, term))
    }

    /// Sends a frame that is already encoded, and lets other frames pass a large one. If this is
    /// cancelled, the call must be too.
    pub(crate) async fn reply(&self, kind: Kind, call: i64, reply: Packet) {
        match reply.frames().len() > MAX_PART {
            true => Box::pin(self.send_parts(call, reply)).await,
            false => self.enqueue(kind, |next| next.append(reply)),
        }
    }

    async fn send_parts(&self, call: i64, reply: Packet) {
        readers::step_down();
        waiting_calls::hand_off();
        let _turn = self.large_reply.lock().await;
        for part in reply.frames().chunks(MAX_PART) {
            self.write_part(call, part);
            tokio::task::consume_budget().await;
        }
    }

    fn write_part(&self, call: i64, part: &[u8]) {
        self.flush_batch();
        let _writing = self.writing.lock();
        self.write(&part_header(call, part.len()));
        self.write(part);
    }

    fn enqueue<T>(&self, kind: Kind, push: impl FnOnce(&mut Packet) -> T) -> T {
        let mut next = self.next.lock();
        while next.bytes().len() >= MAX_BATCH {
            drop(next);
            self.flush();
            next = self.next.lock();
        }
        let result = push(&mut next);
        drop(next);
        if kind != Kind::Call || !IS_BATCHING.get() {
            self.flush();
        }
        result
    }

    /// Sends a control message or a log record, which can always be encoded.
    pub(crate) fn report(&self, kind: Kind, term: &Term) {
        let _ = self.send(kind, 0, term);
    }

    /// Writes the replies that this thread sends during `work` as one packet. Also returns whether
    /// there were any.
    pub(crate) fn batch<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        IS_BATCHING.set(true);
        let result = work();
        IS_BATCHING.set(false);
        (result, self.flush_batch())
    }

    /// Like [`Channel::flush`], but waits for another writer only if frames are queued, and returns
    /// whether they were.
    pub(crate) fn flush_batch(&self) -> bool {
        let has_frames = !self.next.lock().bytes().is_empty();
        has_frames.then(|| self.flush()).is_some()
    }

    /// Returns when all frames sent so far are written.
    pub(crate) fn flush(&self) {
        let mut packet = self.writing.lock();
        std::mem::swap(&mut *packet, &mut *self.next.lock());
        self.write(packet.bytes());
        packet.clear();
    }

    fn write(&self, bytes: &[u8]) {
        // An error means that the VM is gone, which the reader handles.
        let _ = (&self.socket).write_all(bytes);
    }
}
