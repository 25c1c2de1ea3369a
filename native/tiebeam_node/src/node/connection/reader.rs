//! The reader task of a connection.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiebeam_wire::control::Control;
use tiebeam_wire::frame::{Frame, FrameDecoder};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use super::exchanges::Exchanges;
use super::pacing::{PAUSE, Pacing};
use super::{Connection, Direct, Reason};
use crate::node::router::Router;
use crate::node::runtime::{tasks_woken, wakeups};
use crate::util::log::warn;

/// Number of bytes that the reader delivers before yielding: about 900 small messages. The process
/// that it woke last has to wait for the reader's thread, because such a task cannot be stolen.
const TURN: usize = 64 << 10;

impl Connection {
    /// Reads and delivers signals until the connection closes.
    pub(super) async fn read<R: AsyncRead + Unpin>(
        self: &Arc<Self>,
        reader: &mut R,
        mut direct: Option<Direct>,
        mut decoder: FrameDecoder,
        router: Arc<Router>,
    ) -> Reason {
        let mut closing = self.closing.subscribe();
        let mut pacing = Pacing::new(Instant::now());
        let mut should_pause = false;
        let mut delivered = 0;
        loop {
            let exchanges = direct.as_mut().map(|direct| &mut direct.exchanges);
            if let Err(violation) = self.deliver(&mut decoder, &router, exchanges) {
                return self.violation(violation);
            }
            if let Some(direct) = direct
                .as_mut()
                .filter(|direct| direct.exchanges.are_rapid())
            {
                // Boxed, because most connections never need the space.
                decoder = match Box::pin(direct.lease(self, &router, decoder)).await {
                    Ok(decoder) => decoder,
                    Err(violation) => return self.violation(violation),
                };
            }
            if should_pause {
                tokio::time::sleep(PAUSE).await;
            } else if delivered >= TURN {
                tokio::task::yield_now().await;
                delivered = 0;
            }
            let buffer = decoder.buffer();
            let read = tokio::select! {
                read = reader.read_buf(buffer) => read,
                Ok(reason) = closing.wait_for(Option::is_some) => {
                    return reason.clone().unwrap_or(Reason::Closed);
                }
            };
            match read {
                Ok(0) => return Reason::Closed,
                Ok(read) => {
                    self.count_read(read);
                    delivered += read;
                    let written = self.written.load(Ordering::Relaxed);
                    should_pause = pacing.should_pause(Instant::now(), read, written);
                }
                // TLS closed without `close_notify`: the peer was killed, or its implementation
                // does not send one.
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

    fn violation(&self, violation: String) -> Reason {
        warn!(peer = %self.peer, "closing the connection: {violation}");
        Reason::Protocol(violation)
    }

    pub(super) fn count_read(&self, bytes: usize) {
        self.read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Delivers all completely received signals. An error describes the peer's protocol violation.
    pub(super) fn deliver(
        &self,
        decoder: &mut FrameDecoder,
        router: &Router,
        exchanges: Option<&mut Exchanges>,
    ) -> Result<(), String> {
        let (woken, written) = (tasks_woken(), self.written.load(Ordering::Relaxed));
        wakeups::batch(|| self.route(decoder, router))?;
        if let Some(exchanges) = exchanges
            && tasks_woken() != woken
        {
            exchanges.record(Instant::now(), written);
        }
        Ok(())
    }

    fn route(&self, decoder: &mut FrameDecoder, router: &Router) -> Result<(), String> {
        let defers = |control: &Control| defers(router, control);
        while let Some(frame) = decoder
            .next_deferring(&defers)
            .map_err(|error| error.to_string())?
        {
            if let Frame::Message { control, payload } = frame {
                router.incoming(self, control, payload)?;
            }
        }
        while let Some(message) = decoder.oversized() {
            router.refuse(self, message);
        }
        Ok(())
    }
}

/// Whether the receiver of a large message is likely to read it as a Rust value. Any other receiver
/// decodes a deferred message itself.
fn defers(router: &Router, control: &Control) -> bool {
    let receiver = match control {
        Control::Send { to, .. } => router.process(to),
        Control::RegSend { name, .. } => router.whereis(name),
        // Usually the reply to a call.
        Control::AliasSend { .. } => return true,
        _ => None,
    };
    receiver.is_some_and(|entry| entry.defers_requests.load(Ordering::Relaxed))
}
