//! A connection to a peer: a reader, a writer with a single buffer, and ticks.
//!
//! Senders encode directly into the connection's buffer, under a lock that serializes them (the
//! atom cache requires encoding order to match wire order). The writer, or a sender that is
//! replying to the peer, takes the whole buffer and writes it in one call. A large message is
//! queued in its own lane, and its fragments are interleaved with the buffer writes. Messages from
//! other processes can overtake it; those from the same sender queue behind it.

mod closing;
mod direct;
mod exchanges;
mod outbox;
mod pacing;
mod reader;
pub(crate) mod socket;
mod write_stream;

use std::future::poll_fn;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use tiebeam_wire::control::{Control, Target};
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{FrameDecoder, FrameEncoder, FrameLimits};
use tiebeam_wire::{Atom, Pid, Term};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::node::router::Router;
use crate::transport::ConnectionId;
use crate::util::log::debug;
use crate::util::sync::{Mutex, MutexGuard};
pub(crate) use closing::Reason;
use closing::{CloseGuard, LAST_READ, LAST_WRITE, Writing, discard};
pub(crate) use direct::Direct;
use outbox::{Outbox, Step};
pub(crate) use outbox::{held, weight};
use pacing::{PAUSE, Pacing};
use write_stream::WriteStream;

#[cfg(test)]
pub(crate) mod tests;

/// OTP's `net_tickintensity`: the number of tick intervals per tick time.
const TICK_INTENSITY: u32 = 4;

/// Minimum tick interval, regardless of the tick time.
const TICK_MIN: Duration = Duration::from_millis(1);

/// Maximum number of bytes that a sender writes inline. Sockets accept this much without blocking,
/// and copying it takes microseconds.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Maximum weight of an unfragmented message. Larger messages are split into fragments of this
/// size, which are interleaved with other messages.
const SMALL: usize = 64 << 10;

/// How long non-urgent signals wait to be batched with others.
const LINGER: Duration = Duration::from_millis(10);

/// An established connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) peer: Atom,
    pub(crate) creation: u32,
    pub(crate) visible: bool,
    /// Whether this node is the hidden side. The hidden node's cluster driver sends the first
    /// message.
    pub(crate) is_hidden_side: bool,
    pub(crate) flags: Flags,
    /// Whether the peer has announced that it delivers one message to many processes.
    pub(crate) fans_out: AtomicBool,
    /// Whether this node has announced the same.
    pub(crate) is_fanout_announced: AtomicBool,
    send_buffer: usize,
    send_queue: usize,
    outbox: Mutex<Outbox>,
    /// Wakes the writer when there is data to write.
    wake: Notify,
    /// Wakes senders that are waiting for capacity, after a write.
    drained: Notify,
    read: AtomicU64,
    written: AtomicU64,
    closing: watch::Sender<Option<Reason>>,
    terminated: watch::Sender<bool>,
    /// The task that keeps the stream open after this node has closed its side.
    half_closed: Mutex<Option<JoinHandle<()>>>,
}

/// Why a message was rejected.
#[derive(Debug)]
pub(crate) enum Refused {
    Busy {
        queued: usize,
    },
    Closed,
    Encode(String),
    /// The recipient belongs to an earlier instance of the peer, which would close the connection
    /// on receiving this.
    Stale,
}

/// A rejected message, and the reason.
#[derive(Debug)]
pub(crate) struct Rejected {
    pub(crate) control: Control,
    pub(crate) refused: Refused,
}

impl Rejected {
    pub(crate) fn new(control: Control, refused: Refused) -> Box<Self> {
        Box::new(Self { control, refused })
    }
}

/// Whether a message may be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// A process message, refused when the queue is full.
    Ordinary,
    /// A signal that must not be lost while the connection is up.
    Required,
    /// Like `Required`, but deferrable: sent with the next urgent signal, or after a short delay.
    Deferred,
}

impl Urgency {
    pub(crate) fn for_control(control: &Control) -> Self {
        match control {
            Control::Send { .. } | Control::RegSend { .. } | Control::AliasSend { .. } => {
                Self::Ordinary
            }
            Control::Demonitor { .. } => Self::Deferred,
            _ => Self::Required,
        }
    }
}

pub(crate) struct ConnectionConfig {
    pub(crate) send_buffer: usize,
    pub(crate) send_queue: usize,
}

impl Connection {
    pub(crate) fn new(
        id: ConnectionId,
        peer: Atom,
        creation: u32,
        visible: bool,
        is_hidden_side: bool,
        flags: Flags,
        config: &ConnectionConfig,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            peer,
            creation,
            visible,
            is_hidden_side,
            flags,
            fans_out: AtomicBool::new(false),
            is_fanout_announced: AtomicBool::new(false),
            send_buffer: config.send_buffer,
            send_queue: config.send_queue,
            outbox: Mutex::new(Outbox::new(flags)),
            wake: Notify::new(),
            drained: Notify::new(),
            read: AtomicU64::new(0),
            written: AtomicU64::new(0),
            closing: watch::Sender::new(None),
            terminated: watch::Sender::new(false),
            half_closed: Mutex::new(None),
        })
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Queues a message without blocking. Messages from one process arrive in order. `sender`
    /// identifies that process if the control message names a different one, or none.
    pub(crate) fn enqueue(
        &self,
        control: Control,
        payload: Option<Term>,
        sender: Option<&Pid>,
        urgency: Urgency,
    ) -> Result<(), Box<Rejected>> {
        if incarnation_bound_pid(&control).is_some_and(|to| to.creation != self.creation) {
            return Err(Rejected::new(control, Refused::Stale));
        }
        let mut outbox = self.outbox();
        if outbox.closed {
            return Err(Rejected::new(control, Refused::Closed));
        }
        let queued = outbox.counted();
        match urgency {
            Urgency::Ordinary if queued > self.send_queue => {
                return Err(Rejected::new(control, Refused::Busy { queued }));
            }
            Urgency::Required | Urgency::Deferred if queued > 2 * self.send_queue => {
                drop(outbox);
                self.close(Reason::SendQueueFull(queued));
                return Err(Rejected::new(control, Refused::Closed));
            }
            _ => {}
        }
        outbox.add(control, payload, sender, urgency)?;
        self.post(outbox, urgency);
        Ok(())
    }

    /// Ensures that the data just added to the outbox gets written.
    ///
    /// Waking the writer costs more than a write, but bursts are best batched. A sender therefore
    /// writes inline while the node and its peer alternate, as in sequential calls. Other messages
    /// go through the writer, which flushes everything queued.
    fn post(&self, mut outbox: MutexGuard<'_, Outbox>, urgency: Urgency) {
        if urgency == Urgency::Deferred {
            if !outbox.urgent && !std::mem::replace(&mut outbox.lingers, true) {
                drop(outbox);
                self.wake.notify_one();
            }
            return;
        }
        let is_alternating = outbox.is_alternating(self.read.load(Ordering::Relaxed));
        let was_urgent = std::mem::replace(&mut outbox.urgent, true);
        if let Some(held) = &mut outbox.corked {
            *held += 1;
        } else if !was_urgent {
            self.flush(outbox, is_alternating);
        }
    }

    /// Holds back new messages until [`Connection::uncork`], to write them in one call.
    fn cork(&self) {
        self.outbox().corked.get_or_insert(0);
    }

    /// Writes the messages that were held back, and returns their number.
    fn uncork(&self) -> u32 {
        let mut outbox = self.outbox();
        let held = outbox.corked.take().unwrap_or(0);
        if held > 0 {
            self.flush(outbox, true);
        }
        held
    }

    /// Writes the queued data on this thread if `inline` is set and there is little of it.
    /// Otherwise leaves it to the writer.
    fn flush(&self, mut outbox: MutexGuard<'_, Outbox>, inline: bool) {
        if inline
            && outbox
                .small()
                .is_some_and(|bytes| bytes <= MAX_INLINE_BYTES)
            && let Some(mut stream) = outbox.load()
        {
            drop(outbox);
            // After a partial or failed write, the writer task takes over.
            let _ = stream.poll_write(&mut Context::from_waker(Waker::noop()));
            if self.return_stream(stream) {
                self.wake.notify_one();
            }
            return;
        }
        let writes = outbox.stream.is_none();
        drop(outbox);
        if !writes {
            self.wake.notify_one();
        }
    }

    /// Releases the stream after a write. Returns whether the writer has more work.
    fn return_stream(&self, stream: WriteStream) -> bool {
        let mut outbox = self.outbox();
        let written = outbox.return_stream(stream);
        let has_more = outbox.urgent || outbox.closed;
        self.written.fetch_add(written as u64, Ordering::Relaxed);
        drop(outbox);
        self.drained.notify_waiters();
        has_more
    }

    /// The number of bytes queued for writing.
    pub(crate) fn queued(&self) -> usize {
        self.outbox().queued()
    }

    /// The number of bytes queued ahead of a new small message. Excludes large messages from other
    /// processes, which it can overtake between fragments.
    pub(crate) fn bytes_ahead(&self) -> usize {
        self.outbox().bytes_ahead()
    }

    /// Total bytes received from the peer on this connection, including ticks. This does not grow
    /// while the peer is stalled: the TCP acknowledgements from its OS carry no data.
    pub(crate) fn received(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Waits until the queue has capacity for this message from `sender`, or the connection closes.
    pub(crate) async fn wait_for_capacity(&self, sender: &Pid, message: &Term) {
        self.drained_for(message, |weight| self.has_capacity(sender, weight))
            .await;
    }

    /// Waits until `sender` can queue a spawn request with these arguments without overflowing the
    /// queue. Requests are never refused, so an overflow would close the connection.
    pub(crate) async fn wait_for_request_capacity(&self, sender: &Pid, args: &Term) {
        self.drained_for(args, |weight| self.has_request_capacity(sender, weight))
            .await;
    }

    /// Waits until the queue has capacity for the message, or until its turn comes.
    async fn drained_for(&self, message: &Term, has_capacity: impl Fn(usize) -> bool) {
        // Estimating the size is costly, and usually there is capacity for any size.
        if has_capacity(usize::MAX) {
            return;
        }
        let weight = held(message);
        let turn = self.next_turn();
        loop {
            let drained = self.drained.notified();
            if has_capacity(weight) || self.is_turn(turn, weight) {
                return;
            }
            drained.await;
        }
    }

    /// The value that `written` will have once everything currently queued is flushed.
    fn next_turn(&self) -> u64 {
        let outbox = self.outbox();
        self.written.load(Ordering::Relaxed) + outbox.queued() as u64
    }

    /// Whether a waiting message may proceed although other senders have refilled the queue: as
    /// many bytes have been written as were queued ahead of it. This prevents starvation by
    /// continuous senders.
    fn is_turn(&self, turn: u64, weight: usize) -> bool {
        let outbox = self.outbox();
        // There may be many waiters. They must keep the buffer short for cluster messages, which do
        // not wait, and leave lanes free for large messages.
        let fits = match weight > SMALL {
            true => outbox.has_free_lanes(),
            false => outbox.bytes_ahead() <= 2 * self.send_buffer,
        };
        fits && self.written.load(Ordering::Relaxed) >= turn
            && outbox.counted().saturating_add(weight) <= self.max_large_bytes()
    }

    /// Maximum queue size for admitting large messages, in bytes. This leaves capacity for small
    /// messages, which in turn leave some for unpaced sends.
    fn max_large_bytes(&self) -> usize {
        self.send_queue
            .saturating_sub(self.send_buffer.saturating_mul(2))
    }

    fn has_capacity(&self, sender: &Pid, weight: usize) -> bool {
        let outbox = self.outbox();
        if outbox.closed {
            return true;
        }
        let counted = outbox.counted();
        let new_total = counted.saturating_add(weight);
        if outbox.has_lane(sender) {
            // This message would queue behind the sender's large message, occupying capacity that
            // other senders need.
            return new_total <= self.send_buffer;
        }
        // A small message overtakes large ones from other processes, so it need not wait for them.
        let fits = weight <= SMALL && outbox.bytes_ahead() <= self.send_buffer;
        let max = self.send_queue.saturating_sub(self.send_buffer);
        counted <= self.send_buffer || (fits && new_total <= max)
    }

    /// A request does not wait for a gap in its sender's large messages: the sender may represent
    /// the whole application, so there may never be one.
    fn has_request_capacity(&self, sender: &Pid, weight: usize) -> bool {
        let max = if weight > SMALL {
            self.max_large_bytes()
        } else {
            self.send_queue
        };
        self.outbox().counted().saturating_add(weight) <= max || self.has_capacity(sender, weight)
    }

    /// Waits until all bytes are written, or the connection closes.
    pub(crate) async fn flushed(&self) {
        loop {
            let drained = self.drained.notified();
            {
                let outbox = self.outbox();
                if outbox.closed || outbox.queued() == 0 {
                    return;
                }
            }
            drained.await;
        }
    }

    /// Runs the connection until it closes, and returns the reason.
    pub(crate) async fn run<R, W>(
        self: Arc<Self>,
        mut reader: R,
        writer: W,
        direct: Option<Direct>,
        leftover: &[u8],
        net_ticktime: Duration,
        router: Arc<Router>,
    ) -> Reason
    where
        R: AsyncRead + Send + Unpin + 'static,
        W: AsyncWrite + Send + Unpin + 'static,
    {
        let mut decoder = FrameDecoder::new(self.flags, FrameLimits::default());
        decoder.push(leftover);
        self.outbox().stream = Some(WriteStream::new(writer));
        let write_task = tokio::spawn(Arc::clone(&self).write(Arc::clone(&router)));
        let tick_task = tokio::spawn(Arc::clone(&self).tick(net_ticktime));
        // The reader runs in its own task, so that a panic only closes this connection.
        let connection = Arc::clone(&self);
        let read_task = tokio::spawn(async move {
            let reason = connection.read(&mut reader, direct, decoder, router).await;
            if reason == Reason::Disconnect {
                *connection.half_closed() = Some(tokio::spawn(discard(reader)));
            }
            reason
        });
        let reason = match read_task.await {
            Ok(reason) => reason,
            Err(error) => Reason::Protocol(format!("the reader panicked: {error}")),
        };
        self.close(reason);
        tick_task.abort();
        // Flush the data queued before a deliberate close, with a timeout in case the peer is not
        // reading.
        let abort = write_task.abort_handle();
        if timeout(LAST_WRITE, write_task).await.is_err() {
            abort.abort();
        }
        let reason = self.closing.borrow().clone();
        reason.unwrap_or(Reason::Closed)
    }

    /// The writer task: writes everything that senders do not write inline.
    async fn write(self: Arc<Self>, router: Arc<Router>) {
        let _close_guard = CloseGuard(&self);
        let _writing = Writing(&self);
        let mut pacing = Pacing::new(Instant::now());
        loop {
            let (step, refused) = {
                let mut outbox = self.outbox();
                (outbox.step(), take(&mut outbox.refused))
            };
            router.rejected(refused);
            match step {
                Step::Write(mut stream) => {
                    if let Err(error) = poll_fn(|context| stream.poll_write(context)).await {
                        debug!(peer = %self.peer, "failed to write: {error}");
                        // The peer may have closed after sending its last messages. Let the reader
                        // deliver them and finish.
                        let mut closing = self.closing.subscribe();
                        let _ = timeout(LAST_READ, closing.wait_for(Option::is_some)).await;
                        return self.close(Reason::Io(error.to_string()));
                    }
                    let bytes = stream.len();
                    self.return_stream(stream);
                    if pacing.should_pause(Instant::now(), bytes, self.received()) {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
                Step::Linger => {
                    let _ = timeout(LINGER, self.wake.notified()).await;
                    self.outbox().lingered();
                }
                Step::Wait => self.wake.notified().await,
                Step::Shutdown(mut stream) => {
                    let _ = poll_fn(|context| stream.poll_shutdown(context)).await;
                    return;
                }
            }
        }
    }

    /// Sends a tick every quarter of the tick time, and closes the connection if the peer is
    /// silent.
    async fn tick(self: Arc<Self>, net_ticktime: Duration) {
        let _close_guard = CloseGuard(&self);
        let mut interval = tokio::time::interval((net_ticktime / TICK_INTENSITY).max(TICK_MIN));
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        interval.tick().await;
        let (mut read, mut written, mut silent) = (0, 0, 0);
        loop {
            interval.tick().await;
            let (read_now, mut written_now) = (
                self.read.load(Ordering::Relaxed),
                self.written.load(Ordering::Relaxed),
            );
            // The last data may have arrived at any point in an interval, so a peer times out after
            // 1 to 1.25 tick times, as in OTP.
            silent = if read_now == read { silent + 1 } else { 0 };
            if silent >= TICK_INTENSITY {
                return self.close(Reason::TickTimeout);
            }
            if written_now == written {
                let mut outbox = self.outbox();
                // Queued data shows liveness as well as a tick does.
                if outbox.queued() == 0 {
                    let before = outbox.buffer.len();
                    FrameEncoder::tick(&mut outbox.buffer);
                    // Do not count the tick itself as traffic in the next interval, or every second
                    // tick would be skipped.
                    written_now += (outbox.buffer.len() - before) as u64;
                    self.post(outbox, Urgency::Required);
                }
            }
            (read, written) = (read_now, written_now);
        }
    }
}

/// Returns the recipient if this kind of signal should not be sent to a pid from an earlier
/// instance of the peer. The BEAM closes the connection on most such signals, and replies `noproc`
/// to the rest.
fn incarnation_bound_pid(control: &Control) -> Option<&Pid> {
    match control {
        Control::Link { to, .. }
        | Control::Monitor {
            target: Target::Pid(to),
            ..
        }
        | Control::Exit { to, .. }
        | Control::UnlinkId { to, .. }
        | Control::UnlinkIdAck { to, .. }
        | Control::Unlink { to, .. } => Some(to),
        _ => None,
    }
}
