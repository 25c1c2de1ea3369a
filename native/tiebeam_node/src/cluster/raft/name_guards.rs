//! The holders of strong names with [`OnConflict::Exit`](crate::OnConflict::Exit). They run only
//! while the session lease covers all of those names, and exit when they lose one.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;

use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;

use crate::cluster::codec::pid_bytes;
use crate::cluster::raft::{Cover, LeaseReader, Shared, Token};
use crate::node::Node;
use crate::node::process::ProcessLease;
use crate::node::process::entry::Entry;
use crate::term::name::term_of;
use crate::util::deferred_log;
use crate::util::log::warn;
use crate::util::sync::Mutex;

/// The first and the latest token of each name, or `None` until it is granted.
type Tokens = BTreeMap<Vec<u8>, Option<RangeInclusive<u64>>>;

/// The lease of one holder.
#[derive(Debug)]
struct NameLease {
    pid: Pid,
    session: Mutex<LeaseReader>,
    names: watch::Sender<Tokens>,
}

impl NameLease {
    /// Returns a process's lease on this cluster's session. A process gets a lease only once, so
    /// one from before a restart of the cluster server is reused.
    fn attach(shared: &Shared, entry: &Entry) -> Arc<Self> {
        let earlier = entry.leases.names.get().cloned();
        let earlier = earlier.map(|lease| lease as Arc<dyn Any + Send + Sync>);
        if let Some(Ok(lease)) = earlier.map(Arc::downcast::<Self>) {
            *lease.session.lock() = LeaseReader::new(shared);
            return lease;
        }
        let lease = Arc::new(Self {
            pid: entry.pid.clone(),
            session: Mutex::new(LeaseReader::new(shared)),
            names: watch::Sender::default(),
        });
        entry.leases.names.get_or_init(|| lease.clone());
        lease
    }

    /// A lease that covers this token covers those of all names.
    fn lowest_token(&self) -> Option<Token> {
        let names = self.names.borrow();
        let latest = names.values().flatten().map(|tokens| Token(*tokens.end()));
        latest.min()
    }

    /// Removes a name, and returns whether its tokens matched.
    fn remove_if(
        &self,
        name: &[u8],
        matches: impl Fn(Option<&RangeInclusive<u64>>) -> bool,
    ) -> bool {
        self.names.send_if_modified(|names| {
            let found = names
                .get(name)
                .is_some_and(|tokens| matches(tokens.as_ref()));
            found && names.remove(name).is_some()
        })
    }

    fn stop(&self, node: &Node, name: &[u8]) {
        if let Some(entry) = node.router().process(&self.pid) {
            let name = term_of(name);
            let pid = &self.pid;
            deferred_log::sync_scope(|| {
                warn!(process = ?pid, %name, "process lost its strong name, and is being stopped");
            });
            // Supervisors do not count this exit reason toward their restart intensity.
            let reason = Term::tuple([Term::atom("name_conflict"), name, Term::atom("nil")]);
            let reason = Term::tuple([Term::atom("shutdown"), reason]);
            node.router().exit(&entry, reason);
        }
        self.names.send_replace(Tokens::new());
    }
}

impl ProcessLease for NameLease {
    fn token(&self) -> Option<u64> {
        None
    }

    fn has_claim(&self) -> bool {
        self.lowest_token().is_some()
    }

    fn is_valid(&self) -> bool {
        self.lowest_token()
            .is_none_or(|token| self.session.lock().covers(token))
    }

    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(async {
            let mut changes = self.names.subscribe();
            while let Some(token) = self.lowest_token() {
                let session = self.session.lock().clone();
                tokio::select! {
                    true = session.covered(token, Cover::Session) => break,
                    _ = changes.changed() => {}
                }
            }
            true
        })
    }
}

/// The guarded processes by encoded pid, each until it exits.
#[derive(Debug, Default)]
pub(in crate::cluster) struct NameGuards(Mutex<HashMap<Arc<[u8]>, Arc<NameLease>>>);

impl NameGuards {
    fn get(&self, pid: &[u8]) -> Option<Arc<NameLease>> {
        self.0.lock().get(pid).cloned()
    }

    /// Guards a name that a process is about to request.
    pub(super) fn add(&self, shared: &Shared, pid: &Pid, name: &[u8]) {
        let mut guards = self.0.lock();
        let Some(entry) = shared.node.router().process(pid) else {
            return;
        };
        let lease = guards
            .entry(pid_bytes(pid))
            .or_insert_with(|| NameLease::attach(shared, &entry));
        lease.names.send_modify(|names| {
            names.entry(name.to_vec()).or_default();
        });
    }

    /// Records the token of a name that was granted or resumed. Returns whether it is guarded.
    pub(in crate::cluster) fn granted(&self, pid: &[u8], name: &[u8], token: u64) -> bool {
        let record = |names: &mut Tokens| {
            let tokens = names.get_mut(name).map(|tokens| {
                let (first, latest) = tokens.take().unwrap_or(token..=token).into_inner();
                *tokens = Some(first.min(token)..=latest.max(token));
            });
            tokens.is_some()
        };
        self.get(pid)
            .is_some_and(|lease| lease.names.send_if_modified(record))
    }

    /// Stops guarding a name: any, or only one that was never granted.
    pub(super) fn remove(&self, pid: &Pid, name: &[u8], even_if_granted: bool) {
        if let Some(lease) = self.get(&pid_bytes(pid)) {
            lease.remove_if(name, |tokens| even_if_granted || tokens.is_none());
        }
    }

    /// Stops guarding a name that is being unregistered. Its holder is unknown while the name is
    /// being reacquired.
    pub(super) fn released(&self, holder: Option<&Pid>, name: &[u8], token: u64) {
        let leases: Vec<_> = match holder {
            Some(pid) => self.get(&pid_bytes(pid)).into_iter().collect(),
            None => self.0.lock().values().cloned().collect(),
        };
        for lease in leases {
            lease.remove_if(name, |tokens| {
                tokens.is_some_and(|all| all.contains(&token))
            });
        }
    }

    /// Stops a process that lost a name. Returns false if the name is not guarded.
    pub(in crate::cluster) fn lost(&self, node: &Node, pid: &[u8], name: &[u8]) -> bool {
        let guarded = |lease: &Arc<NameLease>| lease.names.borrow().contains_key(name);
        let lease = self.get(pid).filter(guarded);
        lease.inspect(|lease| lease.stop(node, name)).is_some()
    }

    pub(in crate::cluster) fn exited(&self, pid: &[u8]) {
        let lease = self.0.lock().remove(pid);
        // This wakes a task that waits for the process's next signal.
        if let Some(lease) = lease {
            lease.names.send_replace(Tokens::new());
        }
    }

    /// Stops all holders, because the cluster server has exited.
    pub(in crate::cluster) fn stop_all(&self, node: &Node) {
        let leases = std::mem::take(&mut *self.0.lock());
        for lease in leases.into_values() {
            let is_granted =
                |(name, tokens): (&Vec<u8>, &Option<_>)| tokens.as_ref().map(|_| name.clone());
            let name = lease.names.borrow().iter().find_map(is_granted);
            if let Some(name) = name {
                lease.stop(node, &name);
            }
        }
    }
}
