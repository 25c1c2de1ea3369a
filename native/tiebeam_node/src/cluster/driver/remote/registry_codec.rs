//! Term encoding of remote registry requests and their replies.

use std::sync::Arc;

use tiebeam_core::registry::{Command, OnConflict, Replace};
use tiebeam_wire::{Atom, Pid, Term};

use crate::cluster::codec::{pid_bytes, term_bytes};
use crate::cluster::raft::strong::StrongNames;
use crate::cluster::registry::{
    self, DEFAULT_SCOPE, GLOBAL_SCOPE, Groups, Registration, Registry, RegistryError, STRONG_SCOPE,
    Shared, no_meta,
};
use crate::cluster::status::is_internal;
use crate::term::name::{Name, term_of};

/// A request about names or groups.
pub(in crate::cluster::driver) enum RegistryRequest {
    /// A read, served from the table.
    Read { scope: String, read: Read },
    /// A command for the core, which concerns the process `pid`.
    Change { command: Command, pid: Pid },
    /// Unregisters a name. The driver looks up its holder.
    Unregister { scope: String, name: Name },
}

pub(in crate::cluster::driver) enum Read {
    Whereis(Name),
    Lookup(Name),
    Members(Name),
    Names,
    /// The application's names in all scopes.
    AllNames,
    Groups,
    /// The application's groups in all scopes.
    AllGroups,
}

impl RegistryRequest {
    /// Parses a request. Returns `None` if it is not a registry request. An error contains the
    /// reply to send.
    pub(in crate::cluster::driver) fn parse(request: &Term) -> Option<Result<Self, Term>> {
        let (verb, arguments) = match request {
            Term::Atom(verb) => (verb, &[][..]),
            Term::Tuple(elements) => match elements.as_slice() {
                [Term::Atom(verb), arguments @ ..] => (verb, arguments),
                _ => return None,
            },
            _ => return None,
        };
        let default = Term::atom(DEFAULT_SCOPE);
        // Two request forms can have the same arity. The pid's position distinguishes them:
        // metadata follows it.
        let query = match (verb.as_str(), arguments) {
            ("names", []) => read(&default, Ok(Read::Names)),
            ("names", [scope]) => read(scope, Ok(Read::Names)),
            ("all_names", []) => read(&default, Ok(Read::AllNames)),
            ("all_groups", []) => read(&default, Ok(Read::AllGroups)),
            ("groups", []) => read(&default, Ok(Read::Groups)),
            ("groups", [scope]) => read(scope, Ok(Read::Groups)),
            ("whereis", [name]) => read(&default, parse_name(name, Read::Whereis)),
            ("whereis", [scope, name]) => read(scope, parse_name(name, Read::Whereis)),
            ("lookup", [name]) => read(&default, parse_name(name, Read::Lookup)),
            ("lookup", [scope, name]) => read(scope, parse_name(name, Read::Lookup)),
            ("members", [group]) => read(&default, parse_name(group, Read::Members)),
            ("members", [scope, group]) => read(scope, parse_name(group, Read::Members)),
            ("register", [name, Term::Pid(pid)]) => register(&default, name, pid, None),
            ("register", [scope, name, Term::Pid(pid)]) => register(scope, name, pid, None),
            ("register", [scope, name, Term::Pid(pid), meta]) => {
                register(scope, name, pid, Some(meta))
            }
            ("unregister", [name]) => unregister(&default, name),
            ("unregister", [scope, name]) => unregister(scope, name),
            ("join", [group, Term::Pid(pid)]) => join(&default, group, pid, None),
            ("join", [scope, group, Term::Pid(pid)]) => join(scope, group, pid, None),
            ("join", [scope, group, Term::Pid(pid), meta]) => join(scope, group, pid, Some(meta)),
            ("leave", [group, Term::Pid(pid)]) => leave(&default, group, pid),
            ("leave", [scope, group, Term::Pid(pid)]) => leave(scope, group, pid),
            _ => return None,
        };
        Some(query)
    }
}

impl Read {
    /// Serves the read from the local tables. Listing names or groups is linear in the table size.
    pub(in crate::cluster::driver) fn serve(self, scope: &str, shared: Shared) -> Term {
        if scope == STRONG_SCOPE {
            return self.serve_strong(&Registry::new(shared).strong());
        }
        let shared = Shared {
            scope: scope.into(),
            ..shared
        };
        let nil = || Term::atom("nil");
        match self {
            Self::Whereis(name) => Registry::new(shared)
                .whereis(name)
                .map_or_else(nil, Term::from),
            Self::Lookup(name) => Registry::new(shared).lookup(name).map_or_else(nil, pair),
            Self::Members(group) => {
                let members = Groups::new(shared).members(group);
                let pids = members.into_iter().map(|member| Term::from(member.pid));
                Term::list(pids.collect::<Vec<_>>())
            }
            Self::Names if scope == GLOBAL_SCOPE => {
                let names = Registry::new(shared);
                let rows = names.names().into_iter().filter_map(|name| {
                    let found = names.lookup(&name)?;
                    Some(triple(name.to_term(), found))
                });
                Term::list(rows.collect::<Vec<_>>())
            }
            Self::Names => {
                let mut rows = Vec::new();
                shared.each_name(|name, row| {
                    rows.push(triple(term_of(name), Registration::from_row(row.clone())));
                });
                Term::list(rows)
            }
            Self::AllNames => all_names(shared),
            Self::AllGroups => all_groups(&shared),
            Self::Groups => {
                let mut rows = Vec::new();
                shared.table.each_group(scope, |group, members| {
                    let members = members
                        .values()
                        .filter(|row| shared.is_visible(&row.pid))
                        .cloned();
                    let members: Vec<Term> =
                        members.map(Registration::from_row).map(pair).collect();
                    if !members.is_empty() {
                        rows.push(Term::tuple([term_of(group), Term::list(members)]));
                    }
                });
                Term::list(rows)
            }
        }
    }

    fn serve_strong(self, names: &StrongNames) -> Term {
        let nil = || Term::atom("nil");
        let found = |name: &Name| {
            let found = names.lookup(name)?;
            Some((Term::from(&found.pid), found.meta_term().clone()))
        };
        match self {
            Self::Whereis(name) => found(&name).map_or_else(nil, |(pid, _)| pid),
            Self::Lookup(name) => {
                found(&name).map_or_else(nil, |(pid, meta)| Term::tuple([pid, meta]))
            }
            Self::Names | Self::AllNames => {
                let rows = names.names().into_iter().filter_map(|name| {
                    let (pid, meta) = found(&name)?;
                    Some(Term::tuple([name.to_term(), pid, meta]))
                });
                Term::list(rows.collect::<Vec<_>>())
            }
            // Strong names have no groups.
            Self::Members(_) | Self::Groups | Self::AllGroups => Term::list([]),
        }
    }

    /// Whether the reply may be large, in which case the driver builds it in another task.
    pub(super) fn is_long(&self) -> bool {
        matches!(
            self,
            Self::Members(_) | Self::Names | Self::AllNames | Self::Groups | Self::AllGroups
        )
    }
}

/// Returns `[{Scope, Name, Pid, Meta}]`.
fn all_names(shared: Shared) -> Term {
    let eventual = shared.application_names().into_iter().map(|(key, row)| {
        let found = Registration::from_row(row);
        let (scope, name) = (scope_term(key.scope()), term_of(key.name()));
        Term::tuple([scope, name, Term::from(&found.pid), found.meta_or_nil()])
    });
    let names = Registry::new(shared).strong();
    let strong = names.names().into_iter().filter_map(|name| {
        let found = names.lookup(&name)?;
        let (pid, meta) = (Term::from(&found.pid), found.meta_term().clone());
        Some(Term::tuple([
            Term::atom(STRONG_SCOPE),
            name.to_term(),
            pid,
            meta,
        ]))
    });
    Term::list(eventual.chain(strong).collect::<Vec<_>>())
}

/// Returns `[{Scope, Group, Pid, Meta}]`.
fn all_groups(shared: &Shared) -> Term {
    let mut members = Vec::new();
    shared.table.each_group_key(|key, rows| {
        if !is_internal(key.scope(), key.name()) {
            members.extend(rows.values().map(|row| (key.clone(), row.clone())));
        }
    });
    members.retain(|(_, row)| shared.is_visible(&row.pid));
    let rows = members.into_iter().map(|(key, row)| {
        let found = Registration::from_row(row);
        let (scope, group) = (scope_term(key.scope()), term_of(key.name()));
        Term::tuple([scope, group, Term::from(&found.pid), found.meta_or_nil()])
    });
    Term::list(rows.collect::<Vec<_>>())
}

/// Returns `{Pid, Meta}`.
fn pair(registration: Registration) -> Term {
    let meta = registration.meta_or_nil();
    Term::tuple([Term::from(registration.pid), meta])
}

/// Returns `{Name, Pid, Meta}`.
fn triple(name: Term, registration: Registration) -> Term {
    let meta = registration.meta_or_nil();
    Term::tuple([name, Term::from(registration.pid), meta])
}

fn read(scope: &Term, read: Result<Read, Term>) -> Result<RegistryRequest, Term> {
    let scope = scope_of(scope)?;
    Ok(RegistryRequest::Read { scope, read: read? })
}

fn parse_name(name: &Term, read: fn(Name) -> Read) -> Result<Read, Term> {
    name_of(name).map(read)
}

fn register(
    scope: &Term,
    name: &Term,
    pid: &Pid,
    meta: Option<&Term>,
) -> Result<RegistryRequest, Term> {
    Ok(RegistryRequest::Change {
        command: Command::Register {
            scope: writable(scope)?,
            name: name_of(name)?.bytes().clone(),
            pid: pid_bytes(pid),
            meta: meta_of(meta),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: false,
            replace: Replace::No,
        },
        pid: pid.clone(),
    })
}

fn unregister(scope: &Term, name: &Term) -> Result<RegistryRequest, Term> {
    Ok(RegistryRequest::Unregister {
        scope: writable(scope)?,
        name: name_of(name)?,
    })
}

fn join(
    scope: &Term,
    group: &Term,
    pid: &Pid,
    meta: Option<&Term>,
) -> Result<RegistryRequest, Term> {
    Ok(RegistryRequest::Change {
        command: Command::Join {
            scope: writable(scope)?,
            group: name_of(group)?.bytes().clone(),
            pid: pid_bytes(pid),
            meta: meta_of(meta),
        },
        pid: pid.clone(),
    })
}

fn leave(scope: &Term, group: &Term, pid: &Pid) -> Result<RegistryRequest, Term> {
    Ok(RegistryRequest::Change {
        command: Command::Leave {
            scope: writable(scope)?,
            group: name_of(group)?.bytes().clone(),
            pid: pid_bytes(pid),
        },
        pid: pid.clone(),
    })
}

/// Parses a scope. An atom and a binary with the same text are the same scope.
fn scope_of(scope: &Term) -> Result<String, Term> {
    let text = match scope {
        Term::Atom(scope) => Some(scope.as_str()),
        Term::Binary(scope) => std::str::from_utf8(scope.as_slice()).ok(),
        _ => None,
    };
    match text {
        Some(text) => Ok(text.to_owned()),
        None => Err(invalid(
            "invalid scope: expected an atom or a UTF-8 binary".to_owned(),
        )),
    }
}

fn writable(scope: &Term) -> Result<String, Term> {
    let scope = scope_of(scope)?;
    registry::writable(&scope).map_err(|error| invalid(error.to_string()))?;
    Ok(scope)
}

fn name_of(name: &Term) -> Result<Name, Term> {
    Name::from_term(name).map_err(|error| invalid(error.to_string()))
}

fn meta_of(meta: Option<&Term>) -> Arc<[u8]> {
    meta.map_or_else(no_meta, term_bytes)
}

/// The error for an attempt to remove names or memberships of another node's processes.
pub(super) fn not_owner_error(pid: &Pid) -> Term {
    invalid(format!(
        "not permitted: {pid:?} runs on {}; only that node can remove its names and memberships",
        pid.node
    ))
}

/// Builds `{error, {invalid, Text}}`, where the text describes the problem and any limit.
pub(in crate::cluster::driver) fn invalid(text: String) -> Term {
    let reason = Term::tuple([Term::atom("invalid"), Term::from(text)]);
    Term::tuple([Term::atom("error"), reason])
}

pub(in crate::cluster::driver) fn encode_reply(result: Result<(), RegistryError>) -> Term {
    let error = |reason| Term::tuple([Term::atom("error"), reason]);
    match result {
        Ok(()) => Term::atom("ok"),
        Err(RegistryError::Taken { pid, .. }) => {
            error(Term::tuple([Term::atom("taken"), Term::from(pid)]))
        }
        Err(RegistryError::Unknown) => error(Term::atom("unknown")),
        Err(RegistryError::NoProcess) => error(Term::atom("noproc")),
        Err(RegistryError::Left) => error(Term::atom("left")),
        Err(other) => invalid(other.to_string()),
    }
}

/// Encodes a scope for messages to processes, as the atom that Elixir uses.
pub(in crate::cluster::driver) fn scope_term(scope: &str) -> Term {
    Atom::new(scope).map_or_else(|_| Term::from(scope), Term::from)
}
