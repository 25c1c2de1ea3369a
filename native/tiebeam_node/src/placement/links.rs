//! Link warnings: before Tiebeam stops a process, it tells the children that the exit can reach,
//! so that theirs counts as an interruption. BEAM nodes export the same function.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Term};
use tokio::time::Instant;

use crate::node::Node;
use crate::node::function::{Args, Running};
use crate::node::process::Process;
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;

/// `warn(Pids, Milliseconds)` warns the children that local pids lead to, and returns the pids of
/// other nodes that it has met.
const MODULE: &str = "Elixir.Tiebeam.Placement.Links";
const FUNCTION: &str = "warn";

/// How long a warning outlasts the stop, which a suspension can hold up for this long.
const GRACE: Duration = Duration::from_secs(60);

/// How long a stop waits for another node, which may be frozen.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The local children, and when their warnings expire.
#[derive(Default)]
struct Children(Mutex<HashMap<Pid, Option<Instant>>>);

/// Receives the warnings for a child until it is dropped.
pub(crate) struct LinkWatch {
    children: Arc<Children>,
    pid: Pid,
}

impl LinkWatch {
    pub(crate) fn new(node: &Node, pid: Pid) -> Self {
        let children = node.extension::<Children>();
        children.0.lock().insert(pid.clone(), None);
        Self { children, pid }
    }

    pub(crate) fn is_warned(&self) -> bool {
        let expiry = self.children.0.lock().get(&self.pid).copied().flatten();
        expiry.is_some_and(|expiry| Instant::now() < expiry)
    }
}

impl Drop for LinkWatch {
    fn drop(&mut self) {
        self.children.0.lock().remove(&self.pid);
    }
}

/// Lets other nodes warn the children of this one.
pub(crate) fn export(node: &Node) {
    let warn = |process: Process, args: Vec<Term>| -> Running {
        Box::pin(async move {
            let (pids, millis): (Vec<Pid>, u32) = Args(args).decode()?;
            let duration = Duration::from_millis(millis.into());
            Ok(pid_list(warn_local(process.node(), pids, duration)))
        })
    };
    // Unlike an application's function, a built-in one is served while the node drains.
    let key = (Atom::of(MODULE), Atom::of(FUNCTION), 2);
    node.router().export(key, Arc::new(warn), true);
}

/// Warns the children on all nodes that the exit of a local process can reach, if its stop may
/// take `shutdown`.
pub(crate) async fn warn(node: &Node, stopping: &Pid, shutdown: Duration) {
    let Some(entry) = node.router().process(stopping) else {
        return;
    };
    let duration = shutdown.saturating_add(GRACE);
    let millis = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
    let mut pending: Vec<Pid> = entry.state().links.active().cloned().collect();
    let (mut visited, mut unreachable) = (HashSet::new(), HashSet::new());
    while let Some(peer) = pending.first().map(|pid| pid.node.clone()) {
        let mut pids: Vec<Pid> = pending.extract_if(.., |pid| pid.node == peer).collect();
        pids.retain(|pid| visited.insert(pid.clone()));
        if peer == *node.name() {
            pending.extend(warn_local(node, pids, duration));
        } else if !pids.is_empty() && !unreachable.contains(&peer) {
            let args = vec![pid_list(pids), millis.into()];
            match node
                .rpc(peer.as_str(), MODULE, FUNCTION, args, TIMEOUT)
                .await
            {
                Ok(Term::List(met)) => pending.extend(met.iter().filter_map(Term::as_pid).cloned()),
                // The node is unreachable, or has no children and lacks the function.
                _ => drop(unreachable.insert(peer)),
            }
        }
    }
}

/// Whether the exit of a local child would reach another one, or leave this node.
pub(crate) fn may_reach_child(node: &Node, child: &Pid) -> bool {
    let mut reaches_child = false;
    let remote = spread(node, vec![child.clone()], |pid, _| {
        reaches_child |= pid != child
    });
    reaches_child || !remote.is_empty()
}

fn warn_local(node: &Node, pids: Vec<Pid>, duration: Duration) -> Vec<Pid> {
    let expiry = Some(deadline_in(duration));
    spread(node, pids, |_, until| *until = (*until).max(expiry))
}

/// Visits the local children that the exits of these processes can reach, each with the expiry of
/// its warning. Returns the remote processes that they reach.
///
/// An exit spreads through a process that does not trap exits. A child may pass it on even if it
/// does.
fn spread(
    node: &Node,
    mut pending: Vec<Pid>,
    mut visit: impl FnMut(&Pid, &mut Option<Instant>),
) -> Vec<Pid> {
    let children = node.extension::<Children>();
    let (mut visited, mut remote) = (HashSet::new(), Vec::new());
    while let Some(pid) = pending.pop() {
        if !visited.insert(pid.clone()) {
            continue;
        }
        if pid.node != *node.name() {
            remote.push(pid);
        } else if let Some(entry) = node.router().process(&pid) {
            let visit = |until: &mut Option<Instant>| visit(&pid, until);
            let is_child = children.0.lock().get_mut(&pid).map(visit).is_some();
            let state = entry.state();
            if is_child || !state.trap_exit {
                pending.extend(state.links.active().cloned());
            }
        }
    }
    remote
}

fn pid_list(pids: Vec<Pid>) -> Term {
    Term::List(pids.into_iter().map(Term::from).collect())
}
