//! A set of local pids outside any process heap, for `Tiebeam.Registry.Exits.Watcher`. An ETS
//! table would be slower, because it allocates each row.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustler::sys::ErlNifTerm;
use rustler::{Atom, LocalPid, Resource, ResourceArc, Term};

/// Ordered by the term first, which is the same word in each copy of a local pid. That saves calls
/// into the VM, and keeps new processes together. Unlike a hash table, a tree never pauses the
/// scheduler to resize.
type Pids = BTreeSet<(ErlNifTerm, LocalPid)>;

pub(crate) struct PidSet(Mutex<Pids>);

impl Resource for PidSet {}

impl PidSet {
    fn lock(&self) -> MutexGuard<'_, Pids> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `None` for a pid from an earlier run of this node.
fn element(pid: Term<'_>) -> Option<(ErlNifTerm, LocalPid)> {
    Some((pid.as_c_arg(), pid.decode().ok()?))
}

/// `pid_set_new() :: set`
#[rustler::nif]
fn pid_set_new() -> ResourceArc<PidSet> {
    ResourceArc::new(PidSet(Mutex::default()))
}

/// `pid_set_insert(set, pids) :: new_pids`
#[rustler::nif]
fn pid_set_insert(set: ResourceArc<PidSet>, pids: Vec<Term<'_>>) -> Vec<Term<'_>> {
    let mut set = set.lock();
    let is_new = |&pid: &Term<'_>| element(pid).is_none_or(|element| set.insert(element));
    pids.into_iter().filter(is_new).collect()
}

/// `pid_set_delete(set, pids) :: :ok`
#[rustler::nif]
fn pid_set_delete(set: ResourceArc<PidSet>, pids: Vec<Term<'_>>) -> Atom {
    let mut set = set.lock();
    for element in pids.into_iter().filter_map(element) {
        set.remove(&element);
    }
    rustler::types::atom::ok()
}

/// `pid_set_list(set) :: pids`
#[rustler::nif(schedule = "DirtyIo")]
fn pid_set_list(set: ResourceArc<PidSet>) -> Vec<LocalPid> {
    set.lock().iter().map(|&(_, pid)| pid).collect()
}
