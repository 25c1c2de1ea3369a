//! One connection to a peer: a reader, a writer with one buffer, and ticks.
//!
//! Senders encode straight into the buffer of the connection, under the lock that orders its bytes (the sender's atom cache
//! demands that order). The writer, or a sender that answers the peer, takes the whole buffer and writes it in one call. A large
//! message waits beside the buffer, in a lane of its own, and goes out one fragment at a time between the buffers: messages of
//! other processes pass it, those of its own sender wait behind it.

mod closing;
mod outbox;
mod pacing;
mod write_stream;

use std::future::poll_fn;
use std::io::ErrorKind;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use tiebeam_wire::control::{Control, Target};
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Frame, FrameDecoder, FrameEncoder, FrameLimits};
use tiebeam_wire::{Atom, Pid, Term};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use crate::node::router::Router;
use crate::node::runtime::wakeups;
use crate::transport::ConnectionId;
use crate::util::sync::{Mutex, MutexGuard};
pub(crate) use closing::Reason;
use closing::{Ending, LAST_READ, LAST_WRITE, Writing, discard};
use outbox::{Outbox, Step};
pub(crate) use outbox::{held, weight};
use pacing::{PAUSE, Pacing};
use write_stream::WriteStream;

#[cfg(test)]
pub(crate) mod tests;

/// OTP's `net_tickintensity`: a tick interval is this part of the tick time.
const TICK_INTENSITY: u32 = 4;

/// The shortest time between ticks, whatever the tick time.
const TICK_MIN: Duration = Duration::from_millis(1);

/// How many bytes the reader delivers before other tasks have their turn: about nine hundred small messages. The process that
/// the reader woke last waits for the reader's thread, because no other thread takes over such a task.
const TURN: usize = 64 << 10;

/// The most bytes that a sender writes by itself. Sockets take so many without a pause, and copying them takes microseconds.
const AT_ONCE: usize = 16 << 10;

/// The weight up to which a message goes out whole. Longer ones are split into fragments of this size, and others pass between these.
const SMALL: usize = 64 << 10;

/// How long signals that are not urgent wait for others to go with.
const LINGER: Duration = Duration::from_millis(10);

/// A connection that is up.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) peer: Atom,
    pub(crate) creation: u32,
    pub(crate) visible: bool,
    /// Whether this node is the hidden one of the two. The cluster driver of the hidden node speaks first.
    pub(crate) hides: bool,
    pub(crate) flags: Flags,
    send_buffer: usize,
    send_queue: usize,
    outbox: Mutex<Outbox>,
    /// Wakes the writer: there are bytes to write.
    wake: Notify,
    /// Wakes senders that wait for room: bytes were written.
    drained: Notify,
    read: AtomicU64,
    written: AtomicU64,
    closing: watch::Sender<Option<Reason>>,
    ended: watch::Sender<bool>,
    /// The task that keeps the stream open after this node has closed its side.
    half_closed: Mutex<Option<JoinHandle<()>>>,
}

/// The reason why a message was not taken.
#[derive(Debug)]
pub(crate) enum Refused {
    Busy {
        queued: usize,
    },
    Closed,
    Encode(String),
    /// The message is for a process of an earlier incarnation of the peer. The peer would close the connection.
    Stale,
}

/// A message that was not taken, and why.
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
    /// A message of a process: refused when the queue is full.
    Ordinary,
    /// A signal that must not be lost while the connection lives.
    Must,
    /// The same for a signal that nobody waits for: it goes with the next one that is urgent, or a moment later.
    Late,
}

impl Urgency {
    pub(crate) fn of(control: &Control) -> Self {
        match control {
            Control::Send { .. } | Control::RegSend { .. } | Control::AliasSend { .. } => {
                Self::Ordinary
            }
            Control::Demonitor { .. } => Self::Late,
            _ => Self::Must,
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
        hides: bool,
        flags: Flags,
        config: &ConnectionConfig,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            peer,
            creation,
            visible,
            hides,
            flags,
            send_buffer: config.send_buffer,
            send_queue: config.send_queue,
            outbox: Mutex::new(Outbox::new(flags)),
            wake: Notify::new(),
            drained: Notify::new(),
            read: AtomicU64::new(0),
            written: AtomicU64::new(0),
            closing: watch::Sender::new(None),
            ended: watch::Sender::new(false),
            half_closed: Mutex::new(None),
        })
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Queues a message without blocking. Messages of one process arrive in order. `sender` is that process where the message
    /// names another one, or none.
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
            Urgency::Must | Urgency::Late if queued > 2 * self.send_queue => {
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

    /// Sees to it that the bytes which were added to the outbox are written.
    ///
    /// Waking the writer costs more than writing, but many messages are best written together. So a sender writes by itself while the
    /// node and its peer send by turns, as in one call after the other. Other messages go through the writer, which takes all that are
    /// there.
    fn post(&self, mut outbox: MutexGuard<'_, Outbox>, urgency: Urgency) {
        if urgency == Urgency::Late {
            if !outbox.urgent && !std::mem::replace(&mut outbox.lingers, true) {
                drop(outbox);
                self.wake.notify_one();
            }
            return;
        }
        let takes_turns = outbox.takes_turns(self.read.load(Ordering::Relaxed));
        if std::mem::replace(&mut outbox.urgent, true) {
            return;
        }
        if takes_turns
            && outbox.small().is_some_and(|bytes| bytes <= AT_ONCE)
            && let Some(mut line) = outbox.load()
        {
            drop(outbox);
            // If the stream does not take all bytes, or fails, the writer goes on from there.
            let _ = line.poll_write(&mut Context::from_waker(Waker::noop()));
            if self.put_back(line) {
                self.wake.notify_one();
            }
            return;
        }
        let writes = outbox.line.is_none();
        drop(outbox);
        if !writes {
            self.wake.notify_one();
        }
    }

    /// Gives the line back after a write. Returns whether there is more to do for the writer.
    fn put_back(&self, line: WriteStream) -> bool {
        let mut outbox = self.outbox();
        let written = outbox.put_back(line);
        let more = outbox.urgent || outbox.closed;
        self.written.fetch_add(written as u64, Ordering::Relaxed);
        drop(outbox);
        self.drained.notify_waiters();
        more
    }

    /// The number of bytes that wait to be written.
    pub(crate) fn queued(&self) -> usize {
        self.outbox().queued()
    }

    /// The number of bytes that would go before a small message. Large messages of other processes are not counted: they let it
    /// pass between two fragments.
    pub(crate) fn ahead(&self) -> usize {
        self.outbox().ahead()
    }

    /// The number of bytes that came from the peer since the connection came up, ticks included. A process that stands still
    /// sends none, and the system's acknowledgements for it have no bytes.
    pub(crate) fn received(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Waits until so few bytes are queued that this process may add this message, or the connection closes.
    pub(crate) async fn room(&self, sender: &Pid, message: &Term) {
        self.drained_for(message, |weight| self.has_room(sender, weight))
            .await;
    }

    /// Waits until a request of this process with these arguments cannot make the connection close. A request is never refused.
    pub(crate) async fn room_for_request(&self, sender: &Pid, args: &Term) {
        self.drained_for(args, |weight| self.has_room_for_request(sender, weight))
            .await;
    }

    /// Waits until there is room for the weight of this message, or it is its turn.
    async fn drained_for(&self, message: &Term, has_room: impl Fn(usize) -> bool) {
        // Weighing takes time, and most messages find room whatever they weigh.
        if has_room(usize::MAX) {
            return;
        }
        let weight = held(message);
        let turn = self.next_turn();
        loop {
            let drained = self.drained.notified();
            if has_room(weight) || self.is_turn(turn, weight) {
                return;
            }
            drained.await;
        }
    }

    /// The number of written bytes at which all that is queued now will be written.
    fn next_turn(&self) -> u64 {
        let outbox = self.outbox();
        self.written.load(Ordering::Relaxed) + outbox.queued() as u64
    }

    /// Whether a message goes although others have taken its room: as many bytes are written as were queued before it. Without this rule,
    /// senders that go on could keep it out for ever.
    fn is_turn(&self, turn: u64, weight: usize) -> bool {
        let outbox = self.outbox();
        // Many may wait. They leave the way short for the cluster's own messages, which do not wait, and lanes for large ones.
        let passes = match weight > SMALL {
            true => outbox.has_free_lanes(),
            false => outbox.ahead() <= 2 * self.send_buffer,
        };
        passes
            && self.written.load(Ordering::Relaxed) >= turn
            && outbox.counted().saturating_add(weight) <= self.max_large_bytes()
    }

    /// The bytes that large messages may fill. They leave room for small ones of others, which leave some for those that do not wait.
    fn max_large_bytes(&self) -> usize {
        self.send_queue
            .saturating_sub(self.send_buffer.saturating_mul(2))
    }

    fn has_room(&self, sender: &Pid, weight: usize) -> bool {
        let outbox = self.outbox();
        if outbox.closed {
            return true;
        }
        let counted = outbox.counted();
        let with_this = counted.saturating_add(weight);
        if outbox.has_lane(sender) {
            // The process has a large message on the way, and this one goes after it. Until then it fills the queue, which others need.
            return with_this <= self.send_buffer;
        }
        // A small message passes the large ones of other processes, so it does not wait for them.
        let passes = weight <= SMALL && outbox.ahead() <= self.send_buffer;
        let most = self.send_queue.saturating_sub(self.send_buffer);
        counted <= self.send_buffer || (passes && with_this <= most)
    }

    /// A request does not wait for a pause in the large messages of its sender, which may be the whole program: there may be none.
    fn has_room_for_request(&self, sender: &Pid, weight: usize) -> bool {
        let most = if weight > SMALL {
            self.max_large_bytes()
        } else {
            self.send_queue
        };
        self.outbox().counted().saturating_add(weight) <= most || self.has_room(sender, weight)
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

    /// Runs the connection until it ends, and returns the reason.
    pub(crate) async fn run<R, W>(
        self: Arc<Self>,
        mut reader: R,
        writer: W,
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
        self.outbox().line = Some(WriteStream::new(writer));
        let writing = tokio::spawn(Arc::clone(&self).write(Arc::clone(&router)));
        let ticking = tokio::spawn(Arc::clone(&self).tick(net_ticktime));
        // The reader has a task of its own, so that a panic in it costs this connection, not the node.
        let connection = Arc::clone(&self);
        let reading = tokio::spawn(async move {
            let reason = connection.read(&mut reader, decoder, router).await;
            if reason == Reason::Disconnect {
                *connection.half_closed() = Some(tokio::spawn(discard(reader)));
            }
            reason
        });
        let reason = match reading.await {
            Ok(reason) => reason,
            Err(error) => Reason::Protocol(format!("the reader panicked: {error}")),
        };
        self.close(reason);
        ticking.abort();
        // Bytes that were queued before a deliberate end may still go out, but a peer that does not read cannot delay the end.
        let abort = writing.abort_handle();
        if timeout(LAST_WRITE, writing).await.is_err() {
            abort.abort();
        }
        let reason = self.closing.borrow().clone();
        reason.unwrap_or(Reason::Closed)
    }

    async fn read<R: AsyncRead + Unpin>(
        self: &Arc<Self>,
        reader: &mut R,
        mut decoder: FrameDecoder,
        router: Arc<Router>,
    ) -> Reason {
        let mut closing = self.closing.subscribe();
        let mut pacing = Pacing::new(Instant::now());
        let mut pause = false;
        let mut delivered = 0;
        loop {
            if let Err(violation) = wakeups::batch(|| self.deliver(&mut decoder, &router)) {
                warn!(peer = %self.peer, "closing the connection: {violation}");
                return Reason::Protocol(violation);
            }
            if pause {
                tokio::time::sleep(PAUSE).await;
            } else if delivered >= TURN {
                tokio::task::yield_now().await;
                delivered = 0;
            }
            let buffer = decoder.buffer();
            let read = tokio::select! {
                read = reader.read_buf(buffer) => read,
                Ok(reason) = closing.wait_for(Option::is_some) => return reason.clone().unwrap_or(Reason::Closed),
            };
            match read {
                Ok(0) => return Reason::Closed,
                Ok(read) => {
                    self.read.fetch_add(read as u64, Ordering::Relaxed);
                    delivered += read;
                    let written = self.written.load(Ordering::Relaxed);
                    pause = pacing.pauses(Instant::now(), read, written);
                }
                // TLS ended without its closing message: the peer was killed, or its implementation sends none.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
                    ) =>
                {
                    return Reason::Closed;
                }
                Err(error) => return Reason::Io(error.to_string()),
            }
        }
    }

    /// Delivers the signals that have come in whole. An error names the rule that the peer broke.
    fn deliver(&self, decoder: &mut FrameDecoder, router: &Router) -> Result<(), String> {
        while let Some(frame) = decoder.next().map_err(|error| error.to_string())? {
            if let Frame::Message { control, payload } = frame {
                router.incoming(self, control, payload)?;
            }
        }
        while let Some(message) = decoder.oversized() {
            router.refuse(self, message);
        }
        Ok(())
    }

    /// Writes what senders do not write by themselves.
    async fn write(self: Arc<Self>, router: Arc<Router>) {
        let _ending = Ending(&self);
        let _writing = Writing(&self);
        let mut pacing = Pacing::new(Instant::now());
        loop {
            let (step, refused) = {
                let mut outbox = self.outbox();
                (outbox.step(), take(&mut outbox.refused))
            };
            router.rejected(refused);
            match step {
                Step::Write(mut line) => {
                    if let Err(error) = poll_fn(|context| line.poll_write(context)).await {
                        debug!(peer = %self.peer, "cannot write: {error}");
                        // The peer may have closed after its last messages. The reader delivers these, and ends by itself.
                        let mut closing = self.closing.subscribe();
                        let _ = timeout(LAST_READ, closing.wait_for(Option::is_some)).await;
                        return self.close(Reason::Io(error.to_string()));
                    }
                    let bytes = line.len();
                    self.put_back(line);
                    if pacing.pauses(Instant::now(), bytes, self.received()) {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
                Step::Linger => {
                    let _ = timeout(LINGER, self.wake.notified()).await;
                    self.outbox().lingered();
                }
                Step::Wait => self.wake.notified().await,
                Step::End(mut line) => {
                    let _ = poll_fn(|context| line.poll_shutdown(context)).await;
                    return;
                }
            }
        }
    }

    /// Sends a tick every quarter of the tick time, and closes the connection if the peer is silent.
    async fn tick(self: Arc<Self>, net_ticktime: Duration) {
        let _ending = Ending(&self);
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
            // The first interval after the last bytes may have been only a moment long. So a peer is given up after one to one
            // and a quarter tick times, as in OTP.
            silent = if read_now == read { silent + 1 } else { 0 };
            if silent >= TICK_INTENSITY {
                return self.close(Reason::TickTimeout);
            }
            if written_now == written {
                let mut outbox = self.outbox();
                // Bytes that wait already tell the peer as much as a tick would.
                if outbox.queued() == 0 {
                    let before = outbox.buffer.len();
                    FrameEncoder::tick(&mut outbox.buffer);
                    // The tick's own bytes must not look like other traffic at the next interval, or every second tick would be
                    // left out.
                    written_now += (outbox.buffer.len() - before) as u64;
                    self.post(outbox, Urgency::Must);
                }
            }
            (read, written) = (read_now, written_now);
        }
    }
}

/// The process that a signal is for, if the signal is of a kind that a BEAM does not take, or need not get, for a process of
/// its earlier incarnation. A BEAM closes the connection on most of these, and answers the others with `noproc`.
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
