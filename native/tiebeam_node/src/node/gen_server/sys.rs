//! The requests of OTP's `sys` module.

use std::time::Duration;

use tiebeam_wire::{Pid, Term};

use super::{Identity, reply};
use crate::node::Node;
use crate::node::process::{Process, ReplyTo, Signal, reply_to_of};
use crate::term::typed;

/// The ERTS version of OTP 26.1, since which `sys:get_state` expects `{ok, State}`.
const WRAPS_STATE: [u32; 2] = [14, 1];

/// Maximum time to wait for a caller's ERTS version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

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
            "get_state" if wraps_state(process.node(), from.pid()).await => {
                Term::tuple([ok(), state])
            }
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

/// Answers `get_state` and `get_status`, and refuses any other `sys` request.
pub(crate) async fn inspect(signal: &Signal, process: &Process, state: impl FnOnce() -> Term) {
    match system_request(signal) {
        Some((from, request)) if request.is_atom("get_state") || request.is_atom("get_status") => {
            let identity = Identity {
                parent: None,
                name: None,
            };
            let from = reply_to_of(process, from);
            system(state(), process, identity, from, request, &mut false).await;
        }
        _ => refuse_system_request(signal, process),
    }
}

/// Fails a `sys` request, whose caller would otherwise time out. Ignores any other signal.
pub(crate) fn refuse_system_request(signal: &Signal, process: &Process) {
    if let Some((from, request)) = system_request(signal)
        && let Some(from) = reply_to_of(process, from)
    {
        // The caller may be gone.
        let _ = from.reply_term(unknown(request.clone()));
    }
}

/// Whether a caller expects `{ok, State}`. Neither the request nor the handshake reveals its
/// release, so its node is asked. Rust nodes report their own, lower version.
async fn wraps_state(node: &Node, caller: &Pid) -> bool {
    if caller.node == *node.name() {
        return false;
    }
    let (peer, item) = (caller.node.as_str(), vec![Term::atom("version")]);
    let version = node
        .rpc(peer, "erlang", "system_info", item, VERSION_TIMEOUT)
        .await;
    let version = version
        .ok()
        .and_then(|version| typed::from_term::<String>(&version).ok());
    version.is_none_or(|version| {
        let numbers = version
            .split('.')
            .map_while(|number| number.parse::<u32>().ok());
        numbers.ge(WRAPS_STATE)
    })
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
