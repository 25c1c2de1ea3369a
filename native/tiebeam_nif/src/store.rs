//! Durable Raft storage. All functions block, so they run on dirty schedulers.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use rustler::{Atom, Encoder, Env, ResourceArc, Term};
use tiebeam_core::NodeName;
use tiebeam_core::raft::MemberId;
use tiebeam_store::{Opened, Store, StoreError};

use crate::raft::{Loaded, Pending};

mod atoms {
    rustler::atoms! { ok, retry, error, in_use, foreign, failed }
}

/// An open store, or `None` once closed.
pub(crate) struct Disk(Mutex<Option<Store>>);

impl rustler::Resource for Disk {}

/// `store_open(directory, node, cluster, fresh) :: {:ok, {store, loaded}} | {:error, {:in_use |
/// :foreign | :failed, why}}`
#[rustler::nif(schedule = "DirtyIo")]
fn store_open(
    directory: &str,
    node: &str,
    cluster: &str,
    fresh: u64,
) -> Result<(ResourceArc<Disk>, ResourceArc<Loaded>), (Atom, String)> {
    let node = NodeName::parse(node).map_err(|error| (atoms::failed(), error.to_string()))?;
    let opened = Store::open(Path::new(directory), &node, cluster, || MemberId(fresh));
    let Opened {
        store,
        member,
        stored,
    } = opened.map_err(|error| {
        let kind = match error {
            StoreError::InUse { .. } => atoms::in_use(),
            StoreError::Foreign { .. } => atoms::foreign(),
            _ => atoms::failed(),
        };
        (kind, error.to_string())
    })?;
    Ok((
        ResourceArc::new(Disk(Mutex::new(Some(store)))),
        ResourceArc::new(Loaded(Mutex::new(Some((member, stored))))),
    ))
}

/// `store_is_empty(loaded) :: boolean`
#[rustler::nif]
fn store_is_empty(loaded: ResourceArc<Loaded>) -> bool {
    let loaded = loaded.0.lock().unwrap_or_else(PoisonError::into_inner);
    loaded.as_ref().is_some_and(|(_, stored)| stored.is_empty())
}

/// `store_warnings(store) :: [String.t()]`
#[rustler::nif(schedule = "DirtyIo")]
fn store_warnings(store: ResourceArc<Disk>) -> Vec<String> {
    let mut store = store.0.lock().unwrap_or_else(PoisonError::into_inner);
    store.iter_mut().flat_map(Store::take_warnings).collect()
}

/// `store_write(store, pending) :: {:ok | :retry, warnings} | {:error, why}`
///
/// The write is atomic.
#[rustler::nif(schedule = "DirtyIo")]
fn store_write(
    env: Env<'_>,
    store: ResourceArc<Disk>,
    pending: Vec<ResourceArc<Pending>>,
) -> Term<'_> {
    let mut store = store.0.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(store) = store.as_mut() else {
        return (atoms::error(), "the store is closed").encode(env);
    };
    match store.write_all(pending.iter().map(|pending| &pending.0)) {
        Ok(()) => (atoms::ok(), store.take_warnings()).encode(env),
        Err(StoreError::Shortage) => (atoms::retry(), store.take_warnings()).encode(env),
        Err(error) => (atoms::error(), error.to_string()).encode(env),
    }
}

/// `store_close(store) :: :ok`
#[rustler::nif(schedule = "DirtyIo")]
fn store_close(store: ResourceArc<Disk>) -> Atom {
    let mut store = store.0.lock().unwrap_or_else(PoisonError::into_inner);
    *store = None;
    atoms::ok()
}
