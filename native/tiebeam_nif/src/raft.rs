//! Raft settings, requests, replies and reports as Elixir terms. Keys, names, values and pids
//! remain binaries for the driver to decode.

use std::sync::{Mutex, PoisonError};

use rustler::types::tuple::get_tuple;
use rustler::{Atom, Binary, Encoder, Env, Error, NifMap, NifResult, ResourceArc, Term};
use tiebeam_core::raft::fsm::{self, Expect, Kind, Limit, WatchId};
use tiebeam_core::raft::group::{
    Answer, ClaimEvent, Command, Condition, Config, Disk, Fence, Holding, Maintenance, Missing,
    Policy, Read, Readiness, Report, Request, RequestOptions, Retention, Row, SessionLease,
    Standing, Stopped, Stored, Timing, Voters,
};
use tiebeam_core::raft::{MemberId, PersistToken};
use tiebeam_core::{Duration, Instant, NodeName};

use crate::listing::Listing;
use crate::registry::bytes;
use crate::shared_binary::shared_binary;
use crate::terms::{binary, node_atom, node_name};

mod atoms {
    rustler::atoms! {
        nil, leadership, persist,
        // Settings.
        lan, fast, wan, memory,
        // Commands.
        put, delete, get, list, watch, unwatch, acquire, renew, release, update, holder, members, step_down,
        add_voter, remove_voter, force_new_group, latest_log, advance_tokens,
        anything, revision, value, linear, local, at_least,
        lock, singleton, name, with, fence, retention, bulk_prefix, bulk_following, bulk_fills, session, reacquire,
        until_advance, restore,
        // Replies.
        done, differs, held, not_held, values, no_leader, unknown, busy, too_long, full, no_member,
        refused, stopped, sessions, outstanding, store, claims, not_founded, no_replica,
        // Reports.
        row, deleted, claimed, freed, led, lease, lost, watched, foreign, old_copy, fault, disk, left,
        condition, ok, none, session_lease, lagging, unwatched, caught_up,
        readiness, founding, alone, joining, ready,
    }
}

/// The Raft section of the cluster settings.
#[derive(NifMap)]
pub(crate) struct RaftSettings<'a> {
    /// A list of nodes, or the expected count.
    voters: Term<'a>,
    max_voters: Option<usize>,
    zone: Option<String>,
    voter: bool,
    /// Milliseconds; `nil` without a witness.
    witness_timeout: Option<u64>,
    profile: Atom,
    /// Milliseconds; `nil` means the profile's value.
    session_ttl: Option<u64>,
    /// Milliseconds.
    replace_after: u64,
    /// Whether state is persisted to disk.
    durable: bool,
    /// `{:memory, member}`, or the state that was loaded from disk.
    stored: Term<'a>,
}

impl RaftSettings<'_> {
    pub(crate) const fn maintenance(&self) -> Maintenance {
        Maintenance {
            replace_after: Duration::from_millis(self.replace_after),
            durable: self.durable,
        }
    }

    pub(crate) fn policy(&self) -> Policy {
        let mut policy = Policy::default();
        policy.max_voters = self.max_voters;
        policy.zone.clone_from(&self.zone);
        policy.declines_vote = !self.voter;
        policy.witness_timeout = self.witness_timeout.map(Duration::from_millis);
        policy
    }

    pub(crate) fn into_config(
        self,
        name: impl Fn(Atom) -> Result<NodeName, String>,
    ) -> Result<Config, String> {
        let voters = if let Ok(count) = self.voters.decode() {
            Voters::Expect(count)
        } else {
            let nodes: Vec<Atom> = self
                .voters
                .decode()
                .map_err(|_| "invalid voters: expected a list of nodes or a count".to_owned())?;
            Voters::Named(nodes.into_iter().map(name).collect::<Result<_, _>>()?)
        };
        let mut timing = if self.profile == atoms::wan() {
            Timing::WAN
        } else if self.profile == atoms::fast() {
            Timing::FAST
        } else {
            Timing::LAN
        };
        if let Some(millis) = self.session_ttl {
            timing.session = Duration::from_millis(millis);
        }
        let (member, stored) = match self.stored.decode::<(Atom, u64)>() {
            Ok((_memory, member)) => (MemberId(member), Stored::default()),
            Err(_) => {
                let loaded: ResourceArc<Loaded> = self.stored.decode().map_err(|_| {
                    "invalid stored: expected {:memory, member} or loaded state".to_owned()
                })?;
                let mut loaded = loaded.0.lock().unwrap_or_else(PoisonError::into_inner);
                loaded
                    .take()
                    .ok_or("loaded state already used by another core; load it again")?
            }
        };
        Ok(Config {
            member,
            voters,
            timing,
            stored,
        })
    }
}

/// State loaded from disk. The first core created from it consumes it.
pub(crate) struct Loaded(pub(crate) Mutex<Option<(MemberId, Stored)>>);

impl rustler::Resource for Loaded {}

/// A pending disk write, passed from a step to the writer process.
pub(crate) struct Pending(pub(crate) Disk);

impl rustler::Resource for Pending {}

/// `{:persist, token, pending}`
pub(crate) fn persist(env: Env<'_>, disk: Disk) -> Term<'_> {
    let PersistToken(token) = disk.write.token;
    let pending = ResourceArc::new(Pending(disk));
    (atoms::persist(), token, pending).encode(env)
}

/// The request in `{:leadership, command, timeout}`; `None` for anything else.
pub(crate) fn request(term: Term<'_>) -> NifResult<Option<Request>> {
    let Ok((tag, command, timeout)) = term.decode::<(Atom, Term<'_>, u64)>() else {
        return Ok(None);
    };
    if tag != atoms::leadership() {
        return Ok(None);
    }
    Ok(Some(Request {
        command: self::command(unwrap_options(command).map_or(command, |(inner, _)| inner))?,
        timeout: Duration::from_millis(timeout),
    }))
}

/// Splits `{:with, command, options}`.
fn unwrap_options(term: Term<'_>) -> Option<(Term<'_>, Term<'_>)> {
    let (tag, command, options) = term.decode::<(Atom, Term<'_>, Term<'_>)>().ok()?;
    (tag == atoms::with()).then_some((command, options))
}

/// The options in `{:asked, call, {:leadership, command, timeout}}`. Each may be `nil` or absent.
pub(crate) fn options(event: Term<'_>) -> NifResult<RequestOptions> {
    let (_, _, (_, command, _)) = event.decode::<(Atom, u64, (Atom, Term<'_>, u64))>()?;
    let mut options = RequestOptions::default();
    if let Some((_, map)) = unwrap_options(command) {
        let get = |key: Atom| map.map_get(key).ok().filter(|value| atoms::nil() != *value);
        options.fence = get(atoms::fence()).map(fence).transpose()?;
        options.retention = get(atoms::retention()).map(retention).transpose()?;
        options.bulk_prefix = get(atoms::bulk_prefix()).map(octets).transpose()?;
        options.bulk_following = get(atoms::bulk_following()).map_or(Ok(0), |it| it.decode())?;
        options.bulk_fills = get(atoms::bulk_fills()).map_or(Ok(false), |it| it.decode())?;
    }
    Ok(options)
}

fn fence(term: Term<'_>) -> NifResult<Fence> {
    let (kind, name, token) = term.decode()?;
    Ok(Fence::new(self::kind(kind)?, octets(name)?, token))
}

fn retention(term: Term<'_>) -> NifResult<Retention> {
    if atoms::session() == term {
        Ok(Retention::Session)
    } else if atoms::reacquire() == term {
        Ok(Retention::Reacquire)
    } else if atoms::until_advance() == term {
        Ok(Retention::UntilAdvance)
    } else if atoms::restore() == term {
        Ok(Retention::Restore)
    } else {
        Err(Error::BadArg)
    }
}

fn command(term: Term<'_>) -> NifResult<Command> {
    if atoms::members() == term {
        return Ok(Command::Members);
    }
    if atoms::force_new_group() == term {
        return Ok(Command::ForceNewGroup);
    }
    if atoms::latest_log() == term {
        return Ok(Command::LatestLog);
    }
    if atoms::advance_tokens() == term {
        return Ok(Command::AdvanceTokens);
    }
    let parts = get_tuple(term)?;
    let (tag, parts) = parts.split_first().ok_or(Error::BadArg)?;
    let tag: Atom = tag.decode()?;
    Ok(match *parts {
        [key, value, expect] if tag == atoms::put() => Command::Put {
            key: octets(key)?,
            value: bytes(value)?,
            expect: self::expect(expect)?,
        },
        [key, expect] if tag == atoms::delete() => Command::Delete {
            key: octets(key)?,
            expect: self::expect(expect)?,
        },
        [key, read] if tag == atoms::get() => Command::Get {
            key: octets(key)?,
            read: self::read(read)?,
        },
        [prefix, read] if tag == atoms::list() => Command::List {
            prefix: octets(prefix)?,
            read: self::read(read)?,
        },
        [watch, prefix] if tag == atoms::watch() => Command::Watch {
            watch: WatchId(watch.decode()?),
            prefix: octets(prefix)?,
        },
        [watch] if tag == atoms::unwatch() => Command::Unwatch {
            watch: WatchId(watch.decode()?),
        },
        [kind, name, value, ttl, pid, wait] if tag == atoms::acquire() => Command::Acquire {
            kind: self::kind(kind)?,
            name: octets(name)?,
            value: bytes(value)?,
            ttl: optional(ttl, span)?,
            pid: bytes(pid)?,
            wait: wait.decode()?,
        },
        [kind, name, token, ttl] if tag == atoms::renew() => Command::Renew {
            kind: self::kind(kind)?,
            name: octets(name)?,
            token: token.decode()?,
            ttl: span(ttl)?,
        },
        [kind, name, token] if tag == atoms::release() => Command::Release {
            kind: self::kind(kind)?,
            name: octets(name)?,
            token: token.decode()?,
        },
        [kind, name, token, value] if tag == atoms::update() => Command::Update {
            kind: self::kind(kind)?,
            name: octets(name)?,
            token: token.decode()?,
            value: bytes(value)?,
        },
        [kind, name, read] if tag == atoms::holder() => Command::Holder {
            kind: self::kind(kind)?,
            name: octets(name)?,
            read: self::read(read)?,
        },
        [to] if tag == atoms::step_down() => Command::StepDown {
            to: optional(to, node_name)?,
        },
        [voter] if tag == atoms::add_voter() => Command::AddVoter(node_name(voter)?),
        [voter] if tag == atoms::remove_voter() => Command::RemoveVoter(node_name(voter)?),
        _ => return Err(Error::BadArg),
    })
}

fn optional<'a, T>(term: Term<'a>, decode: fn(Term<'a>) -> NifResult<T>) -> NifResult<Option<T>> {
    if atoms::nil() == term {
        Ok(None)
    } else {
        decode(term).map(Some)
    }
}

fn octets(term: Term<'_>) -> NifResult<Vec<u8>> {
    Ok(term.decode::<Binary<'_>>()?.as_slice().to_vec())
}

fn span(term: Term<'_>) -> NifResult<Duration> {
    Ok(Duration::from_millis(term.decode()?))
}

fn expect(term: Term<'_>) -> NifResult<Expect> {
    if atoms::anything() == term {
        return Ok(Expect::Anything);
    }
    let (tag, expected) = term.decode::<(Atom, Term<'_>)>()?;
    if tag == atoms::revision() {
        Ok(Expect::Revision(expected.decode()?))
    } else if tag == atoms::value() {
        Ok(Expect::Value(bytes(expected)?))
    } else {
        Err(Error::BadArg)
    }
}

fn read(term: Term<'_>) -> NifResult<Read> {
    if atoms::linear() == term {
        return Ok(Read::Linear);
    }
    if atoms::local() == term {
        return Ok(Read::Local);
    }
    let (tag, revision) = term.decode::<(Atom, u64)>()?;
    if tag == atoms::at_least() {
        Ok(Read::AtLeast(revision))
    } else {
        Err(Error::BadArg)
    }
}

fn kind(term: Term<'_>) -> NifResult<Kind> {
    if atoms::lock() == term {
        Ok(Kind::Lock)
    } else if atoms::singleton() == term {
        Ok(Kind::Singleton)
    } else if atoms::name() == term {
        Ok(Kind::Name)
    } else {
        Err(Error::BadArg)
    }
}

pub(crate) fn kind_atom(kind: Kind) -> Atom {
    match kind {
        Kind::Lock => atoms::lock(),
        Kind::Singleton => atoms::singleton(),
        Kind::Name => atoms::name(),
    }
}

/// `{:leadership, answer}`
pub(crate) fn encode_reply<'a>(env: Env<'a>, reply: &Answer) -> NifResult<Term<'a>> {
    let reply = match reply {
        Answer::Done(index) => (atoms::done(), index).encode(env),
        Answer::Differs { revision } => (atoms::differs(), revision).encode(env),
        Answer::Held { value, token } => {
            let value = value.as_ref().map(|value| binary(env, value));
            (atoms::held(), value, token).encode(env)
        }
        Answer::NotHeld => atoms::not_held().encode(env),
        Answer::Value(stored) => {
            let stored = stored.as_ref().map(|stored| self::stored(env, stored));
            (atoms::value(), stored).encode(env)
        }
        Answer::Values { rows } => (atoms::values(), Listing::new(rows)).encode(env),
        Answer::Holder(holder) => {
            let holder = holder
                .as_ref()
                .map(|Holding { token, value, .. }| (token, binary(env, value)));
            (atoms::holder(), holder).encode(env)
        }
        Answer::Members(statuses) => {
            let statuses: Vec<_> = statuses
                .iter()
                .map(|status| self::member_status(env, status))
                .collect::<NifResult<_>>()?;
            (atoms::members(), statuses).encode(env)
        }
        Answer::NoLeader => atoms::no_leader().encode(env),
        Answer::Unfounded(missing) => {
            (atoms::not_founded(), self::missing(env, missing)?).encode(env)
        }
        Answer::NoReplica { limit } => (atoms::no_replica(), limit).encode(env),
        Answer::Unknown => atoms::unknown().encode(env),
        Answer::Busy { limit } => (atoms::busy(), limit).encode(env),
        Answer::TooLong { part, bytes, limit } => {
            let part = Atom::from_str(env, part)?;
            (atoms::too_long(), part, bytes, limit).encode(env)
        }
        Answer::Full(limit) => {
            let limit = match limit {
                Limit::Sessions => atoms::sessions(),
                Limit::Outstanding => atoms::outstanding(),
                Limit::Store => atoms::store(),
                Limit::Claims => atoms::claims(),
            };
            (atoms::full(), limit).encode(env)
        }
        Answer::NoMember(node) => (atoms::no_member(), node_atom(env, node)?).encode(env),
        Answer::Refused(reason) => (atoms::refused(), reason).encode(env),
        Answer::Unsafe(reason) => (atoms::refused(), reason).encode(env),
        Answer::Stopped => atoms::stopped().encode(env),
    };
    Ok((atoms::leadership(), reply).encode(env))
}

/// `{revision, value}`
fn stored<'a>(env: Env<'a>, stored: &fsm::Stored) -> (u64, Binary<'a>) {
    (stored.revision, binary(env, &stored.value))
}

#[derive(NifMap)]
struct MemberStatusMap {
    node: Atom,
    member: u64,
    voter: bool,
    heard: Option<bool>,
    matched: Option<u64>,
}

fn member_status<'a>(env: Env<'a>, status: &Standing) -> NifResult<Term<'a>> {
    let fields = MemberStatusMap {
        node: node_atom(env, &status.node)?,
        member: status.member.0,
        voter: status.voter,
        heard: status.heard,
        matched: status.matched,
    };
    Ok(fields.encode(env))
}

/// `{:leadership, {:session_lease, session, until, token_floor}}`
pub(crate) fn session_lease(env: Env<'_>, lease: SessionLease) -> Term<'_> {
    let report = (
        atoms::session_lease(),
        lease.session.0,
        lease.until.as_micros(),
        lease.token_floor,
    );
    (atoms::leadership(), report).encode(env)
}

/// `{:leadership, :caught_up}`: the rows so far include everything that was committed when this
/// node joined its Raft group.
pub(crate) fn caught_up(env: Env<'_>) -> Term<'_> {
    (atoms::leadership(), atoms::caught_up()).encode(env)
}

/// `{:leadership, {:lagging, boolean}}`
pub(crate) fn lagging(env: Env<'_>, lagging: bool) -> Term<'_> {
    (atoms::leadership(), (atoms::lagging(), lagging)).encode(env)
}

/// `{:leadership, {:unwatched, ids}}`
pub(crate) fn unwatched<'a>(env: Env<'a>, watches: &[WatchId]) -> Term<'a> {
    let ids: Vec<u64> = watches.iter().map(|watch| watch.0).collect();
    (atoms::leadership(), (atoms::unwatched(), ids)).encode(env)
}

/// `{:leadership, {:suspended | :resumed, pid, kind, name, token}}`
pub(crate) fn claim_event<'a>(env: Env<'a>, event: &ClaimEvent) -> NifResult<Term<'a>> {
    let status = Atom::from_str(env, event.status.as_str())?;
    let (pid, name) = (binary(env, &event.pid), binary(env, &event.name));
    let report = (status, pid, kind_atom(event.kind), name, event.token);
    Ok((atoms::leadership(), report).encode(env))
}

/// `{:leadership, report}`
pub(crate) fn report<'a>(env: Env<'a>, report: &Report) -> NifResult<Term<'a>> {
    let report = match report {
        Report::Row(row) => (atoms::row(), self::row(env, row)).encode(env),
        Report::Led(leadership) => {
            let leader = leadership.leader.as_ref().map(|node| node_atom(env, node));
            (atoms::led(), leadership.term, leader.transpose()?).encode(env)
        }
        Report::Lease { term, until } => {
            (atoms::lease(), term, until.map(Instant::as_micros)).encode(env)
        }
        Report::Lost(lost) => (
            atoms::lost(),
            binary(env, &lost.pid),
            kind_atom(lost.kind),
            binary(env, &lost.name),
            lost.token,
        )
            .encode(env),
        Report::Watched {
            watch,
            key,
            stored,
            revision,
        } => {
            let value = stored.as_ref().map(|stored| binary(env, &stored.value));
            (atoms::watched(), watch.0, binary(env, key), value, revision).encode(env)
        }
        Report::Members { voters, learners } => {
            let nodes = |nodes: &[NodeName]| -> NifResult<Vec<Atom>> {
                nodes.iter().map(|node| node_atom(env, node)).collect()
            };
            (atoms::members(), nodes(voters)?, nodes(learners)?).encode(env)
        }
        Report::Readiness(readiness) => {
            let readiness = match readiness {
                Readiness::Founding => atoms::founding(),
                Readiness::Alone => atoms::alone(),
                Readiness::Joining => atoms::joining(),
                Readiness::Ready => atoms::ready(),
            };
            (atoms::readiness(), readiness).encode(env)
        }
        Report::Foreign { node } => (atoms::foreign(), node_atom(env, node)?).encode(env),
        Report::OldCopy { node, missing } => {
            (atoms::old_copy(), node_atom(env, node)?, missing).encode(env)
        }
        Report::Stopped(stopped) => {
            let reason = match stopped {
                Stopped::Fault(_) | Stopped::Unreadable(_) => atoms::fault(),
                Stopped::Disk(_) | Stopped::Diskless(_) => atoms::disk(),
                Stopped::Left => atoms::left(),
            };
            (atoms::stopped(), reason, stopped.to_string()).encode(env)
        }
        Report::Condition(condition) => {
            let text = condition.to_string();
            (
                atoms::condition(),
                self::condition(env, Some(condition))?,
                text,
            )
                .encode(env)
        }
    };
    Ok((atoms::leadership(), report).encode(env))
}

/// Returns the missing nodes, or their number.
fn missing<'a>(env: Env<'a>, missing: &Missing) -> NifResult<Term<'a>> {
    match missing {
        Missing::Voters(nodes) => self::nodes(env, nodes),
        Missing::Count(count) => Ok(count.encode(env)),
    }
}

fn nodes<'a>(env: Env<'a>, nodes: &[NodeName]) -> NifResult<Term<'a>> {
    let atoms = nodes.iter().map(|node| node_atom(env, node));
    Ok(atoms.collect::<NifResult<Vec<Atom>>>()?.encode(env))
}

/// `:ok`, the reason why the Raft group is unavailable, or `:none` if Raft is not configured.
pub(crate) fn condition<'a>(env: Env<'a>, condition: Option<&Condition>) -> NifResult<Term<'a>> {
    Ok(match condition {
        None => atoms::none().encode(env),
        Some(Condition::Led) => atoms::ok().encode(env),
        Some(Condition::Leaderless) => atoms::no_leader().encode(env),
        Some(Condition::Unfounded(missing)) => {
            (atoms::not_founded(), self::missing(env, missing)?).encode(env)
        }
        Some(Condition::NoReplica { limit }) => (atoms::no_replica(), limit).encode(env),
        Some(Condition::Foreign(nodes)) => (atoms::foreign(), self::nodes(env, nodes)?).encode(env),
        Some(Condition::Stopped(reason)) => (atoms::stopped(), reason.to_string()).encode(env),
    })
}

fn row<'a>(env: Env<'a>, row: &Row) -> Term<'a> {
    match row {
        Row::Put { key, stored } => {
            let value = shared_binary(env, &stored.value);
            (atoms::put(), binary(env, key), stored.revision, value).encode(env)
        }
        Row::Deleted { key } => (atoms::deleted(), binary(env, key)).encode(env),
        Row::Claimed { kind, name, claim } => (
            atoms::claimed(),
            kind_atom(*kind),
            binary(env, name),
            claim.token,
            binary(env, &claim.value),
        )
            .encode(env),
        Row::Freed { kind, name, claim } => (
            atoms::freed(),
            kind_atom(*kind),
            binary(env, name),
            claim.token,
        )
            .encode(env),
    }
}
