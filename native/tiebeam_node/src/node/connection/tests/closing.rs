//! Tests for message delivery while a connection closes.

use std::io::{Error, ErrorKind, Result};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::AsyncWrite;
use tokio::time::{Instant, sleep};

use super::*;
use crate::node::connection::{LAST_READ, WriteStream};

const TICK: [u8; 4] = [0; 4];

#[tokio::test(start_paused = true)]
async fn slow_peer_may_write_until_eof() {
    let mut fixture = Fixture::new();
    fixture.connection.close(Reason::Disconnect);
    let start = Instant::now();
    assert_eq!(fixture.running.await.unwrap(), Reason::Disconnect);
    assert_eq!(
        start.elapsed(),
        Duration::ZERO,
        "processes are told at once"
    );

    sleep(LAST_READ / 2).await;
    fixture.stream.write_all(&TICK).await.unwrap();
    assert_eq!(fixture.stream.read(&mut [0]).await.unwrap(), 0);
    drop(fixture.stream);
    fixture.connection.closed_by_peer().await;
    assert_eq!(start.elapsed(), LAST_READ / 2);
}

#[tokio::test(start_paused = true)]
async fn half_closed_connection_times_out() {
    let mut fixture = Fixture::new();
    fixture.connection.close(Reason::Disconnect);
    let start = Instant::now();
    fixture.running.await.unwrap();
    fixture.connection.closed_by_peer().await;
    assert_eq!(start.elapsed(), LAST_READ);
    assert!(fixture.stream.write_all(&TICK).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn idle_connections_close_before_any_task_runs() {
    let mut fixtures = [Fixture::new(), Fixture::new()];
    sleep(LAST_READ).await;
    let connections = fixtures.each_ref().map(|it| Arc::clone(&it.connection));
    Connection::close_together(&connections);
    for fixture in &mut fixtures {
        let mut rest = Vec::new();
        let eof = std::pin::pin!(fixture.stream.read_to_end(&mut rest));
        assert!(eof.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
    for fixture in fixtures {
        assert_eq!(fixture.running.await.unwrap(), Reason::Disconnect);
    }
}

/// The write half of a socket whose peer has closed.
struct Broken;

impl AsyncWrite for Broken {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<Result<usize>> {
        Poll::Ready(Err(Error::from(ErrorKind::BrokenPipe)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn last_message_arrives_despite_write_failure() {
    let mut fixture = Fixture::new();
    let (process, mut mailbox) = fixture.process();
    // The connection installs its stream when it starts running.
    tokio::task::yield_now().await;
    fixture.connection.outbox().stream = Some(WriteStream::new(Broken));
    // The first tick is the write that fails.
    sleep(TICK_TIME / 4 + LAST_READ / 2).await;

    let last_message = Control::Send {
        from: Some(fixture.theirs(1)),
        to: process.pid.clone(),
    };
    fixture
        .send(last_message, Some(Term::atom("farewell")))
        .await;
    drop(fixture.stream);
    assert_eq!(fixture.running.await.unwrap(), Reason::Closed);
    assert!(mailbox.try_recv().is_some());
}
