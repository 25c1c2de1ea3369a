//! Claims, each of which the group gives to one holder at a time. Locks, strong names, singletons, rings and pools use them.

use std::time::Duration;

use tiebeam_core::leadership::group::Command;
use tiebeam_core::leadership::machine::Kind;
use tiebeam_wire::{Pid, Term};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::codec::pid_bytes;
use crate::cluster::leadership::kv::encoded;
use crate::cluster::leadership::replica::{self, ClaimChange};
use crate::cluster::leadership::{LeadershipError, Shared, Token};
use crate::node::process::{Process, Signal};
use crate::term::name::Name;
use crate::util::time::{core_duration, deadline_in};

/// The pause before a claim is asked for again that seems to be free.
const AGAIN: Duration = Duration::from_millis(5);

/// The longest wait for a lock whose holder has ended. The group learns of the end much sooner, or only when a session is over: then the
/// lock is from before a crash, and whoever asks for it only if it is free is not made to wait.
const LEARNS: Duration = Duration::from_millis(500);

/// Asks for a claim, and returns its token. The group learns a moment later that a process of this node has ended: the next one
/// waits for that.
pub(in crate::cluster) async fn acquire(
    shared: &Shared,
    kind: Kind,
    name: &Name,
    command: Command,
) -> Result<u64, LeadershipError> {
    let deadline = deadline_in(shared.timeout);
    loop {
        let answer = until(shared, deadline).done(command.clone()).await;
        let Err(LeadershipError::Held { token, .. }) = answer else {
            return answer;
        };
        let claim = shared.replica.claim(kind, name.bytes());
        let stays = claim.is_some_and(|claim| {
            let holder = replica::holder(&claim.value);
            claim.token == token.0 && holder.is_none_or(|(pid, _)| !shared.has_ended(&pid))
        });
        let patience = match kind {
            Kind::Lock => deadline.min(Instant::now() + LEARNS),
            Kind::Singleton | Kind::Name => deadline,
        };
        if stays || !freed(shared, kind, name, token, patience).await {
            return answer;
        }
    }
}

/// The same handle, whose calls wait until `deadline` at most.
pub(in crate::cluster) fn until(shared: &Shared, deadline: Instant) -> Shared {
    Shared {
        timeout: deadline.saturating_duration_since(Instant::now()),
        ..shared.clone()
    }
}

/// Waits until this node no longer sees a claim under this token. Returns false if that is not so at `deadline`.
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
            // It was freed a moment ago, or this node has lost it and the others are about to learn that.
            sleep(AGAIN).await;
            return true;
        }
        let mut claimed = shared.replica.claimed.subscribe();
        claimed.wait_for(|()| is_free()).await.is_ok()
    };
    timeout_at(deadline, freed).await == Ok(true)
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
    /// The process that the holder named.
    pub(crate) pid: Pid,
    /// The metadata that the holder gave.
    pub(crate) meta: Term,
    pub(crate) token: Token,
}

/// A request for a claim.
pub(crate) struct ClaimRequest<'a> {
    pub(crate) name: &'a Name,
    /// The process that others see as the holder, and its metadata.
    pub(crate) holder: (&'a Pid, Term),
    pub(crate) ttl: Option<Duration>,
    /// Whether the request waits until the claim is free.
    pub(crate) wait: bool,
}

impl Claims {
    pub(in crate::cluster) fn new(shared: Shared, kind: Kind) -> Self {
        Self { shared, kind }
    }

    /// Returns whether this node was started with voters.
    pub(crate) fn takes_part(&self) -> bool {
        self.shared.takes_part
    }

    /// Acquires a claim for the process `claimant`. The process is told when the claim is lost, and the claim is given back
    /// when the process ends.
    ///
    /// # Cancel safety
    /// The claim may be granted even if the future is dropped; end the claimant.
    pub(crate) async fn acquire(
        &self,
        wanted: ClaimRequest<'_>,
        claimant: &Pid,
        timeout: Duration,
    ) -> Result<Token, LeadershipError> {
        let (pid, meta) = wanted.holder;
        let command = Command::Acquire {
            kind: self.kind,
            name: wanted.name.bytes().to_vec(),
            value: encoded(&Term::tuple([Term::from(pid), meta]))?,
            ttl: wanted.ttl.map(core_duration),
            pid: pid_bytes(claimant),
            wait: wanted.wait,
        };
        let granted = acquire(&self.within(timeout), self.kind, wanted.name, command).await;
        granted.map(Token).map_err(|error| match error {
            // A standby waits for the founding of the group in the same way as for a majority.
            LeadershipError::NotFounded(_) if self.kind == Kind::Singleton => {
                LeadershipError::NoQuorum
            }
            other => other,
        })
    }

    /// Subscribes to changes of the claims of this kind, which replaces looking at [`Claims::holder`] again and again. The
    /// table shows each change already. Subscribe before the first look, so that no change is missed:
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

    /// Gives a claim back.
    ///
    /// # Cancel safety
    /// Once polled, the claim is given back even if the future is dropped.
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
        self.within(timeout).done(command).await.map(drop)
    }

    /// Extends a claim: it is held for `ttl` from now on.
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
        self.shared.done(command).await.map(drop)
    }

    fn within(&self, timeout: Duration) -> Shared {
        Shared {
            timeout,
            ..self.shared.clone()
        }
    }

    /// Returns the holder of a claim, as far as this node knows. Reads a local table and never waits.
    pub(crate) fn holder(&self, name: &Name) -> Option<Held> {
        let claim = self.shared.replica.claim(self.kind, name.bytes())?;
        let (pid, meta) = replica::holder(&claim.value)?;
        let token = Token(claim.token);
        Some(Held { pid, meta, token })
    }

    /// Waits until the cluster's process on this node has ended. After that no claimant is told of a lost claim.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn ended(&self) {
        self.shared.requests.closed().await;
    }
}

/// A subscription to changes of the claims of one kind; see [`Claims::changes`].
pub(crate) struct ClaimChanges {
    shared: Shared,
    kind: Kind,
    receiver: broadcast::Receiver<ClaimChange>,
}

/// An event for a subscriber to claims.
pub(in crate::cluster) enum ClaimEvent {
    Changed(ClaimChange),
    /// The subscriber was so slow that this many changes, of all kinds, were dropped.
    Missed(u64),
}

impl ClaimChanges {
    /// Waits until a claim of this kind changes, and returns `true`, once for all changes that came in the meantime. Returns
    /// `false` when the cluster's process on this node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn changed(&mut self) -> bool {
        let first = self.next().await.is_some();
        // The caller sees all changes so far when it looks at the table, so they are dropped.
        while first
            && !matches!(
                self.receiver.try_recv(),
                Err(TryRecvError::Empty | TryRecvError::Closed)
            )
        {}
        first
    }

    /// Waits for the next change, and returns it; `None` when the cluster's process on this node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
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

/// Reads the message `{tiebeam, Cluster, {lost, Kind, Name, Token}}`, and returns the name and the token of the lost claim.
pub(crate) fn lost_claim(signal: &Signal) -> Option<(&Term, Token)> {
    let Signal::Message(Term::Tuple(message)) = signal else {
        return None;
    };
    match message.as_slice() {
        [Term::Atom(tag), _, Term::Tuple(event)] if tag.as_str() == "tiebeam" => {
            match event.as_slice() {
                [Term::Atom(lost), _, name, token] if lost.as_str() == "lost" => {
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

/// A claim with a claimant process of its own. It is given back when this value is dropped.
pub(crate) struct ClaimGuard {
    claims: Claims,
    claimant: Process,
    name: Name,
    token: Token,
    held: bool,
}

impl ClaimGuard {
    /// Acquires a claim. Without a `holder`, others see the claimant as the holder.
    ///
    /// # Cancel safety
    /// Dropping the future gives the claim back if it was granted meanwhile.
    pub(crate) async fn acquire(
        claims: Claims,
        name: Name,
        holder: Option<(&Pid, Term)>,
        ttl: Option<Duration>,
        wait: bool,
        timeout: Duration,
    ) -> Result<Self, LeadershipError> {
        name.check().map_err(LeadershipError::Name)?;
        // The claim belongs to this process: it is given back when the process ends, and the process ends when this value is
        // dropped.
        let claimant = claims.shared.node.spawn_anonymous()?;
        let wanted = ClaimRequest {
            name: &name,
            holder: holder.unwrap_or_else(|| (claimant.pid(), Term::atom("nil"))),
            ttl,
            wait,
        };
        let token = claims.acquire(wanted, claimant.pid(), timeout).await?;
        Ok(Self {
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

    /// Waits until the claim is lost.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn lost(&mut self) {
        while self.held {
            tokio::select! {
                biased;
                signal = self.claimant.recv() => match signal {
                    Some(signal) => self.held = !self.is_loss(&signal),
                    None => self.held = false,
                },
                () = self.claims.ended() => self.held = false,
            }
        }
    }

    fn is_loss(&self, signal: &Signal) -> bool {
        lost_claim(signal).is_some_and(|(_, token)| token == self.token)
    }

    /// Returns whether the claim is still held, as far as the claimant was told. Never waits.
    pub(crate) fn is_held(&mut self) -> bool {
        while self.held
            && let Some(signal) = self.claimant.try_recv()
        {
            self.held = !self.is_loss(&signal);
        }
        self.held &= self.claimant.exit_reason().is_none();
        self.held &= !self.claims.shared.requests.is_closed();
        self.held
    }

    pub(crate) async fn renew(&self, ttl: Duration) -> Result<(), LeadershipError> {
        self.claims.renew(&self.name, self.token, ttl).await
    }

    /// Gives the claim back, and returns when it is free.
    ///
    /// # Cancel safety
    /// The claim is given back even if the future is dropped.
    pub(crate) async fn release(self, timeout: Duration) -> Result<(), LeadershipError> {
        self.claims.release(&self.name, self.token, timeout).await
    }
}
