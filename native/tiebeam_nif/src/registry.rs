//! Registry commands, rows and replies as Elixir terms. Names, pids and metadata are in the
//! external term format. This module decodes them for table rows, and the driver decodes the rest.

use std::sync::{Arc, LazyLock};

use rustler::types::tuple::get_tuple;
use rustler::{Atom, Binary, Encoder, Env, Error, NifResult, Term};
use tiebeam_core::registry::{
    Answer, Change, Command, Departure, Entry, Gone, Keep, Key, Loss, OnConflict, PurgeBatch,
    Refusal, Replace, name,
};

use crate::atom;
use crate::requested::Requested;
use crate::terms::{binary, node_atom};

mod atoms {
    rustler::atoms! {
        nil,
        // Commands.
        register, replace, claim, unregister, update, join, leave,
        exit, notify, standby,
        // Replies.
        done, taken, unknown, exited, refused, length, scope_full, scopes_full, full,
        // Rows.
        requested, registered, updated, replaced, unregistered, joined, rejoined, left, purged,
        purge_started, purge_batch, lost, missed, down, restarted,
        // Conflicts.
        promoted, resolve, older, younger, neither,
    }
}

/// Decodes a tagged tuple as a registry command. Returns `None` for any other term.
pub(crate) fn command(term: Term<'_>) -> NifResult<Option<Command>> {
    let Ok(parts) = get_tuple(term) else {
        return Ok(None);
    };
    let Some((tag, parts)) = parts.split_first() else {
        return Ok(None);
    };
    let tag: Atom = tag.decode()?;
    Ok(Some(match *parts {
        [scope, name, pid, meta, on_conflict, rank] if tag == atoms::register() => {
            let (resolve, replace) = self::rank(rank)?;
            Command::Register {
                scope: atom::text(scope)?,
                name: bytes(name)?,
                pid: bytes(pid)?,
                meta: self::meta(meta)?,
                on_conflict: self::on_conflict(on_conflict.decode()?)?,
                resolve,
                claimed: false,
                replace,
            }
        }
        [scope, name, pid, meta, on_conflict] if tag == atoms::claim() => Command::Register {
            scope: atom::text(scope)?,
            name: bytes(name)?,
            pid: bytes(pid)?,
            meta: self::meta(meta)?,
            on_conflict: self::on_conflict(on_conflict.decode()?)?,
            resolve: false,
            claimed: true,
            replace: Replace::No,
        },
        [scope, name, pid] if tag == atoms::unregister() => Command::Unregister {
            scope: atom::text(scope)?,
            name: bytes(name)?,
            pid: if atoms::nil() == pid {
                None
            } else {
                Some(bytes(pid)?)
            },
        },
        [scope, name, meta] if tag == atoms::update() => Command::Update {
            scope: atom::text(scope)?,
            name: bytes(name)?,
            meta: self::meta(meta)?,
        },
        [scope, group, pid, meta] if tag == atoms::join() => Command::Join {
            scope: atom::text(scope)?,
            group: bytes(group)?,
            pid: bytes(pid)?,
            meta: self::meta(meta)?,
        },
        [scope, group, pid] if tag == atoms::leave() => Command::Leave {
            scope: atom::text(scope)?,
            group: bytes(group)?,
            pid: bytes(pid)?,
        },
        _ => return Ok(None),
    }))
}

pub(crate) fn bytes(term: Term<'_>) -> NifResult<Arc<[u8]>> {
    Ok(term.decode::<Binary<'_>>()?.as_slice().into())
}

/// Reads metadata. The common value `nil` shares one allocation.
fn meta(term: Term<'_>) -> NifResult<Arc<[u8]>> {
    static NONE: LazyLock<Arc<[u8]>> = LazyLock::new(|| NIL.into());
    let bytes = term.decode::<Binary<'_>>()?;
    Ok(if bytes.as_slice() == NIL {
        NONE.clone()
    } else {
        bytes.as_slice().into()
    })
}

/// Reads `resolve? | :replace | {:replace, stamp}`.
fn rank(term: Term<'_>) -> NifResult<(bool, Replace)> {
    if atoms::replace() == term {
        return Ok((false, Replace::Yes));
    }
    match term.decode::<(Atom, u64)>() {
        Ok((tag, stamp)) if tag == atoms::replace() => Ok((false, Replace::Restore { stamp })),
        _ => Ok((term.decode()?, Replace::No)),
    }
}

fn on_conflict(atom: Atom) -> NifResult<OnConflict> {
    if atom == atoms::exit() {
        Ok(OnConflict::Exit)
    } else if atom == atoms::notify() {
        Ok(OnConflict::Notify)
    } else if atom == atoms::standby() {
        Ok(OnConflict::Standby)
    } else {
        Err(Error::BadArg)
    }
}

pub(crate) fn keep(term: Term<'_>) -> NifResult<Keep> {
    let atom: Atom = term.decode()?;
    if atom == atoms::older() {
        Ok(Keep::Older)
    } else if atom == atoms::younger() {
        Ok(Keep::Younger)
    } else if atom == atoms::neither() {
        Ok(Keep::Neither)
    } else {
        Err(Error::BadArg)
    }
}

pub(crate) fn encode_reply<'a>(env: Env<'a>, reply: &Answer) -> NifResult<Term<'a>> {
    Ok(match reply {
        Answer::Done => atoms::done().encode(env),
        Answer::Taken { pid, node } => {
            (atoms::taken(), binary(env, pid), node_atom(env, node)?).encode(env)
        }
        Answer::Unknown => atoms::unknown().encode(env),
        Answer::Exited => atoms::exited().encode(env),
        Answer::Refused(refusal) => {
            let refusal = match refusal {
                Refusal::Length { part, bytes, limit } => {
                    let part = Atom::from_str(env, part)?;
                    (atoms::length(), part, bytes, limit).encode(env)
                }
                Refusal::ScopeFull { limit } => (atoms::scope_full(), limit).encode(env),
                Refusal::ScopesFull { limit } => (atoms::scopes_full(), limit).encode(env),
                Refusal::Full { limit } => (atoms::full(), limit).encode(env),
            };
            (atoms::refused(), refusal).encode(env)
        }
    })
}

/// Encodes a change. Returns `None` for a malformed name from another encoder, which no process
/// could look up. Returns `{:requested, call}` for a row requested by a call in this step, unless
/// it was a claim.
pub(crate) fn change<'a>(
    env: Env<'a>,
    change: &Change,
    requested: &Requested<'_>,
) -> NifResult<Option<Term<'a>>> {
    let encode_row = |entry: &Entry| match decoded_row(env, entry)? {
        None => self::entry(env, entry),
        row => Ok(row),
    };
    let row = |tag: Atom, entry: &Entry| Ok(encode_row(entry)?.map(|row| (tag, row).encode(env)));
    let removal = |tag: Atom, key: &Key, pid: &Arc<[u8]>, removal: &Gone| {
        let reason = match removal {
            Gone::Unregistered => atoms::unregistered(),
            Gone::Exited => atoms::exited(),
            Gone::Lost => atoms::lost(),
            Gone::Missed => atoms::missed(),
        };
        let removal = (tag, self::key(env, key)?, binary(env, pid), reason);
        Ok(is_name(key).then(|| removal.encode(env)))
    };
    match change {
        Change::Registered(entry) => match requested.call(entry) {
            Some(call) => Ok(Some(match requested.claimed(env, call) {
                Some(row) => (atoms::registered(), row).encode(env),
                None => (atoms::requested(), call.0).encode(env),
            })),
            None => row(atoms::registered(), entry),
        },
        Change::Updated(entry) => row(atoms::updated(), entry),
        Change::Replaced { entry, was } => {
            let entry = encode_row(entry)?;
            Ok(entry.map(|entry| (atoms::replaced(), entry, binary(env, was)).encode(env)))
        }
        Change::Unregistered {
            key,
            pid,
            gone: reason,
        } => removal(atoms::unregistered(), key, pid, reason),
        Change::Joined(entry) => row(atoms::joined(), entry),
        Change::Rejoined(entry) => row(atoms::rejoined(), entry),
        Change::Left {
            key,
            pid,
            gone: reason,
        } => removal(atoms::left(), key, pid, reason),
        Change::Purged {
            node,
            creation,
            departure,
            keys,
        } => {
            let reason = match departure {
                Departure::Down => atoms::down(),
                Departure::Left => atoms::left(),
                Departure::Restarted => atoms::restarted(),
            };
            let node = node_atom(env, node)?;
            if keys.is_empty() {
                return Ok(Some((atoms::purge_started(), node, reason).encode(env)));
            }
            let keys = binary(env, &pack(keys));
            let purged = (atoms::purged(), node, creation, reason, keys);
            Ok(Some(purged.encode(env)))
        }
    }
}

/// `{:purge_batch, node, keys, last?}`
pub(crate) fn purge_batch<'a>(env: Env<'a>, batch: &PurgeBatch) -> NifResult<Term<'a>> {
    let node = node_atom(env, &batch.node)?;
    let keys = binary(env, &pack(&batch.keys));
    Ok((atoms::purge_batch(), node, keys, batch.is_last).encode(env))
}

/// Packs keys for `Tiebeam.Registry.Exits.Purge`: the scope, the name and the member's pid, which
/// is empty for a name, each after its size in 32 bits.
fn pack(keys: &[Key]) -> Vec<u8> {
    let mut packed = Vec::new();
    for key in keys {
        let member = key.member().unwrap_or_default();
        for part in [key.scope().as_bytes(), key.name(), member] {
            packed.extend((part.len() as u32).to_be_bytes());
            packed.extend(part);
        }
    }
    packed
}

pub(crate) fn lost<'a>(env: Env<'a>, loss: &Loss) -> NifResult<Term<'a>> {
    let on_conflict = match loss.on_conflict {
        OnConflict::Exit => atoms::exit(),
        OnConflict::Notify => atoms::notify(),
        OnConflict::Standby => atoms::standby(),
    };
    let winner = loss.kept.as_ref().map(|pid| binary(env, pid));
    let (scope, name) = key(env, &loss.key)?;
    Ok((
        atoms::lost(),
        (scope, name),
        binary(env, &loss.pid),
        winner,
        on_conflict,
        loss.is_replaced,
    )
        .encode(env))
}

pub(crate) fn promoted<'a>(env: Env<'a>, key: &Key, pid: &Arc<[u8]>) -> NifResult<Term<'a>> {
    Ok((atoms::promoted(), self::key(env, key)?, binary(env, pid)).encode(env))
}

/// Returns `None` when a name is malformed, as for [`change`]: the core keeps the older
/// registration.
pub(crate) fn resolve<'a>(
    env: Env<'a>,
    id: u64,
    older: &Entry,
    younger: &Entry,
) -> NifResult<Option<Term<'a>>> {
    let (older, younger) = (entry(env, older)?, entry(env, younger)?);
    Ok(older
        .zip(younger)
        .map(|(older, younger)| (atoms::resolve(), id, older, younger).encode(env)))
}

/// Returns `{{scope, name}, pid, meta, node}`, fully decoded, or `None` if that would create an
/// atom. The driver decides whether the atom table has room.
fn decoded_row<'a>(env: Env<'a>, entry: &Entry) -> NifResult<Option<Term<'a>>> {
    let decoded = decode_name(env, entry.key.name())
        .zip(decode(env, &entry.pid).filter(|pid| pid.is_pid()))
        .zip(decode(env, &entry.meta));
    let Some(((name, pid), meta)) = decoded else {
        return Ok(None);
    };
    let scope = atom::from_str(env, entry.key.scope())?;
    let node = node_atom(env, &entry.node)?;
    Ok(Some(((scope, name), pid, meta, node).encode(env)))
}

/// Decodes a valid name. Most names are binaries, which are faster to copy than to decode in the
/// VM.
fn decode_name<'a>(env: Env<'a>, bytes: &[u8]) -> Option<Term<'a>> {
    const BINARY: u8 = 109;
    name::check(bytes).ok()?;
    match bytes {
        [_version, BINARY, _, _, _, _, text @ ..] => Some(binary(env, text).to_term(env)),
        _ => decode(env, bytes),
    }
}

/// Decodes a term that contains only existing atoms. Rejects compressed terms, which can expand a
/// thousandfold.
fn decode<'a>(env: Env<'a>, bytes: &[u8]) -> Option<Term<'a>> {
    const VERSION: u8 = 131;
    const COMPRESSED: u8 = 80;
    if bytes == NIL {
        return Some(atoms::nil().encode(env));
    }
    if bytes.starts_with(&[VERSION, COMPRESSED]) {
        return None;
    }
    env.binary_to_term(bytes).map(|(term, _)| term)
}

/// The metadata `nil`, which most entries have.
const NIL: &[u8] = b"\x83w\x03nil";

/// `{scope, name, pid, meta, node}`
fn entry<'a>(env: Env<'a>, entry: &Entry) -> NifResult<Option<Term<'a>>> {
    if !is_name(&entry.key) {
        return Ok(None);
    }
    let (scope, name) = key(env, &entry.key)?;
    Ok(Some(
        (
            scope,
            name,
            binary(env, &entry.pid),
            binary(env, &entry.meta),
            node_atom(env, &entry.node)?,
        )
            .encode(env),
    ))
}

fn is_name(key: &Key) -> bool {
    name::check(key.name()).is_ok()
}

/// A scope has at most 255 bytes, so it fits an atom.
pub(crate) fn key<'a>(env: Env<'a>, key: &Key) -> NifResult<(Atom, Binary<'a>)> {
    let scope = atom::from_str(env, key.scope())?;
    Ok((scope, binary(env, key.name())))
}
