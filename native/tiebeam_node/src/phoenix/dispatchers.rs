//! Finds out which modules deliver messages on each BEAM node.
//!
//! A broadcast names its dispatcher, and the receiving node does not substitute its own default.

use std::collections::HashMap;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::watch;

use super::message::{CHANNELS, PUBSUB};
use crate::node::Node;
use crate::node::error::RpcError;
use crate::util::log::debug;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The dispatcher that a broadcast asks for.
#[derive(Clone, Debug)]
pub(super) enum Dispatcher {
    /// The pubsub's default: its `:dispatcher` option, since Phoenix.PubSub 2.3.
    Default,
    /// Writes events directly to sockets.
    Channels,
    /// Only sends the message to each subscriber.
    Plain,
    Module(Atom),
}

#[derive(Clone, Debug)]
struct Modules {
    default: Atom,
    channels: Atom,
}

impl Default for Modules {
    fn default() -> Self {
        Self {
            default: Atom::of(PUBSUB),
            channels: Atom::of(CHANNELS),
        }
    }
}

/// The dispatchers of the pubsub's members on other nodes. `None` while a lookup is running.
#[derive(Clone, Debug, Default)]
pub(super) struct Dispatchers(watch::Sender<HashMap<Pid, Option<Modules>>>);

impl Dispatchers {
    /// Returns the module for a broadcast to `member`: Phoenix's standard one until it is known.
    pub(super) fn resolve(&self, dispatcher: &Dispatcher, member: &Pid) -> Atom {
        let modules = || {
            self.0
                .borrow()
                .get(member)
                .cloned()
                .flatten()
                .unwrap_or_default()
        };
        match dispatcher {
            Dispatcher::Default => modules().default,
            Dispatcher::Channels => modules().channels,
            Dispatcher::Plain => Atom::of(PUBSUB),
            Dispatcher::Module(module) => module.clone(),
        }
    }

    /// Starts a lookup for each new member, and forgets the members that left.
    pub(super) fn track(&self, node: &Node, pubsub: &Atom, members: &[Pid]) {
        self.0.send_modify(|known| {
            known.retain(|member, _| members.contains(member));
            for member in members.iter().filter(|member| member.node != *node.name()) {
                if known.contains_key(member) {
                    continue;
                }
                known.insert(member.clone(), None);
                let (this, member) = (self.clone(), member.clone());
                let (caller, pubsub) = (node.clone(), pubsub.clone());
                node.runtime().serve(async move {
                    let modules = lookup(&caller, &member.node, pubsub).await;
                    let modules = modules.unwrap_or_else(|error| {
                        debug!(peer = %member.node, "using Phoenix's standard dispatchers: {error}");
                        Modules::default()
                    });
                    this.0.send_modify(|known| {
                        known.entry(member).and_modify(|entry| *entry = Some(modules));
                    });
                });
            }
        });
    }

    /// Whether the lookup for this member has finished.
    pub(super) fn is_known(&self, member: &Pid) -> bool {
        matches!(self.0.borrow().get(member), Some(Some(_)))
    }

    /// Returns a receiver that is notified whenever a lookup starts or finishes.
    pub(super) fn changes(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.subscribe()
    }
}

async fn lookup(node: &Node, peer: &Atom, pubsub: Atom) -> Result<Modules, RpcError> {
    let call =
        |module, function, args| node.rpc(peer.as_str(), module, function, args, LOOKUP_TIMEOUT);
    let mut modules = Modules::default();
    let meta = call(
        "Elixir.Registry",
        "meta",
        vec![pubsub.into(), Term::atom("pubsub")],
    )
    .await?;
    // {:ok, {adapter, name, dispatcher}}; without the dispatcher before 2.3.
    if let Some([_, Term::Tuple(meta)]) = meta.as_tuple()
        && let [_, _, Term::Atom(dispatcher)] = meta.as_slice()
    {
        modules.default = dispatcher.clone();
    }
    // A node may lack Phoenix, or have a version whose channels need no dispatcher.
    let no_subscribers = vec![Term::list([]), Term::atom("none"), Term::atom("nil")];
    if let Err(RpcError::Error { reason, .. }) = call(CHANNELS, "dispatch", no_subscribers).await
        && reason.is_atom("undef")
    {
        modules.channels = modules.default.clone();
    }
    Ok(modules)
}
