//! Claims: exclusive ownership granted by the Raft group. Locks, strong names, singletons, rings
//! and pools build on them.

use std::pin::pin;
use std::time::Duration;

use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Answer, ClaimStatus, Command, Read, RequestOptions};
use tiebeam_wire::{Pid, Term};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::codec::pid_bytes;
use crate::cluster::raft::kv::encoded;
use crate::cluster::raft::replica::{self, ClaimChange};
use crate::cluster::raft::{Cover, LeadershipError, LeaseReader, Shared, Token};
use crate::node::process::{Process, Signal, while_valid};
use crate::term::name::Name;
use crate::util::publisher::Receiver;
use crate::util::time::{core_duration, deadline_in};

/// Retry delay for a claim that appears free locally.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Maximum wait for a lock whose holder has exited. The Raft group normally learns of the exit much
/// sooner. If not, the lock predates a crash and is held until its session expires, which
/// `try_acquire` should not wait for.
const HOLDER_EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// Acquires a claim and returns its token. If the holder is a local process that has just exited,
/// waits for the Raft group to learn of that.
pub(in crate::cluster) async fn acquire(
    shared: &Shared,
    kind: Kind,
    name: &Name,
    command: Command,
) -> Result<u64, LeadershipError> {
    // The core refuses a lock's waiter only at its timeout.
    if kind == Kind::Lock && matches!(command, Command::Acquire { wait: true, .. }) {
        return shared.done_unpaced(command).await;
    }
    let deadline = deadline_in(shared.timeout);
    loop {
        let reply = until(shared, deadline).done_unpaced(command.clone()).await;
        let Err(LeadershipError::Held { token, .. }) = reply else {
            return reply;
        };
        let name = &spelling(shared, kind, name, token).await;
        let claim = shared.replica.claim(kind, name.bytes());
        let is_held = claim.is_some_and(|claim| {
            let holder = replica::holder(&claim.value);
            claim.token == token.0 && holder.is_none_or(|(pid, _)| !shared.has_exited(&pid))
        });
        let timeout = match kind {
            Kind::Lock => deadline.min(Instant::now() + HOLDER_EXIT_TIMEOUT),
            Kind::Singleton | Kind::Name => deadline,
        };
        if is_held || !freed(shared, kind, name, token, timeout).await {
            return reply;
        }
    }
}

/// Returns the name as the holder with this token spells it: with atoms in place of strings, or the
/// reverse.
async fn spelling(shared: &Shared, kind: Kind, name: &Name, token: Token) -> Name {
    let claim = shared.replica.claim(kind, name.bytes());
    let command = || Command::Holder {
        kind,
        name: name.bytes().to_vec(),
        read: Read::Local,
    };
    if claim.is_none_or(|claim| claim.token != token.0)
        && let Ok(Answer::Holder(Some(holder))) = shared.request(command()).await
    {
        return Name::from_bytes_unchecked(&holder.name);
    }
    name.clone()
}

/// Returns a handle whose calls time out at `deadline`.
pub(in crate::cluster) fn until(shared: &Shared, deadline: Instant) -> Shared {
    Shared {
        timeout: deadline.saturating_duration_since(Instant::now()),
        ..shared.clone()
    }
}

/// Waits until the local replica no longer shows the claim with this token. Returns false if
/// `deadline` passes first.
pub(super) async fn freed(
    shared: &Shared,
    kind: Kind,
    name: &Name,
    token: Token,
    deadline: Instant,
) -> bool {
    let is_free = || {
        let claim = shared.replica.claim(kind, name.bytes());
        claim.is_none_or(|claim| claim.token != token.0)
    };
    let freed = async {
        if is_free() {
            // The claim was just released, or this node lost it and its peers do not know yet.
            return sleep(RETRY_DELAY).await;
        }
        let changed = std::sync::Arc::default();
        let _registration = shared.replica.claimed.register(name.bytes(), &changed);
        while !is_free() {
            changed.notified().await;
        }
    };
    timeout_at(deadline, freed).await.is_ok()
}

/// The claims of one kind.
#[derive(Clone)]
pub(crate) struct Claims {
    shared: Shared,
    kind: Kind,
}

/// The holder of a claim.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Held {
    /// The process published as the holder.
    pub(crate) pid: Pid,
    /// The holder's metadata.
    pub(crate) meta: Term,
    pub(crate) token: Token,
}

/// A request for a claim.
pub(crate) struct ClaimRequest<'a> {
    pub(crate) name: &'a Name,
    /// The process to publish as the holder, and its metadata.
    pub(crate) holder: (&'a Pid, Term),
    pub(crate) ttl: Option<Duration>,
    /// Whether the request waits until the claim is free.
    pub(crate) wait: bool,
}

impl Claims {
    pub(in crate::cluster) fn new(shared: Shared, kind: Kind) -> Self {
        Self { shared, kind }
    }

    /// Returns a handle whose writes have these options.
    pub(crate) fn with_options(&self, options: RequestOptions) -> Self {
        let mut handle = self.clone();
        handle.shared.options = Some(Box::new(options));
        handle
    }

    pub(crate) fn lease(&self) -> LeaseReader {
        LeaseReader::new(&self.shared)
    }

    /// Whether this node should leave its work to others, because its log is behind.
    pub(crate) fn is_lagging(&self) -> bool {
        *self.shared.replica.lagging.borrow()
    }

    /// Waits until [`Claims::is_lagging`] differs from `lagging`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn lagging_changed(&self, lagging: bool) {
        let mut changes = self.shared.replica.lagging.subscribe();
        // This handle keeps the sender alive.
        let _ = changes.wait_for(|now| *now != lagging).await;
    }

    /// Returns whether this node was started with voters.
    pub(crate) fn is_participant(&self) -> bool {
        self.shared.is_participant
    }

    /// Acquires a claim for `claimant`, which is notified if the claim is lost. The claim is
    /// released when the claimant exits.
    ///
    /// # Cancel safety
    /// The claim may be granted even if the future is dropped. Terminate the claimant to release
    /// it.
    pub(crate) async fn acquire(
        &self,
        request: ClaimRequest<'_>,
        claimant: &Pid,
        timeout: Duration,
    ) -> Result<Token, LeadershipError> {
        let (pid, meta) = request.holder;
        let command = Command::Acquire {
            kind: self.kind,
            name: request.name.bytes().to_vec(),
            value: encoded(&Term::tuple([Term::from(pid), meta]))?,
            ttl: request.ttl.map(core_duration),
            pid: pid_bytes(claimant),
            wait: request.wait,
        };
        let granted = acquire(
            &self.with_timeout(timeout),
            self.kind,
            request.name,
            command,
        )
        .await;
        granted.map(Token).map_err(|error| match error {
            // A standby treats a pending bootstrap like a missing quorum.
            LeadershipError::NotFounded(_) if self.kind == Kind::Singleton => {
                LeadershipError::NoQuorum
            }
            other => other,
        })
    }

    /// Subscribes to changes to claims of this kind, instead of polling [`Claims::holder`]. The
    /// table is updated before each notification. Subscribe before the first read to avoid missing
    /// a change:
    ///
    /// ```ignore
    /// let mut changes = claims.changes();
    /// loop {
    ///     look(&claims);
    ///     if !changes.changed().await { break }
    /// }
    /// ```
    pub(crate) fn changes(&self) -> ClaimChanges {
        ClaimChanges {
            shared: self.shared.clone(),
            kind: self.kind,
            receiver: self.shared.replica.changes.subscribe(),
        }
    }

    /// Releases a claim.
    ///
    /// # Cancel safety
    /// Once polled, the claim is released even if the future is dropped.
    pub(crate) async fn release(
        &self,
        name: &Name,
        token: Token,
        timeout: Duration,
    ) -> Result<(), LeadershipError> {
        let command = Command::Release {
            kind: self.kind,
            name: name.bytes().to_vec(),
            token: token.0,
        };
        self.with_timeout(timeout).done(command).await.map(drop)
    }

    /// Replaces the published holder of a claim and its metadata.
    pub(crate) async fn update(
        &self,
        name: &Name,
        token: Token,
        (pid, meta): (&Pid, Term),
        timeout: Duration,
    ) -> Result<(), LeadershipError> {
        let command = Command::Update {
            kind: self.kind,
            name: name.bytes().to_vec(),
            token: token.0,
            value: encoded(&Term::tuple([Term::from(pid), meta]))?,
        };
        self.with_timeout(timeout).done(command).await.map(drop)
    }

    /// Renews a claim for `ttl` from now.
    pub(crate) async fn renew(
        &self,
        name: &Name,
        token: Token,
        ttl: Duration,
    ) -> Result<(), LeadershipError> {
        let command = Command::Renew {
            kind: self.kind,
            name: name.bytes().to_vec(),
            token: token.0,
            ttl: core_duration(ttl),
        };
        self.shared.done(command).await?;
        // The watchdog may have ended the claim before the new expiry reached it.
        match self.shared.replica.claim(self.kind, name.bytes()) {
            Some(claim) if claim.token == token.0 => Ok(()),
            _ => Err(LeadershipError::NotHeld),
        }
    }

    fn with_timeout(&self, timeout: Duration) -> Shared {
        Shared {
            timeout,
            ..self.shared.clone()
        }
    }

    /// Returns the last known holder of a claim. Reads a local table without blocking.
    pub(crate) fn holder(&self, name: &Name) -> Option<Held> {
        let claim = self.shared.replica.claim(self.kind, name.bytes())?;
        let (pid, meta) = replica::holder(&claim.value)?;
        let token = Token(claim.token);
        Some(Held { pid, meta, token })
    }

    /// Waits for the local cluster server to exit, after which lost claims are no longer reported.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn closed(&self) {
        self.shared.requests.closed().await;
    }
}

/// A subscription to one kind of claim; see [`Claims::changes`].
pub(crate) struct ClaimChanges {
    shared: Shared,
    kind: Kind,
    receiver: Receiver<ClaimChange>,
}

/// A claim subscription event.
pub(in crate::cluster) enum ClaimEvent {
    Changed(ClaimChange),
    /// The subscriber lagged, and this many changes (of all kinds) were dropped.
    Missed(u64),
}

impl ClaimChanges {
    /// Waits for a claim of this kind to change and returns `true`, coalescing pending changes.
    /// Returns `false` once the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn changed(&mut self) -> bool {
        let first = self.next().await.is_some();
        // Drain pending changes: the caller's next table read covers them.
        while first
            && !matches!(
                self.receiver.try_recv(),
                Err(TryRecvError::Empty | TryRecvError::Closed)
            )
        {}
        first
    }

    /// Receives the next change, or `None` once the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<ClaimEvent> {
        loop {
            let received = tokio::select! {
                biased;
                received = self.receiver.recv() => received,
                () = self.shared.requests.closed() => return None,
            };
            match received {
                Ok(change) if change.kind == self.kind => return Some(ClaimEvent::Changed(change)),
                Ok(_) => {}
                Err(RecvError::Lagged(count)) => return Some(ClaimEvent::Missed(count)),
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

/// Parses `{tiebeam, Cluster, {lost, Kind, Name, Token}}` into the lost claim's name and token.
pub(crate) fn lost_claim(signal: &Signal) -> Option<(&Term, Token)> {
    claim_message(signal, "lost")
}

/// Like [`lost_claim`], for the `suspended` and `resumed` messages of a retained claim.
pub(crate) fn claim_status(signal: &Signal) -> Option<(ClaimStatus, &Term, Token)> {
    [ClaimStatus::Suspended, ClaimStatus::Resumed]
        .into_iter()
        .find_map(|status| {
            let (name, token) = claim_message(signal, status.as_str())?;
            Some((status, name, token))
        })
}

fn claim_message<'a>(signal: &'a Signal, expected: &str) -> Option<(&'a Term, Token)> {
    let Signal::Message(Term::Tuple(message)) = signal else {
        return None;
    };
    match message.as_slice() {
        [Term::Atom(tag), _, Term::Tuple(event)] if tag.as_str() == "tiebeam" => {
            match event.as_slice() {
                [Term::Atom(tag), _, name, token] if tag.as_str() == expected => {
                    let token = token.as_integer()?;
                    let token = u64::try_from(token).ok()?;
                    Some((name, Token(token)))
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// A lock's claim, with a dedicated claimant process. Released on drop.
pub(crate) struct ClaimGuard {
    claims: Claims,
    lease: LeaseReader,
    claimant: Process,
    name: Name,
    token: Token,
    held: bool,
}

impl ClaimGuard {
    /// Acquires a claim. Without a `holder`, the claimant is published as the holder.
    ///
    /// # Cancel safety
    /// Dropping the future releases the claim if it was granted meanwhile.
    pub(crate) async fn acquire(
        claims: Claims,
        name: Name,
        holder: Option<(&Pid, Term)>,
        ttl: Option<Duration>,
        wait: bool,
        timeout: Duration,
    ) -> Result<Self, LeadershipError> {
        name.check().map_err(LeadershipError::Name)?;
        // This process owns the claim. It exits when the guard is dropped, which releases the
        // claim.
        let claimant = claims.shared.node.spawn_anonymous()?;
        let request = ClaimRequest {
            name: &name,
            holder: holder.unwrap_or_else(|| (claimant.pid(), Term::atom("nil"))),
            ttl,
            wait,
        };
        let token = claims.acquire(request, claimant.pid(), timeout).await?;
        Ok(Self {
            lease: claims.lease(),
            claims,
            claimant,
            name,
            token,
            held: true,
        })
    }

    pub(crate) fn token(&self) -> Token {
        self.token
    }

    pub(crate) fn name(&self) -> &Name {
        &self.name
    }

    /// Waits until the claim is lost. Each poll checks the lease.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn lost(&mut self) {
        let (claims, claimant, token) = (&self.claims, &mut self.claimant, self.token);
        let notified = async {
            while let Some(signal) = claimant.recv().await
                && lost_claim(&signal).is_none_or(|(_, lost)| lost != token)
            {}
        };
        // Busy work in the same task may have spent its cooperative budget.
        let ended = pin!(unconstrained(async {
            tokio::select! {
                () = notified => {}
                () = claims.closed() => {}
            }
        }));
        while_valid(
            || self.held && self.lease.has_cover(token, Cover::Claim),
            ended,
        )
        .await;
        self.held = false;
    }

    /// Whether the holder may act now. Does not block.
    pub(crate) fn is_held(&self) -> bool {
        self.held
            && self.claimant.exit_reason().is_none()
            && self.lease.has_cover(self.token, Cover::Claim)
    }

    pub(crate) async fn renew(&self, ttl: Duration) -> Result<(), LeadershipError> {
        self.claims.renew(&self.name, self.token, ttl).await
    }

    /// Releases the claim and waits until it is free.
    ///
    /// # Cancel safety
    /// The claim is released even if the future is dropped.
    pub(crate) async fn release(self, timeout: Duration) -> Result<(), LeadershipError> {
        self.claims.release(&self.name, self.token, timeout).await
    }
}
