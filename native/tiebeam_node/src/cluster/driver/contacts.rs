//! Reports nodes that may already be in a Raft group, so that the core does not bootstrap another,
//! and what discovery lists, so that it knows who belongs.

use std::collections::BTreeSet;

use tiebeam_core::{Cluster, Contact, Duration, Instant, NodeName};
use tiebeam_wire::Term;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::clock::Clock;
use crate::node::Node;
use crate::transport::{Contacts, Outcome};
use crate::util::time::std_duration;

/// Grace period after cluster startup for the application to start discovery.
const START_DISCOVERY: Duration = Duration::from_millis(50);

/// Delay before a VM is asked for Tiebeam's code, because Mix sets the code path only after the VM
/// has its name. Also the timeout of that call. BEAM nodes use the same value.
const CODE_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Passes the transport's contacts to the core.
pub(in crate::cluster) struct ContactFeed {
    contacts: watch::Receiver<Contacts>,
    /// Deadline of [`START_DISCOVERY`], or `None` once it has passed.
    starting: Option<Instant>,
    /// Whether the core wanted reports about single nodes when it got the last one.
    was_wanted: bool,
    /// Each task returns a node, and whether it lacks Tiebeam's code.
    code_checks: JoinSet<(NodeName, bool)>,
    /// The nodes with an entry in `code_checks`.
    checking: BTreeSet<NodeName>,
    /// A node that lacks the code, and has not been reported yet.
    without_tiebeam: Option<NodeName>,
}

impl ContactFeed {
    /// Sends the initial report. Must be called before the core's first event.
    pub(in crate::cluster) fn start(node: &Node, core: &mut Cluster, now: Instant) -> Self {
        let mut feed = Self {
            contacts: node.transport().contacts(),
            starting: Some(now + START_DISCOVERY),
            was_wanted: true,
            code_checks: JoinSet::new(),
            checking: BTreeSet::new(),
            without_tiebeam: None,
        };
        feed.report(node, core, now);
        feed
    }

    /// Asks a connected node without a cluster server whether it has the code to start one.
    pub(super) fn check_code(&mut self, node: &Node, peer: &NodeName) {
        if !self.was_wanted || !self.checking.insert(peer.clone()) {
            return;
        }
        let (node, peer) = (node.clone(), peer.clone());
        self.code_checks.spawn(async move {
            let delay = std_duration(CODE_CHECK_DELAY);
            tokio::time::sleep(delay).await;
            let module = vec![Term::atom("Elixir.Tiebeam")];
            let path = node.rpc(peer.as_str(), "code", "which", module, delay);
            let lacks_code = path.await.is_ok_and(|path| path.is_atom("non_existing"));
            (peer, lacks_code)
        });
    }

    /// Completes when there is something to report.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn changed(&mut self, clock: Clock, is_wanted: bool) {
        // If the core wants contacts again, it has forgotten the earlier ones.
        if is_wanted != self.was_wanted {
            return;
        }
        tokio::select! {
            Ok(()) = self.contacts.changed() => {}
            Some(Ok((peer, lacks_code))) = self.code_checks.join_next() => {
                self.checking.remove(&peer);
                self.without_tiebeam = lacks_code.then_some(peer);
            }
            () = super::sleep_until(clock, self.starting) => {}
        }
    }

    pub(super) fn report(&mut self, node: &Node, core: &mut Cluster, now: Instant) {
        self.starting.take_if(|until| *until <= now);
        let contacts = self.contacts.borrow_and_update().clone();
        let searching = contacts.is_searching() || self.starting.is_some();
        core.contact(now, Contact::Searching(searching));
        let fixed = (contacts.static_nodes()).filter_map(|name| NodeName::parse(name).ok());
        core.contact(now, Contact::Static(fixed.collect()));
        let listed = contacts.listed().map(|names| {
            let nodes = names
                .into_iter()
                .filter_map(|name| NodeName::parse(name).ok());
            Contact::Listed(nodes.collect())
        });
        core.contact(now, listed.unwrap_or(Contact::Unlisted));
        if let Some(peer) = self.without_tiebeam.take() {
            core.contact(now, Contact::WithoutTiebeam(peer));
        }
        self.was_wanted = core.wants_contacts();
        if !self.was_wanted && core.view().accepts_traffic() {
            return;
        }
        let connected = node.nodes();
        for (name, outcome) in contacts.peers() {
            let Ok(peer) = NodeName::parse(name) else {
                continue;
            };
            match outcome {
                // The connection may have closed long before this cluster started.
                Outcome::Connected if !connected.iter().any(|node| node == name) => continue,
                Outcome::NotRunning => core.contact(now, Contact::NotRunning(peer.clone())),
                Outcome::Unreachable(at) => {
                    let at = now
                        .as_micros()
                        .saturating_sub(at.elapsed().as_micros() as u64);
                    core.contact(Instant::from_micros(at), Contact::Unreachable(peer.clone()));
                }
                Outcome::Connected | Outcome::Dialling => {}
            }
            core.contact(now, Contact::Found(peer));
        }
    }
}
