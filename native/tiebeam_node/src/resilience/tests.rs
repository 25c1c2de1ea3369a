//! The classes of all errors, against the list that the Elixir tests share.

use std::time::Duration;

use crate::vectors::replay;
use crate::{
    Atom, BreakerError, CallError, ChildError, ClusterChildError, CommandError, ConnectError,
    Failure, GlobalError, ImportError, LeadershipError, Limit, MessageVersion, MissingVoters,
    OperatorError, OutboxError, PoolError, RegistryError, RingError, RouteError, RpcError,
    SendError, SingletonError, SpawnError, Term, Token, VersionMismatch, phoenix::PubSubError,
};

const VECTORS: &str = include_str!("../../tests/vectors/outages.txt");

fn class(error: impl Failure) -> String {
    let class = match (error.is_outage(), error.is_retryable()) {
        (true, true) => "retry",
        (true, false) => "outage",
        (false, false) => "none",
        (false, true) => "retryable, but no outage",
    };
    class.to_owned()
}

fn term(text: &str) -> Term {
    Term::consult(&format!("{text}.")).unwrap().remove(0)
}

fn start_error(reason: &str) -> ClusterChildError {
    ClusterChildError::Child(ChildError::Start(term(reason)))
}

fn raised(reason: &str) -> RpcError {
    RpcError::Error {
        reason: term(reason),
        stack: term("[]"),
    }
}

fn class_of_error(name: &str) -> String {
    let atom = Atom::new("a@h").unwrap();
    let text = "text".to_owned();
    let limit = 10;
    let timeout = CallError::Timeout(Duration::ZERO);
    let no_owner = RingError::NoOwner { partition: 0 };
    let busy = SendError::Busy {
        node: atom.clone(),
        queued: limit,
    };
    match name {
        "BreakerError::Open" => class(BreakerError::<CallError>::Open {
            retry_after: Duration::ZERO,
        }),
        "CallError::BadReply" => class(CallError::BadReply(text)),
        "CallError::BadRequest" => class(CallError::BadRequest(text)),
        "CallError::CallingSelf" => class(CallError::CallingSelf),
        "CallError::Connect" => class(CallError::Connect(ConnectError::NotDistributed)),
        "CallError::Exit" => class(CallError::Exit(term("killed"))),
        "CallError::NoProcess" => class(CallError::NoProcess),
        "CallError::NoReply" => class(CallError::NoReply),
        "CallError::NodeDown" => class(CallError::NodeDown(atom)),
        "CallError::Timeout" => class(timeout),
        "CallError::Version" => class(CallError::Version(VersionMismatch {
            expected: MessageVersion {
                tag: text,
                version: 1,
            },
            got: None,
        })),
        "ClusterChildError::Call" => class(ClusterChildError::Call(timeout)),
        "ClusterChildError::NotFound" => class(ClusterChildError::Child(ChildError::NotFound)),
        "ClusterChildError::Ring" => class(ClusterChildError::Ring(no_owner)),
        "ClusterChildError::Start(econnrefused)" => class(start_error("econnrefused")),
        "ClusterChildError::Start(not_founded)" => class(start_error("{not_founded,2}")),
        "ClusterChildError::Start(stopped)" => class(start_error("stopped")),
        "ClusterChildError::Unavailable" => class(ClusterChildError::Unavailable),
        "CommandError::Busy" => class(CommandError::Busy { limit }),
        "CommandError::Ended" => class(CommandError::Ended),
        "CommandError::Left" => class(CommandError::Left),
        "GlobalError::Ended" => class(GlobalError::Ended),
        "GlobalError::Send" => class(GlobalError::Send(busy)),
        "ImportError::Leadership" => class(ImportError::Leadership(LeadershipError::NoQuorum)),
        "LeadershipError::Busy" => class(LeadershipError::Busy { limit }),
        "LeadershipError::Differs" => class(LeadershipError::Differs { revision: 1 }),
        "LeadershipError::Ended" => class(LeadershipError::Ended),
        "LeadershipError::Full(Outstanding)" => class(LeadershipError::Full(Limit::Outstanding)),
        "LeadershipError::Full(Store)" => class(LeadershipError::Full(Limit::Store)),
        "LeadershipError::Held" => class(LeadershipError::Held {
            by: None,
            token: Token(1),
        }),
        "LeadershipError::Left" => class(LeadershipError::Left),
        "LeadershipError::Lost" => class(LeadershipError::Lost),
        "LeadershipError::NoGroup" => class(LeadershipError::NoGroup),
        "LeadershipError::NoQuorum" => class(LeadershipError::NoQuorum),
        "LeadershipError::NoReplica" => class(LeadershipError::NoReplica { limit }),
        "LeadershipError::NotFounded" => {
            class(LeadershipError::NotFounded(MissingVoters::Count(2)))
        }
        "LeadershipError::NotLeader" => class(LeadershipError::NotLeader { leader: None }),
        "LeadershipError::Processes" => class(LeadershipError::Processes { limit }),
        "LeadershipError::Restoring" => class(LeadershipError::Restoring),
        "LeadershipError::Stopped" => class(LeadershipError::Stopped),
        "LeadershipError::Unknown" => class(LeadershipError::Unknown),
        "LeadershipError::Unreadable" => class(LeadershipError::Unreadable),
        "OperatorError::Call" => class(OperatorError::Call(timeout)),
        "OperatorError::Refused(busy)" => class(OperatorError::Refused(term("busy"))),
        "OperatorError::Refused(cordoned)" => class(OperatorError::Refused(term("cordoned"))),
        "OutboxError::Ended" => class(OutboxError::Ended),
        "OutboxError::Full" => class(OutboxError::Full),
        "PoolError::Busy" => class(PoolError::Busy {
            workers: 1,
            queue: limit,
        }),
        "PoolError::Down" => class(PoolError::Down),
        "PubSubError::Busy" => class(PubSubError::Busy(vec![atom])),
        "PubSubError::NotRunning" => class(PubSubError::NotRunning {
            pubsub: text,
            node: None,
        }),
        "PubSubError::Payload" => class(PubSubError::Payload(text)),
        "RegistryError::Ended" => class(RegistryError::Ended),
        "RegistryError::Timeout" => class(RegistryError::Timeout(Duration::ZERO)),
        "RegistryError::Unknown" => class(RegistryError::Unknown),
        "RingError::Failed" => class(RingError::Failed(text)),
        "RingError::NoSuchPartition" => class(RingError::NoSuchPartition { partition: 1 }),
        "OutboxError::TooLong" => class(OutboxError::TooLong { bytes: 2 }),
        "SendError::Ended" => class(SendError::Ended),
        "SendError::Partial" => class(SendError::Partial {
            sent: 1,
            skipped: Vec::new(),
            cause: Box::new(SendError::Stopping),
        }),
        "RingError::NoOwner" => class(no_owner),
        "RouteError::NoWorker" => class(RouteError::NoWorker),
        "RpcError::Call" => class(RpcError::Call(timeout)),
        "RpcError::Draining" => class(raised(r#"{draining,<<"text">>}"#)),
        "RpcError::Error" => class(raised("undef")),
        "RpcError::Overloaded" => class(raised(r#"{overloaded,<<"text">>}"#)),
        "SendError::Busy" => class(busy),
        "SendError::NotRegistered" => class(SendError::NotRegistered(atom)),
        "SendError::Stopping" => class(SendError::Stopping),
        "SingletonError::Unavailable" => class(SingletonError::Unavailable),
        "SpawnError::Call" => class(SpawnError::Call(timeout)),
        "SpawnError::Limit" => class(SpawnError::Limit(limit)),
        "SpawnError::NameTaken" => class(SpawnError::NameTaken(atom)),
        _ => panic!("unknown error {name}"),
    }
}

#[test]
fn errors_match_shared_vectors() {
    replay(VECTORS, |words| match words {
        [reason, "-"] => class(start_error(reason)),
        _ => class_of_error(words[1]),
    });
}

/// Only an Elixir caller wraps a reason in `not_started`.
#[test]
fn reasons_from_other_nodes_match_shared_vectors() {
    let applies = |line: &&str| {
        !line.starts_with("- ") && !line.starts_with("{not_started,") && !line.contains(" | ")
    };
    let vectors: Vec<_> = VECTORS.lines().filter(applies).collect();
    replay(&vectors.join("\n"), |words| class(start_error(words[0])));
}
