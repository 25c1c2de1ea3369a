//! Connection setup: listening, dialing, and ensuring exactly one connection per peer.
//!
//! ```text
//! Transport::start   listens, registers with epmd ──► port
//!          ::open    starts accepting and dialing
//!
//! accept ─ listen.rs ─┐                        ┌─► Hub::supersede(old)   closes an old connection
//!                     ├─► handshake, slots.rs ─┤
//! connect ─ dial.rs ──┘                        └─► Hub::up(established)  then notifies waiters
//! ```
//!
//! This module drives [`tiebeam_wire::slot`] and [`tiebeam_wire::handshake`], and owns the sockets,
//! timeouts and waiters. The [`Hub`] handles frames, ticks and everything else after the handshake.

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
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tiebeam_wire::epmd::Entry;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::handshake::{Local, NodeName, Session, Width};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) use contacts::{Contacts, DiscoveryPending, Listing, Outcome};
pub use error::{ConnectError, StartError};
pub use messages::HandshakeFailure;
pub(crate) use tiebeam_wire::slot::ConnectionId;

use crate::epmd::{Directory, EpmdMode, Registration, Settings};
use crate::transport::tls::{ReloadingConfig, TlsConfig, TlsError, TlsStream};
use crate::util::log::{error, info};
use crate::util::log_throttle::LogThrottle;
use crate::util::pending_sockets::PendingSockets;
use crate::util::sync::Mutex;
pub(crate) use duplicate_names::DialReason;
use duplicate_names::DuplicateNames;
use messages::Handshaken;
use slots::{Attempt, Connecting, Opening, Slots};

/// Default timeout for each handshake step, like OTP's `net_setuptime`.
pub(crate) const SETUP_TIME: Duration = Duration::from_secs(7);

/// The timeout for a whole handshake, given the timeout per step. OTP has no such limit; without
/// it, a peer could trickle one byte every 6 s.
fn total_setup_time(step: Duration) -> Duration {
    step.saturating_mul(4).max(Duration::from_secs(30))
}

/// Maximum number of unauthenticated sockets, and thus of nodes that can dial simultaneously. Each
/// costs a task and half a kilobyte, or tens of kilobytes with TLS.
pub(crate) const MAX_UNAUTHENTICATED: usize = 512;

/// Maximum number of unauthenticated sockets per address. Hundreds of nodes on one host can dial
/// simultaneously, but one host cannot exhaust the total.
pub(crate) const MAX_UNAUTHENTICATED_PER_ADDRESS: usize = 256;

/// Time allowed for epmd to notice that a node has exited. The BEAM side uses the same value.
const EPMD_RELEASE_DELAY: Duration = Duration::from_millis(500);

/// Transport configuration. Not `Debug`, because it contains cookies.
#[derive(Clone)]
pub(crate) struct TransportConfig {
    pub(crate) name: NodeName,
    /// The initial cookie for peers that have none in `peer_cookies`.
    pub(crate) cookie: String,
    /// Per-peer cookies, by node name, like `erlang:set_cookie(Node, Cookie)`.
    pub(crate) peer_cookies: HashMap<String, String>,
    /// The flags that are offered to peers; without `PUBLISHED` the node is hidden.
    pub(crate) flags: Flags,
    /// The address to listen on.
    pub(crate) listen: IpAddr,
    /// The ports to try in turn; `0..=0` is any free one.
    pub(crate) ports: RangeInclusive<u16>,
    pub(crate) epmd: EpmdMode,
    pub(crate) epmd_port: u16,
    /// Static peer addresses, by node name. These bypass epmd.
    pub(crate) addresses: HashMap<String, SocketAddr>,
    /// A fixed port for all other peers, which also bypasses epmd.
    pub(crate) common_port: Option<u16>,
    /// The peer at which this node yields to an already connected node with a duplicate name.
    pub(crate) yield_at: Option<String>,
    /// If set, all connections use TLS.
    pub(crate) tls: Option<TlsConfig>,
    /// Timeout for each handshake step, normally [`SETUP_TIME`].
    pub(crate) setup_time: Duration,
    /// Maximum number of unauthenticated sockets, normally [`MAX_UNAUTHENTICATED`].
    pub(crate) max_unauthenticated: usize,
    /// The same limit per address, normally [`MAX_UNAUTHENTICATED_PER_ADDRESS`].
    pub(crate) max_unauthenticated_per_address: usize,
}

/// The stream of a connection.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A connection that has completed its handshake.
#[derive(Debug)]
pub(crate) struct Established {
    pub(crate) id: ConnectionId,
    pub(crate) peer: String,
    /// The flags that the peer offered.
    pub(crate) peer_flags: Flags,
    /// The negotiated flags, which both sides support.
    pub(crate) flags: Flags,
    pub(crate) peer_creation: u32,
    /// Whether both sides are visible.
    pub(crate) visible: bool,
    pub(crate) stream: Stream,
    /// Bytes read past the last handshake message: the start of the first frames.
    pub(crate) leftover: BytesMut,
    /// Whether this node opened the connection.
    pub(crate) dialled: bool,
}

/// The owner of established connections. It must call [`Transport::down`] for each one after
/// handling its nodedown; until then, the peer cannot reconnect.
pub(crate) trait Hub: Send + Sync + 'static {
    /// Takes over an established connection that owns its slot. Returns after handling the nodeup,
    /// which callers of [`Transport::connect`] wait for. Never cancelled.
    fn up(&self, established: Established) -> impl Future<Output = ()> + Send;

    /// Closes connection `id`, which the peer has replaced with a new one. Returns after handling
    /// the nodedown. Calling [`Transport::down`] is optional. Never cancelled, and never called
    /// before `up` has returned for that connection.
    fn supersede(&self, peer: &str, id: ConnectionId) -> impl Future<Output = ()> + Send;
}

/// A dyn-compatible [`Hub`], so that the transport needs no type parameter.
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

/// A transport that is bound and registered, but not accepting yet. Incoming connections wait in
/// the listen backlog.
pub(crate) struct Listening {
    config: TransportConfig,
    listener: TcpListener,
    port: u16,
    creation: u32,
    registration: Option<Registration>,
    tls: Option<Arc<ReloadingConfig>>,
}

/// Accepts and dials a node's connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Transport {
    inner: Arc<Inner>,
}

struct Inner {
    config: TransportConfig,
    /// The current cookie for peers that have none of their own.
    cookie: Mutex<String>,
    /// The current per-peer cookies.
    peer_cookies: Mutex<HashMap<String, String>>,
    local: Local,
    port: u16,
    tls: Option<Arc<ReloadingConfig>>,
    slots: Arc<Slots>,
    duplicate_names: DuplicateNames,
    pending_sockets: Arc<PendingSockets>,
    hub: Arc<dyn DynHub>,
    registration: Mutex<Option<Registration>>,
    /// Coalesces epmd lookups of peers.
    epmds: Directory,
    /// Refusals already logged as warnings. Repeats are logged at debug level.
    refusals: Mutex<LogThrottle>,
    has_warned_of_name_form: AtomicBool,
    contacts: watch::Sender<Contacts>,
    /// Becomes `true` when the node stops.
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
}

impl Transport {
    /// Binds the listener, registers its port with epmd, and picks the creation.
    pub(crate) async fn start(config: TransportConfig) -> Result<Listening, StartError> {
        let tls = config.tls.as_ref().map(ReloadingConfig::load).transpose()?;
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
        let registration = match config.epmd {
            EpmdMode::None | EpmdMode::LookUpOnly => None,
            mode => {
                let settings = Settings {
                    mode,
                    port: config.epmd_port,
                    listen: config.listen,
                    host: config.name.host().to_owned(),
                };
                let hidden = !config.flags.contains(Flags::PUBLISHED);
                let entry = Entry::new(config.name.alive(), port, hidden);
                Some(Registration::start(settings, entry).await?)
            }
        };
        Ok(Listening {
            config,
            listener,
            port,
            // epmd takes its creations from the clock. Nodes with one name that start on two hosts
            // in the same second would share one, and with it their pids.
            creation: slots::first_creation(rand::random()),
            registration,
            tls: tls.map(Arc::new),
        })
    }

    /// Returns the port on which this node listens.
    pub(crate) fn port(&self) -> u16 {
        self.inner.port
    }

    /// Replaces the cookie for later handshakes. Connections and per-peer cookies stay.
    pub(crate) fn set_cookie(&self, cookie: &str) {
        *self.inner.cookie.lock() = cookie.to_owned();
    }

    /// Replaces one peer's cookie for later handshakes. Returns `false` if too many have their own.
    pub(crate) fn set_peer_cookie(&self, peer: &str, cookie: &str) -> bool {
        // Far more than a cluster has nodes. Any connected node can add one.
        const MAX_PEER_COOKIES: usize = 4096;
        let mut cookies = self.inner.peer_cookies.lock();
        let has_room = cookies.len() < MAX_PEER_COOKIES || cookies.contains_key(peer);
        if has_room {
            cookies.insert(peer.to_owned(), cookie.to_owned());
        }
        has_room
    }

    /// Returns the epmd port, for both local and remote hosts.
    pub(crate) fn epmd_port(&self) -> u16 {
        self.inner.config.epmd_port
    }

    /// Whether a discovery is incomplete, so that unknown nodes may exist.
    pub(crate) fn is_searching(&self) -> bool {
        self.inner.contacts.borrow().is_searching()
    }

    /// Returns the address on which this node listens, which may be unspecified.
    pub(crate) fn listen_address(&self) -> IpAddr {
        self.inner.config.listen
    }

    /// Marks discovery as incomplete until the returned guard is dropped.
    pub(crate) fn discovery_pending(&self) -> DiscoveryPending {
        DiscoveryPending::new(&self.inner.contacts)
    }

    /// Registers a discovery, and returns the place for its results.
    pub(crate) fn listing(&self, has_source: bool) -> Listing {
        Listing::new(&self.inner.contacts, has_source)
    }

    /// Whether the port of `peer` is looked up in its host's epmd.
    pub(crate) fn uses_epmd(&self, peer: &str) -> bool {
        let config = &self.inner.config;
        config.common_port.is_none() && !config.addresses.contains_key(peer)
    }

    /// Subscribes to the status of discovery, and of the peers that this node keeps connected.
    pub(crate) fn contacts(&self) -> watch::Receiver<Contacts> {
        self.inner.contacts.subscribe()
    }

    /// Returns the connection to `peer`. Dials unless a connection or attempt exists, and waits for
    /// the outcome. If the previous connection is closing, first waits for its nodedown to
    /// complete.
    ///
    /// Cancel safe: the attempt continues for other waiters.
    pub(crate) async fn connect(
        &self,
        peer: &str,
        dial_reason: DialReason,
    ) -> Result<ConnectionId, ConnectError> {
        if dial_reason != DialReason::Reconnect {
            return self.connection(peer, dial_reason).await;
        }
        let contacts = &self.inner.contacts;
        contacts.send_modify(|contacts| contacts.dialling(peer));
        let connected = self.connection(peer, dial_reason).await;
        let outcome = match &connected {
            Ok(_) => Outcome::Connected,
            Err(error) if self.is_absence(error).await => Outcome::NotRunning,
            Err(_) => Outcome::Unreachable(Instant::now()),
        };
        contacts.send_modify(|contacts| contacts.record(peer, outcome));
        connected
    }

    /// Whether the error shows that the peer is not running.
    async fn is_absence(&self, error: &ConnectError) -> bool {
        let config = &self.inner.config;
        match error {
            // epmd lists the peer, so either its port is blocked, or it has just exited and epmd is
            // about to unregister it.
            ConnectError::Unreachable { peer, address, .. }
                if config.common_port.is_none()
                    && !config.addresses.contains_key(peer.as_str()) =>
            {
                sleep(EPMD_RELEASE_DELAY).await;
                !dial::locate(&self.inner, peer).await.contains(address)
            }
            _ => error.is_absence(),
        }
    }

    /// Whether the caller may warn about a failed dial. A mix of short and long names affects many
    /// peers, so only the first caller may report it.
    pub(crate) fn admit_warning(&self, error: &ConnectError) -> bool {
        let has_warned = &self.inner.has_warned_of_name_form;
        !matches!(error, ConnectError::NameForm { .. }) || !has_warned.swap(true, Ordering::Relaxed)
    }

    async fn connection(
        &self,
        peer: &str,
        dial_reason: DialReason,
    ) -> Result<ConnectionId, ConnectError> {
        let inner = &self.inner;
        let peer = dial::check_name(&inner.local.name, peer)?;
        // A background attempt yields to duplicate names where an explicit one would not, so an
        // explicit request that joined one retries once.
        let mut should_retry = dial_reason == DialReason::Requested;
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
                        Ok(Err(error)) if joins && should_retry && error.is_abandonment() => {
                            should_retry = false;
                        }
                        Ok(outcome) => return outcome,
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Returns the listen addresses of `peer`. Empty if they cannot be resolved, or if this node
    /// cannot dial the name.
    pub(crate) async fn locate(&self, peer: &str) -> Vec<SocketAddr> {
        match dial::check_name(&self.inner.local.name, peer) {
            Ok(peer) => dial::locate(&self.inner, &peer).await,
            Err(_) => Vec::new(),
        }
    }

    /// Reports that connection `id` to `peer` has closed and its nodedown is starting, so that
    /// [`Transport::connect`] no longer returns it. Optional. `by_peer` means that the peer closed
    /// it, and therefore knows that it is down.
    pub(crate) fn closing(&self, peer: &str, id: ConnectionId, by_peer: bool) {
        self.inner.duplicate_names.on_closed(peer, by_peer);
        self.inner.slots.closing(peer, id);
    }

    /// Releases the slot of connection `id` to `peer` after its nodedown. Call only after
    /// [`Hub::up`] has received the connection. Does nothing if it is already down.
    pub(crate) fn down(&self, peer: &str, id: ConnectionId) {
        self.inner.slots.down(peer, id);
    }

    /// Stops accepting and dialing, and unregisters from epmd. Returns once the port is closed and
    /// no handshake is in progress. Established connections stay up. Only the first call waits.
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
    /// Returns the creation, which distinguishes this node instance from earlier ones.
    pub(crate) fn creation(&self) -> u32 {
        self.creation
    }

    /// Starts accepting and dialing. `hub` receives the connections, possibly before this returns.
    pub(crate) fn open<H: Hub>(self, hub: Arc<H>) -> Transport {
        let local = Local {
            name: self.config.name.clone(),
            creation: self.creation,
            flags: self.config.flags,
        };
        let inner = Arc::new(Inner {
            slots: Slots::new(&self.config.name),
            duplicate_names: DuplicateNames::default(),
            pending_sockets: PendingSockets::new(
                self.config.max_unauthenticated,
                self.config.max_unauthenticated_per_address,
            ),
            cookie: Mutex::new(self.config.cookie.clone()),
            peer_cookies: Mutex::new(self.config.peer_cookies.clone()),
            config: self.config,
            local,
            port: self.port,
            tls: self.tls,
            hub,
            registration: Mutex::new(self.registration),
            epmds: Directory::default(),
            refusals: Mutex::default(),
            has_warned_of_name_form: AtomicBool::new(false),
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
    fn cookie(&self, peer: &str) -> String {
        let own = self.peer_cookies.lock().get(peer).cloned();
        own.unwrap_or_else(|| self.cookie.lock().clone())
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
            // The sender outlives the waiting tasks. An error would also mean that the node has
            // stopped.
            let _ = stop.wait_for(|stop| *stop).await;
        }
    }

    /// Closes a superseded connection and completes its nodedown, even if the new attempt is
    /// cancelled.
    async fn supersede(self: &Arc<Self>, attempt: &Attempt, peer: &str, old: ConnectionId) {
        info!(
            peer, connection = %old, replacement = %attempt.id(),
            "peer reconnected, closing its old connection"
        );
        let inner = Arc::clone(self);
        let peer = peer.to_owned();
        let superseded = tokio::spawn(async move {
            inner.slots.wait_opened(&peer, old).await;
            inner.hub.supersede(&peer, old).await;
            inner.slots.down(&peer, old);
        });
        if let Err(error) = superseded.await {
            error!(%error, "failed to close a superseded connection");
        }
    }

    /// Passes a connection to the hub, then notifies the waiters.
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
