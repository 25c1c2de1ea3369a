//! Tests for inline writes by senders and deferred writes by the writer task.

use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, ReadBuf};

use super::*;
use crate::node::connection::LINGER;

impl Fixture {
    /// Reads the frames written so far, without yielding to other tasks.
    fn frames_so_far(&mut self) -> Vec<Frame> {
        let mut bytes = vec![0; 64 << 10];
        let mut buffer = ReadBuf::new(&mut bytes);
        let mut context = Context::from_waker(Waker::noop());
        let stream = std::pin::Pin::new(&mut self.stream);
        if let Poll::Ready(read) = stream.poll_read(&mut context, &mut buffer) {
            read.unwrap();
            self.decoder.push(buffer.filled());
        }
        std::iter::from_fn(|| self.decoder.next().unwrap()).collect()
    }

    /// Sends a message to a local process and waits for its delivery.
    async fn deliver(&mut self, to: &Entry, mailbox: &mut Receiver) {
        let to = to.pid.clone();
        let control = Control::Send { from: None, to };
        self.send(control, Some(Term::atom("hello"))).await;
        Self::received(mailbox).await;
    }

    /// Sends a message from a local process to the peer.
    fn reply(&self, sender: &Arc<Entry>, reply: impl Into<Term>) {
        let to = Destination::Pid(self.theirs(1));
        self.router
            .send(sender, &sender.pid, to, reply.into())
            .unwrap();
    }
}

fn payloads(frames: Vec<Frame>) -> Vec<Term> {
    let payload = |frame| match frame {
        Frame::Message { payload, .. } => payload,
        Frame::Tick => None,
    };
    frames.into_iter().filter_map(payload).collect()
}

#[tokio::test(start_paused = true)]
async fn replies_write_directly_and_bursts_batch() {
    let mut fixture = Fixture::new();
    let (entry, mut mailbox) = fixture.process();
    for _ in 0..2 {
        for number in 0..3 {
            fixture.deliver(&entry, &mut mailbox).await;
            fixture.reply(&entry, number);
            assert_eq!(payloads(fixture.frames_so_far()), [Term::from(number)]);
        }
        for round in 0..3 {
            fixture.deliver(&entry, &mut mailbox).await;
            for number in 0..10 {
                fixture.reply(&entry, number);
            }
            // The first message of the first round still looks like a single reply.
            let immediate = payloads(fixture.frames_so_far());
            assert_eq!(immediate.len(), usize::from(round == 0));
            for number in immediate.len()..10 {
                assert_eq!(fixture.next().await.1, Some(Term::from(number as i64)));
            }
        }
        // One more message ends the burst.
        fixture.deliver(&entry, &mut mailbox).await;
        fixture.reply(&entry, 0);
        fixture.next().await;
    }
}

#[tokio::test(start_paused = true)]
async fn writer_resumes_partial_write() {
    let mut fixture = Fixture::new();
    let (entry, mut mailbox) = fixture.process();
    // The stream buffers four of these and part of a fifth.
    let reply = |number: u8| Term::binary(vec![number; 15_000]);
    for number in 0..10 {
        fixture.deliver(&entry, &mut mailbox).await;
        fixture.reply(&entry, reply(number));
    }
    for number in 0..10 {
        assert_eq!(fixture.next().await.1, Some(reply(number)));
    }
    fixture.connection.flushed().await;
    assert_eq!(fixture.connection.queued(), 0);
}

#[tokio::test(start_paused = true)]
async fn demonitor_is_piggybacked_or_flushed_later() {
    let mut fixture = Fixture::new();
    let (entry, mut mailbox) = fixture.process();
    let theirs = fixture.theirs(1);
    let mut exited = async |fixture: &mut Fixture| {
        let reference = fixture
            .router
            .monitor(&entry, Destination::Pid(theirs.clone()));
        assert!(matches!(fixture.next().await.0, Control::Monitor { .. }));
        fixture.deliver(&entry, &mut mailbox).await;
        fixture.router.demonitor(&entry, &reference);
        assert_eq!(fixture.frames_so_far(), []);
    };
    exited(&mut fixture).await;
    fixture.reply(&entry, 1);
    let batched = fixture.frames_so_far();
    assert_eq!(batched.len(), 2);
    assert!(matches!(
        batched[0],
        Frame::Message {
            control: Control::Demonitor { .. },
            ..
        }
    ));

    exited(&mut fixture).await;
    let before = tokio::time::Instant::now();
    assert!(matches!(fixture.next().await.0, Control::Demonitor { .. }));
    assert!(before.elapsed() <= LINGER + Duration::from_millis(1));
}
