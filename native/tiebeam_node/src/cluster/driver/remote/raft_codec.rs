//! Term encoding of remote leader, key and lock requests and their replies.

use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::raft::fsm::{Expect, Kind, Stored};
use tiebeam_core::raft::group::{Answer, Command, Led, Request};
use tiebeam_wire::{Binary, Term};

use crate::cluster::codec::term_bytes;
use crate::cluster::driver::remote::registry_codec::invalid;
use crate::cluster::raft::kv::{Consistency, KvEntry};
use crate::cluster::raft::replica::{Replica, holder};
use crate::cluster::raft::{LeadershipError, granted, node_term};
use crate::cluster::term;
use crate::term::name::term_of;
use crate::util::time::core_duration;

/// Request timeout. Shorter than that of `GenServer.call/2`, so that the caller gets the result.
pub(in crate::cluster::driver) const TIMEOUT: Duration = Duration::from_secs(4);

/// A request to the Raft group.
pub(super) enum RaftRequest {
    /// Returns the leader.
    Leader,
    /// Lists the held locks, or the active singletons.
    Claims(Kind),
    /// Lists the keys with this prefix.
    List(Vec<u8>, Consistency),
    /// Exports a backup of all keys.
    Export(Consistency),
    /// Imports this backup.
    Import(Binary),
    /// Imports this backup over the existing keys.
    Restore(Binary),
    /// A command for the core.
    Command(Request),
}

impl RaftRequest {
    /// Parses a request. Returns `None` if it is not a Raft request. An error contains the reply to
    /// send.
    pub(super) fn parse(request: &Term) -> Option<Result<Self, Term>> {
        let Term::Tuple(elements) = request else {
            return match request.as_atom()?.as_str() {
                "leader" => Some(Ok(Self::Leader)),
                "step_down" => Some(Ok(Self::command(Command::StepDown { to: None }))),
                "locks" => Some(Ok(Self::Claims(Kind::Lock))),
                "singletons" => Some(Ok(Self::Claims(Kind::Singleton))),
                "voters" => Some(Ok(Self::command(Command::Members))),
                "force_new_cluster" => Some(Ok(Self::command(Command::ForceNewGroup))),
                "advance_tokens" => Some(Ok(Self::command(Command::AdvanceTokens))),
                _ => None,
            };
        };
        if let [Term::Atom(tag), Term::Atom(node)] = elements.as_slice() {
            let command: fn(NodeName) -> Command = match tag.as_str() {
                "step_down" => |node| Command::StepDown { to: Some(node) },
                "add_voter" => Command::AddVoter,
                "remove_voter" => Command::RemoveVoter,
                "kv" if node.as_str() == "export" => {
                    return Some(Ok(Self::Export(Consistency::Linearizable)));
                }
                _ => return None,
            };
            let node = NodeName::parse(node.as_str()).map_err(|error| invalid(error.to_string()));
            return Some(node.map(|node| Self::command(command(node))));
        }
        let [Term::Atom(tag), Term::Atom(verb), arguments @ ..] = elements.as_slice() else {
            return None;
        };
        if tag.as_str() != "kv" {
            return None;
        }
        let (arguments, read) = match (verb.as_str(), arguments) {
            ("get" | "list", [key, Term::Atom(read)]) if read.as_str() == "local" => {
                (std::slice::from_ref(key), Consistency::Local)
            }
            _ => (arguments, Consistency::Linearizable),
        };
        let command = match (verb.as_str(), arguments) {
            ("put", [key, value]) => bytes(key).map(|key| Command::Put {
                key,
                value: term_bytes(value),
                expect: Expect::Anything,
            }),
            ("cas", [key, revision, value]) => {
                let revision = u64::try_from(revision.as_integer()?).ok()?;
                bytes(key).map(|key| Command::Put {
                    key,
                    value: term_bytes(value),
                    expect: Expect::Revision(revision),
                })
            }
            ("get", [key]) => bytes(key).map(|key| Command::Get {
                key,
                read: read.into(),
            }),
            ("delete", [key]) => bytes(key).map(|key| Command::Delete {
                key,
                expect: Expect::Anything,
            }),
            ("delete", [key, revision]) => {
                let expect = Expect::Revision(u64::try_from(revision.as_integer()?).ok()?);
                bytes(key).map(|key| Command::Delete { key, expect })
            }
            ("export", [read]) if read.is_atom("local") => {
                return Some(Ok(Self::Export(Consistency::Local)));
            }
            ("import", [Term::Binary(backup)]) => return Some(Ok(Self::Import(backup.clone()))),
            ("restore", [Term::Binary(backup)]) => return Some(Ok(Self::Restore(backup.clone()))),
            ("list", [prefix]) => {
                return Some(bytes(prefix).map(|prefix| Self::List(prefix, read)));
            }
            _ => return None,
        };
        Some(command.map(Self::command))
    }

    fn command(command: Command) -> Self {
        let timeout = core_duration(TIMEOUT);
        Self::Command(Request { command, timeout })
    }
}

fn bytes(key: &Term) -> Result<Vec<u8>, Term> {
    match key {
        Term::Binary(key) => Ok(key.as_slice().to_vec()),
        _ => Err(invalid("invalid key: expected a binary".to_owned())),
    }
}

/// Returns `{ok, Node, Term}`, or `none`.
pub(in crate::cluster::driver) fn leader(leadership: &Led) -> Term {
    match &leadership.leader {
        Some(_) => Term::tuple([
            Term::atom("ok"),
            node_term(leadership.leader.as_ref()),
            Term::from(leadership.term),
        ]),
        None => Term::atom("none"),
    }
}

/// Returns `[{Name, Token, Pid, Meta}]`.
pub(in crate::cluster::driver) fn claims(replica: &Replica, kind: Kind) -> Term {
    let claims = replica.claims_of(kind).into_iter();
    let rows = claims.filter_map(|(name, claim)| {
        let (pid, meta) = holder(&claim.value)?;
        let token = Term::from(claim.token);
        Some(Term::tuple([name.to_term(), token, Term::from(pid), meta]))
    });
    Term::list(rows.collect::<Vec<_>>())
}

/// Returns `{ok, [{Key, Value, Revision}]}`.
pub(in crate::cluster::driver) fn keys(listed: Result<Vec<KvEntry>, LeadershipError>) -> Term {
    match listed {
        Ok(entries) => {
            let row = |entry: &KvEntry| {
                let value = entry.value_term().unwrap_or_else(|_| Term::atom("nil"));
                Term::tuple([Term::binary(&entry.key), value, Term::from(entry.revision)])
            };
            let rows: Vec<Term> = entries.iter().map(row).collect();
            Term::tuple([Term::atom("ok"), Term::list(rows)])
        }
        Err(refused) => error(&refused),
    }
}

pub(in crate::cluster::driver) fn kind_term(kind: Kind) -> Term {
    Term::atom(match kind {
        Kind::Lock => "lock",
        Kind::Singleton => "singleton",
        Kind::Name => "name",
    })
}

/// Returns `{ok, Result}` or `{error, Reason}`.
pub(in crate::cluster::driver) fn result(result: Result<Term, Term>) -> Term {
    match result {
        Ok(result) => Term::tuple([Term::atom("ok"), result]),
        Err(reason) => Term::tuple([Term::atom("error"), reason]),
    }
}

pub(in crate::cluster::driver) fn encode_reply(reply: tiebeam_core::Answer) -> Term {
    match granted(reply) {
        Ok(Answer::Done(index)) => Term::tuple([Term::atom("ok"), Term::from(index)]),
        Ok(Answer::Value(None)) => Term::atom("not_found"),
        Ok(Answer::Value(Some(stored))) => {
            let (value, revision) = value(&stored);
            Term::tuple([Term::atom("ok"), value, revision])
        }
        Ok(Answer::Members(members)) => {
            let members = members.iter().map(term::member_status).collect::<Vec<_>>();
            Term::tuple([Term::atom("ok"), Term::list(members)])
        }
        // The other replies belong to commands that cannot be sent remotely.
        Ok(_) => error(&LeadershipError::Unknown),
        Err(refused) => error(&refused),
    }
}

fn value(stored: &Stored) -> (Term, Term) {
    (term_of(&stored.value), Term::from(stored.revision))
}

fn error(error: &LeadershipError) -> Term {
    Term::tuple([Term::atom("error"), error.reason()])
}

#[cfg(test)]
mod tests {
    use tiebeam_core::raft::group;

    use super::*;

    fn encoded(input: group::Answer) -> String {
        encode_reply(tiebeam_core::Answer::Raft(input)).to_string()
    }

    #[test]
    fn replies_encode_as_terms() {
        let stored = Stored {
            revision: 7,
            value: term_bytes(&Term::from("Alice")),
        };
        let cases = [
            (Answer::Done(7), "{ok,7}"),
            (Answer::Value(None), "not_found"),
            (Answer::Value(Some(stored)), "{ok,<<\"Alice\">>,7}"),
            (Answer::NoLeader, "{error,no_quorum}"),
            (Answer::Unknown, "{error,unknown}"),
            (Answer::Differs { revision: 3 }, "{error,{differs,3}}"),
        ];
        for (input, text) in cases {
            assert_eq!(encoded(input), text);
        }
        assert_eq!(
            encode_reply(tiebeam_core::Answer::NoGroup).to_string(),
            "{error,no_group}"
        );
    }

    #[test]
    fn unknown_requests_pass_through() {
        let parse = |text| RaftRequest::parse(&Term::parse(text).unwrap());
        for text in [
            "members",
            "{kv, shut}",
            "{kv, get}",
            "{kv, cas, <<>>, -1, value}",
            "{whereis, <<\"a\">>}",
            "7",
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
        assert!(matches!(parse("{kv, get, atom}"), Some(Err(_))));
        assert!(matches!(parse("{step_down, nobody}"), Some(Err(_))));
        for text in [
            "step_down",
            "{step_down, b@h}",
            "voters",
            "{add_voter, b@h}",
            "{remove_voter, b@h}",
            "force_new_cluster",
            "advance_tokens",
        ] {
            assert!(
                matches!(parse(text), Some(Ok(RaftRequest::Command(_)))),
                "{text}"
            );
        }
        assert!(matches!(parse("leader"), Some(Ok(RaftRequest::Leader))));
        for (text, expected) in [
            ("{kv, list, <<\"a\">>}", Consistency::Linearizable),
            ("{kv, list, <<\"a\">>, local}", Consistency::Local),
        ] {
            let listed = parse(text);
            assert!(
                matches!(
                    listed,
                    Some(Ok(RaftRequest::List(prefix, read)))
                        if prefix == b"a" && read == expected
                ),
                "{text}"
            );
        }
    }
}
