//! Connections to other nodes: listening, dialling, and exactly one connection per peer.
//!
//! ```text
//! Transport::start   listens, registers with epmd ──► port, creation
//!          ::open    accepts and dials from now on
//!
//! accept ─ listen.rs ─┐                        ┌─► Hub::supersede(old)   an older connection goes first
//!                     ├─► handshake, slots.rs ─┤
//! connect ─ dial.rs ──┘                        └─► Hub::up(established)  then the waiting callers are told
//! ```
//!
//! This is the driver of [`tiebeam_wire::slot`] and [`tiebeam_wire::handshake`]: it has the sockets, the time limits and
//! the waiters. Frames, ticks and everything after the handshake belong to the [`Hub`].

mod contacts;
mod dial;
mod duplicate_names;
mod error;
mod listen;
mod messages;
mod slots;
pub(crate) mod socket;
#[cfg(test)]
mod tests;
pub(crate) mod tls;

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tiebeam_wire::epmd::Entry;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::handshake::{Local, NodeName, Session, Width};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) use contacts::{Blind, Contacts, Outcome};
pub use error::{ConnectError, StartError};
pub use messages::HandshakeFailure;
pub(crate) use tiebeam_wire::slot::ConnectionId;

use crate::epmd::{Directory, EpmdMode, Registration, Settings};
use crate::transport::tls::{Renewal, TlsConfig, TlsError, TlsStream};
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;
use crate::util::waiting_room::WaitingRoom;
pub(crate) use duplicate_names::DialReason;
use duplicate_names::DuplicateNames;
use messages::Handshaken;
use slots::{Attempt, Connecting, Opening, Slots};

/// The longest time that a peer may take for each step of a handshake, as `net_setuptime` of OTP.
pub(crate) const SETUP_TIME: Duration = Duration::from_secs(7);

/// The longest time for a whole handshake whose steps have this time. OTP has no such limit; without one a peer could send a byte
/// every 6 s.
fn total_setup_time(step: Duration) -> Duration {
    step.saturating_mul(4).max(Duration::from_secs(30))
}

/// The most sockets whose peer has not proved the cookie. A cluster of that many nodes may dial at the same instant. Each
/// socket costs a task and half a kilobyte; with TLS some tens of kilobytes.
pub(crate) const MAX_UNAUTHENTICATED: usize = 512;

/// The most such sockets from one address: hundreds of nodes on one host may dial at once, but one host cannot take all.
pub(crate) const MAX_UNAUTHENTICATED_PER_ADDRESS: usize = 256;

/// How long a node counts as missing others after a dial that failed: longer than the pauses between its dials, which reach a minute.
const MISSING: Duration = Duration::from_secs(120);

/// How long epmd may take to notice that a node has ended. On the BEAM it is the same.
const FORGETTING: Duration = Duration::from_millis(500);

/// The settings of a node's connections. Not `Debug`: they hold cookies.
#[derive(Clone)]
pub(crate) struct TransportConfig {
    pub(crate) name: NodeName,
    /// The cookie for peers that have none in `peer_cookies`.
    pub(crate) cookie: String,
    /// The cookies of single peers, by their names, as `erlang:set_cookie(Node, Cookie)`.
    pub(crate) peer_cookies: HashMap<String, String>,
    /// The flags that are offered to peers; without `PUBLISHED` the node is hidden.
    pub(crate) flags: Flags,
    /// The address to listen on.
    pub(crate) listen: IpAddr,
    /// The ports to try in turn; `0..=0` is any free one.
    pub(crate) ports: RangeInclusive<u16>,
    pub(crate) epmd: EpmdMode,
    pub(crate) epmd_port: u16,
    /// The addresses where peers listen, by their names; epmd is not asked for these peers.
    pub(crate) addresses: HashMap<String, SocketAddr>,
    /// The port where all other peers listen, on their hosts; epmd is not asked for them either.
    pub(crate) common_port: Option<u16>,
    /// The peer at which this node gives way to an older connection of a node with the same name.
    pub(crate) gives_way_at: Option<String>,
    /// The TLS settings; with them all connections are inside TLS.
    pub(crate) tls: Option<TlsConfig>,
    /// The time limit of each step of a handshake, normally [`SETUP_TIME`].
    pub(crate) setup_time: Duration,
    /// The limit for all unproved sockets, normally [`MAX_UNAUTHENTICATED`].
    pub(crate) max_unauthenticated: usize,
    /// The limit for those of one address, normally [`MAX_UNAUTHENTICATED_PER_ADDRESS`].
    pub(crate) max_unauthenticated_per_address: usize,
}

/// The stream of a connection.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A connection whose handshake is done.
#[derive(Debug)]
pub(crate) struct Established {
    pub(crate) id: ConnectionId,
    pub(crate) peer: String,
    /// The flags that the peer offered.
    pub(crate) peer_flags: Flags,
    /// The flags of the features that both sides have.
    pub(crate) flags: Flags,
    pub(crate) peer_creation: u32,
    /// Whether both sides are visible.
    pub(crate) visible: bool,
    pub(crate) stream: Stream,
    /// Bytes that came with the last handshake message: the first bytes of the framing.
    pub(crate) leftover: BytesMut,
    /// Whether this node opened the connection.
    pub(crate) dialled: bool,
}

/// The owner of established connections. Each connection must end with a call of [`Transport::down`], when its nodedown
/// is done; until then there is no other connection to that peer.
pub(crate) trait Hub: Send + Sync + 'static {
    /// Takes over a connection that is up and has its slot. Returns when the nodeup is done; callers of
    /// [`Transport::connect`] wait for it. Never cancelled.
    fn up(&self, established: Established) -> impl Future<Output = ()> + Send;

    /// Closes the connection `id`, which is dead for the peer, because the peer has a new one. Returns when the nodedown
    /// is done. A call of [`Transport::down`] is allowed but not needed. Never cancelled, never called before `up` of
    /// that connection has returned.
    fn supersede(&self, peer: &str, id: ConnectionId) -> impl Future<Output = ()> + Send;
}

/// A [`Hub`] behind a pointer, so that the transport has no type parameter.
trait DynHub: Send + Sync {
    fn up<'a>(&'a self, established: Established) -> BoxFuture<'a>;
    fn supersede<'a>(&'a self, peer: &'a str, id: ConnectionId) -> BoxFuture<'a>;
}

type BoxFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

impl<H: Hub> DynHub for H {
    fn up<'a>(&'a self, established: Established) -> BoxFuture<'a> {
        Box::pin(Hub::up(self, established))
    }

    fn supersede<'a>(&'a self, peer: &'a str, id: ConnectionId) -> BoxFuture<'a> {
        Box::pin(Hub::supersede(self, peer, id))
    }
}

/// A node that listens and is registered, but does not accept yet: peers that dial are held by the system.
pub(crate) struct Listening {
    config: TransportConfig,
    listener: TcpListener,
    port: u16,
    creation: u32,
    registration: Option<Registration>,
    tls: Option<Arc<Renewal>>,
}

/// The connections of a node to others. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Transport {
    inner: Arc<Inner>,
}

struct Inner {
    config: TransportConfig,
    local: Local,
    port: u16,
    tls: Option<Arc<Renewal>>,
    slots: Arc<Slots>,
    duplicate_names: DuplicateNames,
    room: Arc<WaitingRoom>,
    hub: Arc<dyn DynHub>,
    registration: Mutex<Option<Registration>>,
    /// The epmds of other nodes.
    epmds: Directory,
    /// The refusals that were logged as warnings, so that repeated ones are only debug messages.
    refusals: Mutex<LogThrottle>,
    /// When this node last failed to reach one that it wants to keep connected, and that seems to run.
    missed: Mutex<Option<Instant>>,
    contacts: watch::Sender<Contacts>,
    /// Becomes `true` when the node stops.
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
}

impl Transport {
    /// Listens and registers with epmd: from now on the port and the creation are known.
    pub(crate) async fn start(config: TransportConfig) -> Result<Listening, StartError> {
        let tls = config.tls.as_ref().map(Renewal::load).transpose()?;
        let is_found = config.epmd != EpmdMode::LookUpOnly;
        if is_found && tls.as_ref().is_some_and(|tls| !tls.accepts()) {
            return Err(TlsError::NoIdentity.into());
        }
        let listener = listen::bind(config.listen, config.ports.clone())?;
        let address = |source| StartError::Listen {
            address: SocketAddr::new(config.listen, *config.ports.start()),
            source: Arc::new(source),
        };
        let port = listener.local_addr().map_err(address)?.port();
        let (registration, creation) = match config.epmd {
            EpmdMode::None | EpmdMode::LookUpOnly => (None, slots::first_creation(rand::random())),
            mode => {
                let settings = Settings {
                    mode,
                    port: config.epmd_port,
                    listen: config.listen,
                    host: config.name.host().to_owned(),
                };
                let hidden = !config.flags.contains(Flags::PUBLISHED);
                let entry = Entry::new(config.name.alive(), port, hidden);
                let registration = Registration::start(settings, entry).await?;
                let creation = registration.creation();
                (Some(registration), creation)
            }
        };
        Ok(Listening {
            config,
            listener,
            port,
            creation,
            registration,
            tls: tls.map(Arc::new),
        })
    }

    /// Returns the port on which this node listens.
    pub(crate) fn port(&self) -> u16 {
        self.inner.port
    }

    /// Returns the port of epmd, on this host and on others.
    pub(crate) fn epmd_port(&self) -> u16 {
        self.inner.config.epmd_port
    }

    /// Whether there may be others that run, and that this node does not reach or cannot look for.
    pub(crate) fn misses_others(&self) -> bool {
        self.inner.contacts.borrow().is_searching()
            || self
                .inner
                .missed
                .lock()
                .is_some_and(|missed| missed.elapsed() < MISSING)
    }

    /// Notes that there may be others that a search does not see, until the returned value is dropped.
    pub(crate) fn blind(&self) -> Blind {
        Blind::new(&self.inner.contacts)
    }

    /// Subscribes to the searches and to the peers that this node keeps connected.
    pub(crate) fn contacts(&self) -> watch::Receiver<Contacts> {
        self.inner.contacts.subscribe()
    }

    /// Returns the connection to `peer`. Dials if there is neither a connection nor an attempt, and waits for the
    /// outcome. If a connection has ended, this waits for the end of its nodedown first.
    ///
    /// Cancel safe: the attempt goes on for other callers that wait.
    pub(crate) async fn connect(
        &self,
        peer: &str,
        dial_reason: DialReason,
    ) -> Result<ConnectionId, ConnectError> {
        if dial_reason != DialReason::Kept {
            return self.connection(peer, dial_reason).await;
        }
        let contacts = &self.inner.contacts;
        contacts.send_modify(|contacts| contacts.dialling(peer));
        let connected = self.connection(peer, dial_reason).await;
        let outcome = match &connected {
            Ok(_) => Outcome::Connected,
            Err(error) if self.is_absence(error).await => Outcome::NotRunning,
            Err(_) => {
                *self.inner.missed.lock() = Some(Instant::now());
                Outcome::Unknown
            }
        };
        contacts.send_modify(|contacts| contacts.record(peer, outcome));
        connected
    }

    /// Whether the failure says that no such peer runs.
    async fn is_absence(&self, error: &ConnectError) -> bool {
        let config = &self.inner.config;
        match error {
            // epmd knows the peer. So its port is closed to this node, or it has just ended, and epmd is about to forget it.
            ConnectError::Unreachable { peer, address, .. }
                if config.common_port.is_none()
                    && !config.addresses.contains_key(peer.as_str()) =>
            {
                sleep(FORGETTING).await;
                !dial::locate(&self.inner, peer).await.contains(address)
            }
            _ => error.is_absence(),
        }
    }

    async fn connection(
        &self,
        peer: &str,
        dial_reason: DialReason,
    ) -> Result<ConnectionId, ConnectError> {
        let inner = &self.inner;
        let peer = dial::check_name(&inner.local.name, peer)?;
        // The node's own attempts give way where one for a program does not. So a program that joined one asks again, once.
        let mut asks_again = dial_reason == DialReason::Requested;
        loop {
            match inner.slots.connect(peer.as_str()) {
                Connecting::Up(id) => return Ok(id),
                Connecting::Stopped => return Err(ConnectError::Stopped),
                Connecting::Wait(outcome, attempt) => {
                    let joins = attempt.is_none();
                    if let Some(attempt) = attempt {
                        inner.spawn(dial::run(
                            Arc::clone(inner),
                            peer.clone(),
                            attempt,
                            dial_reason,
                        ));
                    }
                    match outcome.await {
                        Ok(Err(error)) if joins && asks_again && error.is_abandonment() => {
                            asks_again = false;
                        }
                        Ok(outcome) => return outcome,
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Returns the addresses where `peer` listens. There are none if they cannot be known, or if this node cannot dial
    /// the name.
    pub(crate) async fn locate(&self, peer: &str) -> Vec<SocketAddr> {
        match dial::check_name(&self.inner.local.name, peer) {
            Ok(peer) => dial::locate(&self.inner, &peer).await,
            Err(_) => Vec::new(),
        }
    }

    /// Reports that the connection `id` to `peer` has ended and its nodedown begins. This call is optional: after it,
    /// [`Transport::connect`] does not return the connection any more. `by_peer` means that the peer closed the
    /// connection, so the peer does not take it for alive.
    pub(crate) fn closing(&self, peer: &str, id: ConnectionId, by_peer: bool) {
        self.inner.duplicate_names.ended(peer, by_peer);
        self.inner.slots.closing(peer, id);
    }

    /// Frees the slot of the connection `id` to `peer`, which has ended and whose nodedown is done. To be called only
    /// after [`Hub::up`] has got that connection; calls for one that is not up any more do nothing.
    pub(crate) fn down(&self, peer: &str, id: ConnectionId) {
        self.inner.slots.down(peer, id);
    }

    /// Stops accepting and dialling and leaves epmd. Returns when the port is closed and no handshake is under way;
    /// connections that are up stay. A second call returns when the first one has done its work.
    pub(crate) async fn shutdown(&self) {
        let inner = &self.inner;
        inner.stop.send_replace(true);
        inner.slots.stop();
        let registration = inner.registration.lock().take();
        if let Some(registration) = registration {
            registration.stop().await;
        }
        let mut tasks = std::mem::take(&mut *inner.tasks.lock());
        while tasks.join_next().await.is_some() {}
    }
}

impl Listening {
    /// Returns the creation, which tells this node from its earlier incarnations.
    pub(crate) fn creation(&self) -> u32 {
        self.creation
    }

    /// Accepts and dials from now on. `hub` gets the connections; it may get one before this returns.
    pub(crate) fn open<H: Hub>(self, hub: Arc<H>) -> Transport {
        let local = Local {
            name: self.config.name.clone(),
            creation: self.creation,
            flags: self.config.flags,
        };
        let inner = Arc::new(Inner {
            slots: Slots::new(&self.config.name),
            duplicate_names: DuplicateNames::default(),
            room: WaitingRoom::new(
                self.config.max_unauthenticated,
                self.config.max_unauthenticated_per_address,
            ),
            config: self.config,
            local,
            port: self.port,
            tls: self.tls,
            hub,
            registration: Mutex::new(self.registration),
            epmds: Directory::default(),
            refusals: Mutex::default(),
            missed: Mutex::default(),
            contacts: watch::Sender::default(),
            stop: watch::Sender::new(false),
            tasks: Mutex::default(),
        });
        inner.spawn(listen::run(Arc::clone(&inner), self.listener));
        Transport { inner }
    }
}

impl fmt::Debug for Listening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listening")
            .field("name", &self.config.name)
            .field("port", &self.port)
            .field("creation", &self.creation)
            .finish_non_exhaustive()
    }
}

impl Inner {
    fn cookie(&self, peer: &str) -> &str {
        self.config
            .peer_cookies
            .get(peer)
            .unwrap_or(&self.config.cookie)
    }

    /// Returns the framing of handshake messages.
    fn width(&self) -> Width {
        match self.tls {
            None => Width::Plain,
            Some(_) => Width::Tls,
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        if !*self.stop.borrow() {
            tasks.spawn(task);
        }
    }

    /// Completes when the node stops.
    fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stop = self.stop.subscribe();
        async move {
            // The sender lives as long as the tasks that wait here. An error would mean that the node has stopped, too.
            let _ = stop.wait_for(|stop| *stop).await;
        }
    }

    /// Closes an older connection and finishes its nodedown, even if the attempt that asks for it ends.
    async fn supersede(self: &Arc<Self>, attempt: &Attempt, peer: &str, old: ConnectionId) {
        tracing::info!(peer, connection = %old, replacement = %attempt.id(), "the peer has a new connection: closing the old one");
        let inner = Arc::clone(self);
        let peer = peer.to_owned();
        let superseded = tokio::spawn(async move {
            inner.slots.wait_opened(&peer, old).await;
            inner.hub.supersede(&peer, old).await;
            inner.slots.down(&peer, old);
        });
        if let Err(error) = superseded.await {
            tracing::error!(%error, "closing a superseded connection failed");
        }
    }

    /// Hands a connection over to the hub, and tells the callers that wait.
    async fn open(&self, opening: Opening, handshaken: Handshaken<Stream>, dialled: bool) {
        let Handshaken {
            session,
            stream,
            leftover,
        } = handshaken;
        let visible = session.visible();
        let Session {
            peer,
            peer_flags,
            flags,
            peer_creation,
        } = session;
        let established = Established {
            id: opening.id(),
            peer: peer.to_string(),
            peer_flags,
            flags,
            peer_creation,
            visible,
            stream,
            leftover,
            dialled,
        };
        self.hub.up(established).await;
        opening.opened();
    }
}
