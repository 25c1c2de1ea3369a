//! Serde-typed servers, compatible with `GenServer.call`, `cast` and `:sys`.

use std::collections::VecDeque;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::thread::panicking;

use serde::Serialize;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::oneshot;
use tracing::{debug, warn};

use crate::node::Node;
use crate::node::error::SpawnError;
use crate::node::process::{DEFAULT_CONCURRENCY, Process, ReplyTo, Signal, bad_reply, reply_to_of};
use crate::node::runtime::may_block;
use crate::term::message::FromTerm;
use crate::term::typed;
use crate::util::panic::{caught, log_panic};

/// A stateful server, compatible with `GenServer.call`, `cast` and `:sys`.
///
/// An exit signal terminates the server unless [`GenServer::init`] calls [`Process::trap_exit`]. A
/// panic in a callback terminates it with reason `{panic, Text}`.
///
/// See [`guide::messages`](crate::guide::messages) for the mapping between Elixir terms and Rust
/// types. Use [`Binary`](crate::Binary) for bytes: a `Vec<u8>` becomes a list of integers on the
/// BEAM, which is slow.
pub trait GenServer: Send + 'static {
    /// The `call` request type: any deserializable or [`Versioned`](crate::Versioned) type. A
    /// request that fails to decode returns an error to the caller, without reaching the server.
    type Call: FromTerm + Send;
    /// The `cast` message type.
    type Cast: FromTerm + Send;
    /// The `call` reply type.
    type Reply: Serialize + Send;

    /// Initializes the server in its process, before it accepts requests. On error the process
    /// exits, and [`Node::start_server`] returns the error.
    fn init(&mut self, process: &Process) -> impl Future<Output = Result<(), Term>> + Send {
        let _ = process;
        async { Ok(()) }
    }

    /// Handles a call. To reply later, keep a clone of `from` and return [`Answer::Later`]. To
    /// handle calls concurrently, use [`Process::reply_concurrently`].
    fn handle_call(
        &mut self,
        request: Self::Call,
        from: &ReplyTo,
        process: &Process,
    ) -> impl Future<Output = Answer<Self::Reply>> + Send;

    /// Handles a cast.
    fn handle_cast(
        &mut self,
        message: Self::Cast,
        process: &Process,
    ) -> impl Future<Output = Flow> + Send {
        let _ = (message, process);
        async { Flow::Continue }
    }

    /// Handles all other signals: plain messages, exit and `DOWN` signals, and casts that fail to
    /// decode as [`GenServer::Cast`]. The default ignores them, and logs a warning for messages.
    fn handle_info(
        &mut self,
        signal: Signal,
        process: &Process,
    ) -> impl Future<Output = Flow> + Send {
        ignore::<Self::Cast>(process.pid(), &signal);
        async { Flow::Continue }
    }

    /// Cleans up when the server stops itself, or is stopped by `:sys.terminate`
    /// (`GenServer.stop`). As in OTP, this is not called when an exit signal kills the server.
    fn terminate(&mut self, reason: &Term, process: &Process) -> impl Future<Output = ()> + Send {
        let _ = (reason, process);
        async {}
    }

    /// Returns the state that `:sys.get_state` shows. Default: the atom `undefined`.
    fn state(&self) -> Term {
        Term::atom("undefined")
    }

    /// Maximum number of calls that [`Process::reply_concurrently`] handles concurrently. Called
    /// once, before [`GenServer::init`].
    fn concurrent_calls(&self) -> usize {
        DEFAULT_CONCURRENCY
    }
}

/// Logs a message or a cast that the server does not handle.
fn ignore<C: FromTerm>(server: &Pid, signal: &Signal) {
    match signal {
        Signal::Cast(message) => match C::from_term(message) {
            Err(error) => warn!(?server, "ignored a cast of an unexpected type: {error}"),
            Ok(_) => warn!(?server, "ignored a cast"),
        },
        Signal::Message(_) => {
            warn!(
                ?server,
                "ignored a message that is neither a call nor a cast"
            );
            debug!(?server, "ignored message: {signal:?}");
        }
        signal => debug!(?server, "ignored a signal: {signal:?}"),
    }
}

/// The result of [`GenServer::handle_call`]: the reply, and whether the server continues.
#[derive(Clone, Debug, PartialEq)]
#[doc(alias = "Reply")]
pub enum Answer<R> {
    /// Sends this reply and continues.
    Reply(R),
    /// Defers the reply, like `:noreply`. Send it later with [`ReplyTo::reply`].
    #[doc(alias = "noreply")]
    Later,
    /// Stops the server with this reason. The reply is sent once all
    /// [`Process::reply_concurrently`] calls have completed, and [`GenServer::terminate`] has
    /// returned or panicked.
    ReplyAndStop(R, Term),
    /// Stops the server with this reason, without replying. The caller sees the exit.
    Stop(Term),
}

/// Whether a server continues or stops.
#[derive(Clone, Debug, PartialEq)]
pub enum Flow {
    /// The server continues.
    Continue,
    /// The server stops with this reason.
    Stop(Term),
}

impl Node {
    /// Starts a server registered locally as `name`, and waits for its [`GenServer::init`].
    pub async fn start_server<S: GenServer>(
        &self,
        name: &str,
        server: S,
    ) -> Result<Pid, SpawnError> {
        let (process, server) = self.pair_or_drop(self.spawn(name), server).await?;
        let name = Atom::new(name).map_err(|error| SpawnError::Invalid(error.to_string()))?;
        self.run_server(process, Some(name), server).await
    }

    /// Starts an unregistered server, and waits for its [`GenServer::init`].
    pub async fn start_anonymous_server<S: GenServer>(&self, server: S) -> Result<Pid, SpawnError> {
        let (process, server) = self.pair_or_drop(self.spawn_anonymous(), server).await?;
        self.run_server(process, None, server).await
    }

    /// Pairs a server with its new process. If spawning failed, drops the server before returning.
    pub(crate) async fn pair_or_drop<S: GenServer>(
        &self,
        process: Result<Process, SpawnError>,
        server: S,
    ) -> Result<(Process, S), SpawnError> {
        match process {
            Ok(process) => Ok((process, server)),
            Err(error) => {
                // Dropping may block, which the caller's thread may not allow.
                let dropping = caught(async move { may_block(|| drop(server)) });
                let _ = self.runtime().work(dropping).await;
                Err(error)
            }
        }
    }

    async fn run_server<S: GenServer>(
        &self,
        process: Process,
        name: Option<Atom>,
        server: S,
    ) -> Result<Pid, SpawnError> {
        let (startup, started) = Startup::new(None, name);
        let pid = self.run(process, |process| run_lifecycle(server, process, startup));
        started.wait().await.map(|()| pid)
    }
}

/// OTP's error reason for starting a process whose name is already registered.
pub(crate) fn already_started(pid: &Pid) -> Term {
    Term::tuple([Term::atom("already_started"), Term::from(pid)])
}

/// The new process's side of the startup handshake.
pub(crate) struct Startup {
    /// The parent process. This process exits when its parent does.
    pub(crate) parent: Option<Pid>,
    /// The locally registered name.
    pub(crate) name: Option<Atom>,
    started: oneshot::Sender<Result<(), Term>>,
}

/// The starter's side of the startup handshake.
pub(crate) struct Started(oneshot::Receiver<Result<(), Term>>);

impl Startup {
    pub(crate) fn new(parent: Option<Pid>, name: Option<Atom>) -> (Self, Started) {
        let (started, start) = oneshot::channel();
        let startup = Self {
            parent,
            name,
            started,
        };
        (startup, Started(start))
    }

    /// Notifies the starter that the process is ready. Returns the parent and the name.
    pub(crate) fn started(self) -> (Option<Pid>, Option<Atom>) {
        // An error only means that the starter stopped waiting.
        let _ = self.started.send(Ok(()));
        (self.parent, self.name)
    }

    /// Reports a startup failure to the starter.
    pub(crate) fn failed(self, reason: Term) {
        let _ = self.started.send(Err(reason));
    }
}

impl Started {
    /// Waits until the process is ready.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn wait(self) -> Result<(), SpawnError> {
        match self.0.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reason)) => Err(SpawnError::Init(reason)),
            Err(_) => Err(SpawnError::Invalid(
                "the process exited before it was ready".to_owned(),
            )),
        }
    }

    /// Whether the process became ready, even if it has since exited. Do not call again after it
    /// returns true.
    pub(crate) fn is_ready(&mut self) -> bool {
        matches!(self.0.try_recv(), Ok(Ok(())))
    }

    /// Waits for startup to finish, and returns whether it succeeded.
    pub(crate) async fn ready(&mut self) -> bool {
        matches!((&mut self.0).await, Ok(Ok(())))
    }
}

/// Runs a server from `init` to exit. The error is its exit reason.
pub(crate) async fn run_lifecycle<S: GenServer>(
    server: S,
    process: Process,
    startup: Startup,
) -> Result<(), Term> {
    let mut held = Held(None);
    init_and_serve(held.0.insert(server), process, startup).await
}

/// Holds a server whose destructor may block. If the server panics, it is dropped during unwinding,
/// so that the processes it owns exit with reason `panic`.
struct Held<S>(Option<S>);

impl<S> Drop for Held<S> {
    fn drop(&mut self) {
        let server = self.0.take();
        let dropped = catch_unwind(AssertUnwindSafe(|| may_block(|| drop(server))));
        if let Err(panic) = dropped {
            if !panicking() {
                resume_unwind(panic);
            }
            // The first panic is the exit reason. A double panic would abort the application, so
            // the second is only logged.
            log_panic(&*panic);
        }
    }
}

async fn init_and_serve<S: GenServer>(
    server: &mut S,
    mut process: Process,
    startup: Startup,
) -> Result<(), Term> {
    process.entry().is_server.store(true, Ordering::Release);
    process.set_concurrency(server.concurrent_calls());
    if let Err(reason) = server.init(&process).await {
        startup.failed(reason.clone());
        return Err(reason);
    }
    let (parent, name) = startup.started();
    let identity = Identity {
        parent: parent.as_ref(),
        name: name.as_ref(),
    };
    let (serving, mut last) = (process.pid().clone(), None);
    let served = serve(server, &mut process, identity, &mut last);
    let Some(reason) = SERVING.scope(serving, served).await else {
        // The node has already terminated the process and reported the reason.
        return Ok(());
    };
    let joined = process.join_calls().await;
    let terminated = caught(server.terminate(&reason, &process)).await;
    if let Some((from, response)) = last {
        reply(from, response).await;
    }
    joined.and(terminated)?;
    if reason.is_atom("normal") {
        Ok(())
    } else {
        Err(reason)
    }
}

/// The parent and the name of a server, as `sys` shows them.
#[derive(Clone, Copy)]
pub(crate) struct Identity<'a> {
    pub(crate) parent: Option<&'a Pid>,
    pub(crate) name: Option<&'a Atom>,
}

/// A pending reply and its recipient.
type FinalReply = Option<(ReplyTo, Term)>;

/// Runs the server loop until the server stops, and returns the reason, or `None` if the process
/// was terminated externally. Stores in `last` any reply to send after cleanup.
async fn serve<S: GenServer>(
    server: &mut S,
    process: &mut Process,
    identity: Identity<'_>,
    last: &mut FinalReply,
) -> Option<Term> {
    // Signals received while suspended by `:sys.suspend`. The mailbox limit applies to them too.
    let mut held: VecDeque<Signal> = VecDeque::new();
    let held_max = process.node().router().limits().mailbox;
    let mut suspended = false;
    loop {
        let waited = if suspended { None } else { held.pop_front() };
        let signal = match waited {
            Some(signal) => signal,
            None => process.recv().await?,
        };
        let signal = match system_request(&signal) {
            Some((from, request)) => {
                let from = reply_to_of(process, from);
                let state = server.state();
                let end = system(state, process, identity, from, request, &mut suspended).await;
                if end.is_some() {
                    return end;
                }
                continue;
            }
            None => signal,
        };
        // As in OTP, a server that traps exits stops when its parent exits, which is
        // indistinguishable from a shutdown request.
        if let Signal::Exit { from, reason } = &signal
            && identity.parent == Some(from)
        {
            return Some(reason.clone());
        }
        if suspended {
            if held.len() >= held_max {
                return Some(Term::atom("mailbox_full"));
            }
            held.push_back(signal);
            continue;
        }
        if let Flow::Stop(reason) = handle(server, process, signal, last).await {
            return Some(reason);
        }
    }
}

tokio::task_local! {
    /// The server that this task runs.
    static SERVING: Pid;
}

/// Whether `pid` is the server that this task runs. Calling it would deadlock.
pub(crate) fn is_serving(pid: &Pid) -> bool {
    SERVING.try_with(|serving| serving == pid).unwrap_or(false)
}

async fn handle<S: GenServer>(
    server: &mut S,
    process: &Process,
    signal: Signal,
    last: &mut FinalReply,
) -> Flow {
    match signal {
        Signal::Call(call) => {
            let (request, from) = call.into_parts();
            let request = match S::Call::from_term(&request) {
                Ok(request) => request,
                Err(error) => {
                    // Fail the call immediately instead of leaving the caller waiting.
                    reply(from, error.to_reply()).await;
                    return Flow::Continue;
                }
            };
            match server.handle_call(request, &from, process).await {
                Answer::Reply(response) => reply(from, reply_term(&response)).await,
                Answer::Later => {}
                Answer::ReplyAndStop(reply, reason) => {
                    *last = Some((from, reply_term(&reply)));
                    return Flow::Stop(reason);
                }
                Answer::Stop(reason) => return Flow::Stop(reason),
            }
            Flow::Continue
        }
        Signal::Cast(message) => match S::Cast::from_term(&message) {
            Ok(message) => server.handle_cast(message, process).await,
            Err(_) => server.handle_info(Signal::Cast(message), process).await,
        },
        other => server.handle_info(other, process).await,
    }
}

/// Encodes a reply, or an error for the caller if encoding fails.
pub(crate) fn reply_term<R: Serialize>(reply: &R) -> Term {
    typed::to_term(reply).unwrap_or_else(|error| bad_reply(&error.to_string()))
}

/// Replies with backpressure, because a dropped reply would leave the caller waiting. A slow peer
/// therefore delays the server, as it would a BEAM process.
pub(crate) async fn reply(to: ReplyTo, reply: Term) {
    if let Err(error) = to.reply_term_paced(reply).await {
        debug!("failed to send a reply: {error}");
    }
}

/// Parses a `sys` message, `{system, {Pid, Tag}, Request}`. Returns its last two elements.
pub(crate) fn system_request(signal: &Signal) -> Option<(&Term, &Term)> {
    let Signal::Message(Term::Tuple(elements)) = signal else {
        return None;
    };
    match elements.as_slice() {
        [Term::Atom(system), from, request] if *system == "system" => Some((from, request)),
        _ => None,
    }
}

/// Handles a `sys` request. The server must stop if this returns a reason.
pub(crate) async fn system(
    state: Term,
    process: &Process,
    identity: Identity<'_>,
    from: Option<ReplyTo>,
    request: &Term,
    suspended: &mut bool,
) -> Option<Term> {
    let from = from?;
    let ok = || Term::atom("ok");
    let mut end = None;
    let response = match request {
        Term::Atom(request) => match request.as_str() {
            "get_state" => state,
            "get_status" => status(state, process, identity, *suspended),
            "suspend" => {
                *suspended = true;
                ok()
            }
            "resume" => {
                *suspended = false;
                ok()
            }
            _ => unknown(request.clone().into()),
        },
        Term::Tuple(request) if request.len() == 2 && request[0].is_atom("terminate") => {
            end = Some(request[1].clone());
            ok()
        }
        request => unknown(request.clone()),
    };
    reply(from, response).await;
    end
}

fn unknown(request: Term) -> Term {
    Term::tuple([
        Term::atom("error"),
        Term::tuple([Term::atom("unknown_system_msg"), request]),
    ])
}

/// The reply to `:sys.get_status`, in the format of OTP's `gen_server`.
fn status(state: Term, process: &Process, identity: Identity<'_>, suspended: bool) -> Term {
    let pid = || Term::from(process.pid());
    let name = identity
        .name
        .map_or_else(pid, |name| Term::from(name.clone()));
    let parent = identity.parent.map_or_else(pid, Term::from);
    let mode = Term::atom(if suspended { "suspended" } else { "running" });
    let data = Term::tuple([
        Term::atom("data"),
        Term::list([Term::tuple([Term::charlist("State"), state])]),
    ]);
    let header = Term::tuple([
        Term::atom("header"),
        Term::charlist("Status for a Rust server"),
    ]);
    let misc = Term::list([header, Term::tuple([Term::atom("name"), name]), data]);
    Term::tuple([
        Term::atom("status"),
        pid(),
        Term::tuple([Term::atom("module"), Term::atom("gen_server")]),
        Term::list([Term::list([]), mode, parent, Term::list([]), misc]),
    ])
}
