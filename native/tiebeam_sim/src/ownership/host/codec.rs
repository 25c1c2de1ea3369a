//! The host's encoding of pids, keys, specifications and states.

use std::fmt;
use std::sync::Arc;

use tiebeam_core::NodeName;
use tiebeam_core::dynamic_supervisor::partition::{Batch, ChildId, Spec, State};

use crate::node;
use crate::ownership::World;
use crate::ownership::plan::{Id, NODES, Plan};

/// A process. A later one has a greater `id`, on any node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pid {
    pub(crate) id: u64,
    pub(crate) node: usize,
}

impl Pid {
    /// The registry hashes these bytes, so pinned seeds depend on them. Only the further nodes of a
    /// platform use the first byte.
    pub(crate) fn encode(self) -> Arc<[u8]> {
        let (high, low) = ((self.node / NODES) as u64, (self.node % NODES) as u64);
        encode_number(high << 56 | (self.id * NODES as u64 + low))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let (high, number) = (usize::from(bytes[0]), decode_number(bytes) << 8 >> 8);
        let id = number / NODES as u64;
        let node = high * NODES + number as usize % NODES;
        Self { id, node }
    }
}

impl fmt::Debug for Pid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}.{}", self.node, self.id)
    }
}

/// The first byte of a key in the Raft store.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Key {
    Child,
    Handoff,
    Imported,
    Application,
}

impl Key {
    pub(crate) fn with(self, suffix: &[u8]) -> Vec<u8> {
        [&[self as u8], suffix].concat()
    }
}

pub(super) fn encode_number(number: u64) -> Arc<[u8]> {
    number.to_be_bytes().into()
}

pub(crate) fn decode_number(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*bytes.first_chunk().expect("it starts with a number"))
}

/// Encodes a claim's value as `{Pid, Binary}` in the external term format, because the core reads
/// the holder's node from it.
pub(super) fn encode_claim(world: &World, holder: Pid, metadata: &[u8]) -> Arc<[u8]> {
    let creation = world
        .cluster
        .core(holder.node)
        .map_or(0, |core| core.me().creation);
    let name = node(holder.node);
    let parts: [&[u8]; 6] = [
        &[131, 104, 2, 88, 119, name.as_str().len() as u8],
        name.as_str().as_bytes(),
        &holder.encode(),
        &creation.to_be_bytes(),
        &[109, 0, 0, 0, metadata.len() as u8],
        metadata,
    ];
    parts.concat().into()
}

/// Returns a claim's holder and metadata.
pub(super) fn decode_claim(value: &[u8]) -> (Pid, &[u8]) {
    let after_name = &value[6 + usize::from(value[5])..];
    (Pid::decode(after_name), &after_name[8 + 4 + 5..])
}

/// The inverse of [`node`].
pub(super) fn node_index(name: &NodeName) -> usize {
    usize::from(name.as_str().as_bytes()[1] - b'0')
}

pub(super) fn child_id(id: Id) -> ChildId {
    [id].into()
}

/// Creates a specification. Its bytes are a number that identifies the request to start the child.
pub(crate) fn new_spec(plan: &Plan, id: Id, start: u64) -> Spec {
    Spec::new(encode_number(start), plan.role(id).restart())
}

pub(super) fn encode_spec(spec: &Spec) -> Arc<[u8]> {
    let failed_on = spec.failed_on.iter().map(|name| node_index(name) as u8);
    spec.bytes.iter().copied().chain(failed_on).collect()
}

pub(super) fn decode_spec(plan: &Plan, id: Id, bytes: &[u8]) -> Spec {
    let mut spec = new_spec(plan, id, decode_number(bytes));
    let failed_on = bytes[spec.bytes.len()..].iter();
    spec.failed_on = failed_on.map(|index| node(usize::from(*index))).collect();
    spec
}

/// A state is the pid of the process that handed it off, with padding.
pub(super) fn encode_state(plan: &Plan, id: Id, pid: Pid) -> Arc<[u8]> {
    let mut bytes = pid.encode().to_vec();
    bytes.resize(plan.state_size(id), 0);
    bytes.into()
}

/// The states in a batch, without any part of a large one.
pub(crate) fn whole_states(batch: &Batch) -> impl Iterator<Item = Pid> {
    let states = batch.states.iter().filter(|(id, _)| id.len() == 1);
    states.map(|(_, state)| Pid::decode(&state.bytes))
}

/// Each id and each state follows its length.
pub(super) fn encode_batch(batch: &Batch) -> Arc<[u8]> {
    let mut bytes = Vec::new();
    for field in batch
        .states
        .iter()
        .flat_map(|(id, state)| [id, &state.bytes])
    {
        bytes.extend((field.len() as u32).to_be_bytes());
        bytes.extend_from_slice(field);
    }
    bytes.into()
}

pub(super) fn decode_batch(key: &[u8], mut bytes: &[u8]) -> Batch {
    let mut next = || {
        let (length, rest) = bytes.split_first_chunk()?;
        let field;
        (field, bytes) = rest.split_at(u32::from_be_bytes(*length) as usize);
        Some(Arc::from(field))
    };
    let states = std::iter::from_fn(|| Some((next()?, State::new(next()?, None))));
    Batch::new(key.to_vec(), states.collect())
}
