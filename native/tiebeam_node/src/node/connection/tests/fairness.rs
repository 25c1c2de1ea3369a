//! Fairness tests: a message waits for capacity while other senders keep sending.

use bytes::Bytes;
use tokio::task::{JoinSet, yield_now};

use super::*;

const QUEUE: usize = 64 << 20;

fn payload_of_size(bytes: usize) -> Term {
    Term::from(Bytes::from(vec![7; bytes]))
}

impl Fixture {
    /// Spawns `count` processes that send requests or ordinary messages of this size forever.
    fn senders(&self, count: usize, bytes: usize, requests: bool) -> JoinSet<()> {
        let mut senders = JoinSet::new();
        for _ in 0..count {
            let (entry, mailbox) = self.process();
            let (router, connection) = (Arc::clone(&self.router), Arc::clone(&self.connection));
            let to = Destination::Pid(self.theirs(1));
            let message = payload_of_size(bytes);
            senders.spawn(async move {
                let _mailbox = mailbox;
                loop {
                    if requests {
                        connection
                            .wait_for_request_capacity(&entry.pid, &message)
                            .await;
                    } else {
                        connection.wait_for_capacity(&entry.pid, &message).await;
                    }
                    let sent = router.send(&entry, &entry.pid, to.clone(), message.clone());
                    sent.unwrap();
                    yield_now().await;
                }
            });
        }
        senders
    }

    /// Reads other senders' messages until `sender` has capacity for `bytes`. Returns the number
    /// read.
    async fn read_until_capacity(&mut self, sender: &Pid, bytes: usize) -> usize {
        let connection = Arc::clone(&self.connection);
        let message = payload_of_size(bytes);
        let mut capacity = std::pin::pin!(connection.wait_for_capacity(sender, &message));
        let mut read = 0;
        loop {
            tokio::select! {
                biased;
                () = &mut capacity => return read,
                _ = self.next() => read += 1,
            }
            assert!(read < 1_000, "no room, although the peer reads");
        }
    }
}

/// One task of a process sends a file in chunks, while another sends a report.
#[tokio::test(start_paused = true)]
async fn large_message_is_not_starved_by_own_process() {
    let mut fixture = Fixture::after(QUEUE, |_| {});
    let (sender, _mailbox) = fixture.process();
    let (router, to) = (
        Arc::clone(&fixture.router),
        Destination::Pid(fixture.theirs(1)),
    );
    let entry = Arc::clone(&sender);
    let file = tokio::spawn(async move {
        let part = payload_of_size(200 << 10);
        loop {
            router.wait_for_capacity(&entry.pid, &to, &part).await;
            router
                .send(&entry, &entry.pid, to.clone(), part.clone())
                .unwrap();
        }
    });
    fixture.next().await;
    let read = fixture.read_until_capacity(&sender.pid, 3 << 20).await;
    assert!(read > 0, "the test must make the report wait");
    file.abort();
}

/// Cluster messages never wait, and are only sent if few bytes are queued ahead of them.
#[tokio::test(start_paused = true)]
async fn paced_senders_leave_capacity_for_unpaced() {
    let mut fixture = Fixture::after(QUEUE, |_| {});
    let _sending = fixture.senders(1_000, 10 << 10, false);
    for _ in 0..3_000 {
        fixture.next().await;
        let bytes_ahead = fixture.connection.bytes_ahead();
        assert!(bytes_ahead <= 4 << 20, "{bytes_ahead} bytes are ahead");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "full tier"]
async fn paced_large_messages_are_never_rejected() {
    let mut fixture = Fixture::after(256 << 20, |_| {});
    // A sender panics if its message is refused.
    let mut sending = fixture.senders(1_100, 100 << 10, false);
    for _ in 0..1_100 {
        fixture.next().await;
    }
    assert!(sending.try_join_next().is_none());
}

/// Requests may fill the queue further than messages do.
#[tokio::test(start_paused = true)]
async fn large_requests_do_not_starve_message() {
    let mut fixture = Fixture::after(QUEUE, |_| {});
    let (responder, _mailbox) = fixture.process();
    let _requesters = fixture.senders(8, 500 << 10, true);
    // A message that does not fit alongside them must not block others.
    let (dumping, _mailbox) = fixture.process();
    let connection = Arc::clone(&fixture.connection);
    let _dump = tokio::spawn(async move {
        let dump = payload_of_size(QUEUE - (3 << 20));
        connection.wait_for_capacity(&dumping.pid, &dump).await;
    });
    fixture.next().await;
    let read = fixture.read_until_capacity(&responder.pid, 100 << 10).await;
    assert!(read > 0, "the test must make the answer wait");
}
