//! Direct reads on a real socket. The clock stands still, so every exchange is rapid, and a lease
//! lasts until the test lets time pass.

use std::sync::mpsc as blocking;

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::{spawn_blocking, yield_now};

use super::*;
use crate::node::connection::{Direct, socket};
use crate::node::runtime::{Schedulers, Work};

struct Leased {
    fixture: Fixture,
    schedulers: Schedulers,
    processes: Vec<Work<()>>,
    echo: Pid,
    /// Tokio does not advance a paused clock while a blocking task runs. Dropping this ends one.
    _frozen: blocking::Sender<()>,
}

impl Leased {
    /// Returns a connection whose socket is leased to a single scheduler.
    async fn new() -> Self {
        let (frozen, thawed) = blocking::channel();
        spawn_blocking(move || thawed.recv());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut remote = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (reader, writer) = socket::split(listener.accept().await.unwrap().0);
        let schedulers = Schedulers::start(Handle::current(), 1).unwrap();
        let direct = Some(Direct::new(reader.clone(), schedulers.clone()));
        let router = Router::new(Atom::of("rust@h"), 7, false, Limits::default(), 1);
        let fixture = Fixture::run_by(
            router,
            64 << 20,
            |_| {},
            |connection, router, mut pipe| {
                tokio::spawn(
                    async move { tokio::io::copy_bidirectional(&mut pipe, &mut remote).await },
                );
                connection.run(reader, writer, direct, &[], TICK_TIME, router)
            },
        );
        let mut leased = Self {
            echo: fixture.theirs(1),
            fixture,
            schedulers,
            processes: Vec::new(),
            _frozen: frozen,
        };
        leased.echo = leased.serve(|request| request);
        leased.lease().await;
        leased
    }

    /// Starts a process that replies to each message.
    fn serve(&mut self, handle: impl Fn(Term) -> Term + Send + 'static) -> Pid {
        let (entry, mut mailbox) = self.fixture.process();
        let (pid, to) = (entry.pid.clone(), self.fixture.theirs(1));
        let router = Arc::clone(&self.fixture.router);
        self.processes.push(self.schedulers.spawn(async move {
            while let Item::Message { message, .. } = mailbox.recv().await {
                let to = Destination::Pid(to.clone());
                router
                    .send(&entry, &entry.pid, to, handle(message))
                    .unwrap();
            }
        }));
        pid
    }

    async fn send(&mut self, to: Pid, message: Term) {
        let from = Some(self.fixture.theirs(1));
        self.fixture
            .send(Control::Send { from, to }, Some(message))
            .await;
    }

    async fn assert_echoes(&mut self, messages: &[Term]) {
        for message in messages {
            self.send(self.echo.clone(), message.clone()).await;
        }
        for message in messages {
            assert_eq!(self.fixture.next().await.1.as_ref(), Some(message));
        }
    }

    /// Advances the clock by enough ticks for the reader task to revoke the lease.
    async fn pass_ticks(&self) {
        for _ in 0..5 {
            tokio::time::advance(Duration::from_millis(2)).await;
        }
    }

    async fn lease(&mut self) {
        for number in 0..10_000 {
            self.assert_echoes(&[number.into()]).await;
            if self.schedulers.has_poller() {
                return;
            }
        }
        panic!("the socket was never leased");
    }
}

impl Drop for Leased {
    fn drop(&mut self) {
        self.schedulers.close();
    }
}

#[tokio::test(start_paused = true)]
async fn messages_keep_their_order_across_leases() {
    let mut leased = Leased::new().await;
    for size in [1, 1000, 20_000, 60_000, 1] {
        let burst: Vec<_> = (0..20).map(|n| Term::binary(vec![n; size])).collect();
        leased.assert_echoes(&burst).await;
        leased.lease().await;
    }
}

#[tokio::test(start_paused = true)]
async fn reply_may_exceed_socket_buffer() {
    let mut leased = Leased::new().await;
    let large = || Term::binary(vec![7; 32 << 20]);
    let server = leased.serve(move |_| large());
    leased.send(server, 0.into()).await;
    assert!(leased.fixture.next().await.1 == Some(large()));
    leased.assert_echoes(&[1.into()]).await;
}

#[tokio::test(start_paused = true)]
async fn blocking_handler_delays_only_itself() {
    let mut leased = Leased::new().await;
    let (entered, mut has_entered) = mpsc::unbounded_channel();
    let (release, released) = blocking::channel();
    let server = leased.serve(move |_| {
        entered.send(()).unwrap();
        released.recv().unwrap()
    });
    leased.send(server, 0.into()).await;
    has_entered.recv().await;
    leased.pass_ticks().await;
    leased.assert_echoes(&[1.into()]).await;
    release.send(2.into()).unwrap();
    assert_eq!(leased.fixture.next().await.1, Some(2.into()));
}

#[tokio::test(start_paused = true)]
async fn tasks_run_while_scheduler_polls_socket() {
    let mut leased = Leased::new().await;
    for number in 0..100 {
        leased.assert_echoes(&[number.into()]).await;
        assert_eq!(leased.schedulers.spawn(async move { number }).await, number);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_has_no_lease() {
    let mut leased = Leased::new().await;
    leased.pass_ticks().await;
    let start = std::time::Instant::now();
    while leased.schedulers.has_poller() {
        assert!(start.elapsed() < Duration::from_secs(60), "still leased");
        yield_now().await;
    }
    leased.assert_echoes(&[1.into()]).await;
}

#[tokio::test(start_paused = true)]
async fn leased_connection_closes_normally() {
    let mut leased = Leased::new().await;
    leased.fixture.stream.shutdown().await.unwrap();
    assert_eq!((&mut leased.fixture.running).await.unwrap(), Reason::Closed);

    let mut leased = Leased::new().await;
    leased
        .fixture
        .stream
        .write_all(&[0, 0, 0, 1, 0])
        .await
        .unwrap();
    let reason = (&mut leased.fixture.running).await.unwrap();
    assert!(matches!(reason, Reason::Protocol(_)), "{reason:?}");

    let mut leased = Leased::new().await;
    leased.fixture.connection.close(Reason::Disconnect);
    leased.pass_ticks().await;
    assert_eq!(
        (&mut leased.fixture.running).await.unwrap(),
        Reason::Disconnect
    );
}
