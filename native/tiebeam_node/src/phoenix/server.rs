//! The local pubsub process, equivalent to the adapter's processes on a BEAM node.

use std::collections::HashMap;
use std::sync::Arc;

use tiebeam_wire::{Atom, Term};

use super::dispatchers::Dispatchers;
use super::groups::{Groups, SCOPE};
use super::message::forwarded;
use super::topics::Topics;
use crate::node::Node;
use crate::node::error::SpawnError;
use crate::node::process::entry::Entry;
use crate::node::process::{Process, Signal};
use crate::otp::notsup;
use crate::otp::pg::{Pg, PgEvent, PgEvents};
use crate::util::log::{debug, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// The pubsubs that run on a node, by the name of their first group.
#[derive(Debug, Default)]
pub(super) struct PubSubs(Mutex<HashMap<Atom, Arc<Server>>>);

/// A pubsub that runs on this node.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) groups: Groups,
    pub(super) topics: Arc<Topics>,
    pub(super) dispatchers: Dispatchers,
    pub(super) warnings: Mutex<LogThrottle>,
    /// The pubsub process, used as the sender of all messages.
    pub(super) process: Arc<Entry>,
}

impl PubSubs {
    /// Returns the pubsub of this name. The first call starts it.
    pub(super) fn get(&self, node: &Node, pubsub: &str) -> Result<Arc<Server>, SpawnError> {
        let groups = Groups::new(pubsub)?;
        let mut pubsubs = self.0.lock();
        if let Some(server) = pubsubs.get(groups.first())
            && server.process.is_alive()
        {
            return Ok(Arc::clone(server));
        }
        let server = Server::start(node, groups)?;
        pubsubs.insert(server.groups.first().clone(), Arc::clone(&server));
        Ok(server)
    }
}

impl Server {
    fn start(node: &Node, groups: Groups) -> Result<Arc<Self>, SpawnError> {
        let pg = node.pg_scope(SCOPE)?;
        let process = node.spawn_anonymous()?;
        process.register(groups.first().as_str())?;
        let server = Arc::new(Self {
            groups,
            topics: Topics::new(node.router().limits().clone()),
            dispatchers: Dispatchers::default(),
            warnings: Mutex::default(),
            process: Arc::clone(process.entry()),
        });
        let (existing, events) = pg.monitor_scope();
        server.join(&pg, &process, &Term::from(server.groups.first().clone()));
        for group in existing.keys() {
            server.join(&pg, &process, group);
        }
        let guard = CloseGuard(Arc::clone(&server));
        node.serve(process, |process| serve(guard, pg, process, events));
        Ok(server)
    }

    /// Looks up the dispatchers of the nodes that have joined.
    fn track_members(&self, pg: &Pg, node: &Node) {
        let members = pg.members(self.groups.first().clone());
        self.dispatchers.track(node, self.groups.pubsub(), &members);
    }

    /// Whether this node has joined all of the pubsub's groups. Other nodes may send through any of
    /// them.
    pub(super) fn has_joined_all(&self, pg: &Pg) -> bool {
        let groups = pg.settled_groups().into_iter();
        let mut groups = groups.filter(|group| self.groups.group_name(group).is_some());
        groups.all(|group| !pg.local_members(group).is_empty())
    }

    /// Joins a group if it belongs to the pubsub. A node with a larger pool introduces groups that
    /// no other node has joined yet.
    fn join(&self, pg: &Pg, process: &Process, group: &Term) {
        let Some(name) = self.groups.group_name(group) else {
            return;
        };
        if !pg.local_members(group.clone()).is_empty() {
            return;
        }
        let registered = process.register(name.as_str());
        let joined = pg.join(group.clone(), process.pid());
        if let Err(error) = &registered {
            warn!(%name, "failed to register for Phoenix.PubSub.direct_broadcast: {error}");
        }
        if let Err(error) = &joined {
            warn!(%name, "failed to join a Phoenix.PubSub group, missing broadcasts: {error}");
        }
    }
}

/// Drop guard that closes the subscriptions when the process exits for any reason.
struct CloseGuard(Arc<Server>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.topics.close();
    }
}

async fn serve(
    guard: CloseGuard,
    pg: Pg,
    mut process: Process,
    mut events: PgEvents,
) -> Result<(), Term> {
    let server = &guard.0;
    server.track_members(&pg, process.node());
    loop {
        tokio::select! {
            signal = process.recv() => match signal {
                Some(Signal::Message(message)) => match forwarded(message) {
                    Some((topic, message)) => {
                        server.topics.dispatch(&topic, &message, process.last_bytes());
                    }
                    None => debug!(name = %server.groups.first(), "ignored an unexpected message"),
                },
                Some(Signal::Call(call)) => {
                    // An error means that the caller is gone.
                    let _ = call.reply_term(notsup());
                }
                Some(_) => {}
                None => return Ok(()),
            },
            event = events.recv() => {
                match event {
                    Some(PgEvent::Join { group, .. }) => server.join(&pg, &process, &group),
                    Some(PgEvent::Missed(_)) => {
                        for group in pg.groups() {
                            server.join(&pg, &process, &group);
                        }
                    }
                    Some(PgEvent::Leave { .. }) => {}
                    None => return Ok(()),
                }
                server.track_members(&pg, process.node());
            }
        }
    }
}
