//! The handed-off states in the Raft group, whose keys are `tiebeam/handoff/NAME/PARTITION/...`.

use std::collections::BTreeSet;

use tiebeam_node::wire::decode::{Decoder, Limits};
use tiebeam_node::{Node, Term};

use super::{call_each, resolve};
use crate::arguments::{MemberArguments, seconds};
use crate::commands::kv::refused;
use crate::failure::Failure;
use crate::{member, registry};

pub(super) const STATES: &[u8] = b"tiebeam/handoff/";

/// A ring's partition count, and the marks of its partitions that have had a state.
const RINGS: &[u8] = b"tiebeam/ring/";

/// The keys of a supervisor's children continue with its name.
const CHILDREN: &[u8] = b"tiebeam/child/";

/// One key of a ring or a supervisor.
pub(super) struct Part {
    /// The name of its ring or supervisor.
    pub(super) work: Term,
    /// That name, as the key has it.
    encoded: Vec<u8>,
    /// `None` unless the key is part of a state.
    pub(super) partition: Option<i64>,
    /// `{Key, Revision}`.
    version: Term,
}

impl Part {
    /// Parses `{Key, Value, Revision}`.
    fn parse(row: &Term, prefix: &[u8]) -> Option<Self> {
        let [key, _, revision] = row.as_tuple()? else {
            return None;
        };
        let path = key.as_binary()?.as_slice().strip_prefix(prefix)?;
        let limits = Limits::default();
        let mut decoder = Decoder::from_slice(path, &limits);
        decoder.version().ok()?;
        let work = decoder.term().ok()?;
        let (encoded, rest) = path.split_at_checked(decoder.position())?;
        let partition = str::from_utf8(rest.split(|byte| *byte == b'/').nth(1)?).ok()?;
        Some(Self {
            work,
            encoded: encoded.to_vec(),
            partition: partition.parse().ok().filter(|_| prefix == STATES),
            version: Term::tuple([key.clone(), revision.clone()]),
        })
    }
}

pub(super) async fn parts(member: &MemberArguments, prefix: &[u8]) -> Result<Vec<Part>, Failure> {
    let rows = list(member, prefix).await?;
    let parse = |row: &Term| Part::parse(row, prefix);
    Ok(rows.iter().filter_map(parse).collect())
}

/// Deletes the keys of a ring without participants, and returns the number of its states. A state
/// that is stored meanwhile has other revisions, and stays.
///
/// A ring that is only restarting has no participants either, so the operator must say that it
/// `is_removed`. The status never prints that flag.
pub(super) async fn free(
    member: &MemberArguments,
    name: &str,
    is_removed: bool,
) -> Result<usize, Failure> {
    let others = parts(member, RINGS).await?;
    let mut parts = parts(member, STATES).await?;
    parts.extend(others);
    let mut works = Vec::from_iter(parts.iter().map(|part| part.work.clone()));
    works.dedup();
    let Some(work) = resolve(member, name, works).await? else {
        return Err(Failure::new(format!(
            "{name} runs on no node, and has no stored states"
        )));
    };
    parts.retain(|part| part.work == work);
    let children = [CHILDREN, &parts[0].encoded].concat();
    if !list(member, &children).await?.is_empty() {
        return Err(Failure::new(format!(
            "{name} is a supervisor with stored children, and runs on no node; start it first"
        )));
    }
    if has_owner(member, &work).await? {
        return Err(Failure::new(format!(
            "a node that {} does not reach still owns partitions of {name}; try again later",
            member.node
        )));
    }
    let count = BTreeSet::from_iter(parts.iter().filter_map(|part| part.partition)).len();
    if !is_removed {
        let (node, quoted) = (&member.node, name.replace('\'', r"'\''"));
        return Err(Failure::new(format!(
            "{name} runs on no node, so nothing was discarded. Only if it is gone for good, delete \
             its {count} stored states, including readable ones: tiebeam discard {node} '{quoted}' \
             --all --removed"
        )));
    }
    let delete = |node: Node, version: Term| {
        let (to, timeout) = (member.node.clone(), seconds(member.timeout));
        let verb = [Term::atom("kv"), Term::atom("delete")];
        let request = Term::tuple([&verb, version.as_tuple().unwrap_or_default()].concat());
        async move { (node.call_term((member::PROCESS, to.as_str()), request, timeout)).await }
    };
    let versions = parts.into_iter().map(|part| part.version).collect();
    for reply in call_each(member, versions, delete).await? {
        let reply = reply.map_err(|error| member::failure(&member.node, error))?;
        if let Some([tag, reason]) = reply.as_tuple()
            && tag.is_atom("error")
        {
            return Err(match reason.as_tuple() {
                Some([tag, _]) if tag.is_atom("differs") => Failure::new(format!(
                    "the states of {name} have changed meanwhile; check whether it runs again"
                )),
                _ => refused(&member.node, reason),
            });
        }
    }
    Ok(count)
}

/// Whether a claim `{ring, Name, Partition}` is held. The member may lack its holder's groups.
async fn has_owner(member: &MemberArguments, work: &Term) -> Result<bool, Failure> {
    let reply = member::call(member, Term::atom("singletons")).await?;
    let claims = (reply.as_list()).ok_or_else(|| registry::unexpected(&member.node, &reply))?;
    let mut names = (claims.iter()).filter_map(|claim| claim.as_tuple()?.first()?.as_tuple());
    Ok(names.any(|claim| matches!(claim, [kind, name, _] if kind.is_atom("ring") && name == work)))
}

async fn list(member: &MemberArguments, prefix: &[u8]) -> Result<Vec<Term>, Failure> {
    let request = Term::tuple([Term::atom("kv"), Term::atom("list"), Term::binary(prefix)]);
    let reply = member::call(member, request).await?;
    match reply.as_tuple() {
        Some([tag, Term::List(rows)]) if tag.is_atom("ok") => Ok(rows.clone()),
        Some([tag, reason]) if tag.is_atom("error") => Err(refused(&member.node, reason)),
        _ => Err(registry::unexpected(&member.node, &reply)),
    }
}
