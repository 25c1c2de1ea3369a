//! Names, groups and services that all nodes know.

mod actors;
mod error;
pub(super) mod event;
mod groups;
mod registration;
pub(super) mod resolvers;
mod services;
pub(super) mod table;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::registry::{Command, What};
use tiebeam_core::{Member, Status};
use tiebeam_wire::Pid;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::cluster::codec::pid_bytes;
use crate::cluster::leadership;
use crate::cluster::leadership::strong::StrongNames;
use crate::cluster::membership::handle::{DriverRequest, Requester};
use crate::cluster::registry::event::KeyedEvent;
use crate::cluster::registry::resolvers::Resolvers;
use crate::cluster::registry::table::Table;
use crate::node::Node;
use crate::resilience::Backoff;
use crate::util::publisher::Subscriptions;
use crate::util::time::deadline_in;

pub use crate::term::name::Name;
pub use error::RegistryError;
pub(super) use error::done;
pub use event::{RegistryEvent, RegistryEvents};
pub use groups::Groups;
pub use registration::{RegisterOptions, Registration};
pub(super) use registration::{meta_bytes, no_meta, tags};
pub use resolvers::Conflict;
pub use services::{
    Service, ServiceChange, ServiceChanges, ServiceFilter, ServiceOptions, Services,
};
pub use tiebeam_core::registry::name::{MAX_NAME_DEPTH, NameError};
pub use tiebeam_core::registry::{
    Departure, Gone, Keep, Limits as RegistryLimits, MAX_META_BYTES, MAX_NAME_BYTES, MAX_SCOPES,
    OnConflict, Refusal,
};

/// The default scope of names and groups.
pub(super) const DEFAULT_SCOPE: &str = "default";

/// The scope that shows the names of OTP's `global`.
pub(super) const GLOBAL_SCOPE: &str = "global";

/// The scope that shows strong names to other nodes.
pub(super) const STRONG_SCOPE: &str = "strong";

/// How often a waiting caller looks for a name of `global`, which does not announce new names.
const GLOBAL_POLL: Duration = Duration::from_millis(25);

/// Delays between attempts of [`Registry::register_with_retry`] while the name's row does not
/// change. The process may have exited without this node knowing yet.
const RETRY_BACKOFF: Backoff =
    Backoff::exponential(Duration::from_millis(50), Duration::from_secs(1));

/// State that names and groups share: the table, the channel to the driver, and the scope.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) node: Node,
    pub(super) table: Arc<Table>,
    pub(super) requests: mpsc::Sender<DriverRequest>,
    pub(super) events: Subscriptions<KeyedEvent>,
    pub(super) resolvers: Resolvers,
    pub(super) scope: Arc<str>,
    /// The members of the cluster.
    pub(super) members: watch::Receiver<Arc<[Member]>>,
    /// Whether look-ups leave out processes on suspect nodes.
    pub(super) hide_suspects: bool,
    /// The state that strong names need.
    pub(super) leadership: leadership::Shared,
}

impl Shared {
    pub(super) async fn ask(&self, command: Command) -> Result<(), RegistryError> {
        let (answer, answered) = oneshot::channel();
        let request = DriverRequest {
            command: tiebeam_core::Command::Registry(command),
            asked: Requester::Handle(answer),
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| RegistryError::Ended)?;
        done(answered.await.map_err(|_| RegistryError::Ended)?)
    }

    /// Encodes a process, if it runs on this node.
    pub(super) fn own(&self, pid: &Pid) -> Result<Arc<[u8]>, RegistryError> {
        if pid.node != *self.node.name() {
            return Err(RegistryError::Elsewhere { pid: pid.clone() });
        }
        if !self.node.is_process_alive(pid) {
            return Err(RegistryError::NoProcess);
        }
        Ok(pid_bytes(pid))
    }

    /// Refuses changes in a scope that cannot be changed.
    pub(super) fn writable(&self) -> Result<(), RegistryError> {
        writable(&self.scope)
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<KeyedEvent> {
        self.events.subscribe()
    }

    /// Whether a look-up may return this process.
    pub(super) fn shows(&self, pid: &Pid) -> bool {
        let hidden = self.hide_suspects && self.is_suspect(pid);
        !hidden && !self.leadership.has_ended(pid)
    }

    fn is_suspect(&self, pid: &Pid) -> bool {
        status(&self.members.borrow(), pid.node.as_str()) == Some(Status::Suspect)
    }
}

/// Refuses changes in the scopes whose names are registered in another way.
pub(super) fn writable(scope: &str) -> Result<(), RegistryError> {
    match scope {
        GLOBAL_SCOPE => Err(RegistryError::Global),
        STRONG_SCOPE => Err(RegistryError::Strong),
        _ => Ok(()),
    }
}

/// Returns the status of a node, if it is a member.
pub(super) fn status(members: &[Member], node: &str) -> Option<Status> {
    // Members are sorted by name.
    let found = members.binary_search_by(|member| member.node.as_str().cmp(node));
    found.ok().map(|index| members[index].status)
}

/// The distributed name registry: each name belongs to one process, which every node of the cluster can find. A registry
/// handle covers one scope; clones use the same names.
///
/// ```no_run
/// # async fn names(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use std::collections::HashMap;
/// use std::time::Duration;
/// use tiebeam_node::{Atom, ClusterConfig, RegisterOptions};
///
/// let cluster = node.cluster(ClusterConfig::fast().join(["app@127.0.0.1"])).await?;
/// let names = cluster.registry();
/// let cache = node.spawn_anonymous()?;
/// names.register("cache", cache.pid()).await?; // Tiebeam.Registry.whereis(cluster, "cache") over there
///
/// let meta = HashMap::from([(Atom::of("zone"), 1)]); // %{zone: 1}
/// let options = RegisterOptions::new().meta(&meta)?;
/// names.register_with(("shard", 7), cache.pid(), options).await?;
/// assert_eq!(names.whereis("cache").as_ref(), Some(cache.pid()));
/// let found = names.await_name("prices", Duration::from_secs(5)).await?; // registered elsewhere
/// # Ok(())
/// # }
/// ```
///
/// # Consistency
///
/// Look-ups read a table of this node and never wait for the driver or another node. A new registration is in that table
/// before [`Registry::register`] returns; other nodes see it a moment later. While the cluster is split, each side may give
/// the same name to a process of its own. When the two sides meet again, the older registration stays everywhere, unless
/// [`Registry::resolve_with`] decides otherwise, and [`OnConflict`](crate::OnConflict) says what happens to the other process.
///
/// A name is removed when its process ends, when it is unregistered and, on the other nodes, when its node is known to be
/// gone.
///
/// # The scope `global`
///
/// `cluster.registry().scope("global")` shows the names of OTP's `global`, including those of plain BEAM nodes. They are
/// read-only here; register them with [`Node::global`].
#[derive(Clone)]
pub struct Registry {
    shared: Shared,
}

impl Registry {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns the names of another scope, whose name has 1 to 255 bytes. Equal names in two scopes are independent. The
    /// default scope is `"default"`, which in Elixir is the atom of that text. The scope `"strong"` is refused, and
    /// look-ups find nothing there: see [`Registry::strong`].
    pub fn scope(&self, scope: &str) -> Self {
        Self {
            shared: Shared {
                scope: scope.into(),
                ..self.shared.clone()
            },
        }
    }

    /// Returns the same names, but look-ups by name find no process whose node is a suspect: one that did not answer lately
    /// and may still.
    pub fn hide_suspects(&self) -> Self {
        Self {
            shared: Shared {
                hide_suspects: true,
                ..self.shared.clone()
            },
        }
    }

    /// Returns strong names, on which the cluster agrees before it gives them to a process. They have no scopes, and need
    /// [`ClusterConfig::voters`](crate::ClusterConfig::voters).
    pub fn strong(&self) -> StrongNames {
        StrongNames::new(self.shared.leadership.clone())
    }

    // ---- changes

    /// Registers a process of this node under a name, until the process ends. If the process has the name already, nothing
    /// changes.
    ///
    /// If the name seems taken, the node of its process is asked first, for at most a second: the process may have ended a
    /// moment ago.
    ///
    /// # Cancel safety
    /// Once polled, the process is registered even if the future is dropped, unless the request still waits for its
    /// turn.
    pub async fn register(&self, name: impl Into<Name>, pid: &Pid) -> Result<(), RegistryError> {
        self.register_with(name, pid, RegisterOptions::default())
            .await
    }

    /// Registers a process with options: metadata, and what happens in a conflict. If the process has the name already, it
    /// gets the new options. See [`Registry::register`].
    ///
    /// # Cancel safety
    /// See [`Registry::register`].
    pub async fn register_with(
        &self,
        name: impl Into<Name>,
        pid: &Pid,
        options: RegisterOptions,
    ) -> Result<(), RegistryError> {
        let name = self.checked(name)?;
        let command = Command::Register {
            scope: self.shared.scope.as_ref().to_owned(),
            name: name.bytes().clone(),
            pid: self.shared.own(pid)?,
            meta: options.meta,
            on_conflict: options.on_conflict,
            resolve: self.shared.resolvers.has(&self.shared.scope),
            claimed: false,
        };
        self.shared.ask(command).await
    }

    /// Registers a process, and waits for at most `timeout` while another process has the name. It tries again as soon as
    /// that may have changed, and returns the last answer. See [`Registry::register_with`].
    ///
    /// # Cancel safety
    /// See [`Registry::register`].
    pub async fn register_with_retry(
        &self,
        name: impl Into<Name>,
        pid: &Pid,
        options: RegisterOptions,
        timeout: Duration,
    ) -> Result<(), RegistryError> {
        let name = self.checked(name)?;
        let deadline = deadline_in(timeout);
        let mut pauses = RETRY_BACKOFF.start();
        loop {
            // The watch begins before the attempt, so that no change after its answer is missed.
            let watch = self.shared.table.watch(&self.shared.scope, &name);
            let refused = match self.register_with(&name, pid, options.clone()).await {
                Err(RegistryError::Taken { pid, node }) => (pid, node),
                answer => return answer,
            };
            let given_way = watch.until(|| {
                let holder = self.shared.table.pid(&self.shared.scope, &name);
                (holder.as_ref() != Some(&refused.0)).then_some(())
            });
            let next = deadline.min(tokio::time::Instant::now() + pauses.next_pause());
            let changed = tokio::time::timeout_at(next, given_way).await.is_ok();
            if !changed && next == deadline {
                let (pid, node) = refused;
                return Err(RegistryError::Taken { pid, node });
            }
        }
    }

    /// Unregisters a name of this node. A process that waits for the name ([`Standby`](crate::OnConflict::Standby)) waits no longer.
    ///
    /// # Cancel safety
    /// See [`Registry::register`].
    pub async fn unregister(&self, name: impl Into<Name>) -> Result<(), RegistryError> {
        let name = self.checked(name)?;
        let command = Command::Unregister {
            scope: self.shared.scope.as_ref().to_owned(),
            name: name.bytes().clone(),
            pid: None,
        };
        self.shared.ask(command).await
    }

    /// Replaces the metadata of a name of this node with any value, which has at most
    /// [`MAX_META_BYTES`](crate::MAX_META_BYTES) when encoded.
    ///
    /// # Cancel safety
    /// See [`Registry::register`].
    pub async fn update_meta<T: serde::Serialize + ?Sized>(
        &self,
        name: impl Into<Name>,
        meta: &T,
    ) -> Result<(), RegistryError> {
        let name = self.checked(name)?;
        let command = Command::Update {
            scope: self.shared.scope.as_ref().to_owned(),
            name: name.bytes().clone(),
            meta: meta_bytes(meta)?,
        };
        self.shared.ask(command).await
    }

    /// Sets the function that resolves conflicts in this scope: names that were registered twice while the cluster was
    /// split. It runs on the node of the older registration, for names registered there from now on; all nodes should decide
    /// the same way. The older registration stays if the function panics, or takes longer than
    /// [`Limits::resolve_timeout`](crate::RegistryLimits::resolve_timeout).
    pub fn resolve_with<F, Fut>(&self, resolve: F)
    where
        F: Fn(Conflict) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Keep> + Send + 'static,
    {
        self.shared.resolvers.set(&self.shared.scope, resolve);
    }

    // ---- look-ups

    /// Returns the process that has a name. Reads a local table and never waits.
    pub fn whereis(&self, name: impl Into<Name>) -> Option<Pid> {
        let name = name.into();
        if &*self.shared.scope == GLOBAL_SCOPE {
            let pid = self.shared.node.global().whereis(name.to_term())?;
            return self.shared.shows(&pid).then_some(pid);
        }
        let pid = self.shared.table.pid(&self.shared.scope, &name)?;
        self.shared.shows(&pid).then_some(pid)
    }

    /// Returns the process that has a name, with its node and metadata. Reads a local table and never waits.
    pub fn lookup(&self, name: impl Into<Name>) -> Option<Registration> {
        let name = name.into();
        if &*self.shared.scope == GLOBAL_SCOPE {
            let pid = self.shared.node.global().whereis(name.to_term())?;
            let found = Registration::of_global(pid)?;
            return self.shared.shows(&found.pid).then_some(found);
        }
        let row = self.shared.table.name(&self.shared.scope, &name)?;
        self.shared.shows(&row.pid).then(|| Registration::of(row))
    }

    /// Waits until a process has this name, for at most `timeout`. Returns at once if the name is registered already. Names
    /// of the scope `"global"` are looked for every 25 ms, because `:global` does not announce new names.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn await_name(
        &self,
        name: impl Into<Name>,
        timeout: Duration,
    ) -> Result<Registration, RegistryError> {
        let name = self.checked_name(name)?;
        if let Err(error @ RegistryError::Strong) = self.shared.writable() {
            return Err(error);
        }
        let found = async {
            if &*self.shared.scope == GLOBAL_SCOPE {
                loop {
                    if let Some(found) = self.lookup(&name) {
                        return Ok(found);
                    }
                    tokio::time::sleep(GLOBAL_POLL).await;
                }
            }
            let watch = self.shared.table.watch(&self.shared.scope, &name);
            let found = watch.until(|| match self.lookup(&name) {
                Some(found) => Some(Ok(found)),
                // The driver has ended: the table is empty, and nobody fills it any more.
                None => {
                    let ended = self.shared.requests.is_closed();
                    ended.then_some(Err(RegistryError::Ended))
                }
            });
            found.await
        };
        match tokio::time::timeout(timeout, found).await {
            Ok(found) => found,
            Err(_) => Err(RegistryError::Timeout(timeout)),
        }
    }

    /// Returns all names of the scope, in no particular order. Reads the whole local table and never waits.
    pub fn names(&self) -> Vec<Name> {
        let mut names = Vec::new();
        if &*self.shared.scope == GLOBAL_SCOPE {
            let all = self.shared.node.global().registered_names();
            // Some names of `global` cannot be names here: maps and pids.
            return all
                .iter()
                .filter_map(|name| Name::from_term(name).ok())
                .collect();
        }
        self.shared
            .table
            .each_name(&self.shared.scope, |name, _| names.push(Name::of(name)));
        names
    }

    /// Returns all names of the scope with their registrations, in no particular order, as an iterator. Copies the whole
    /// local table when it is called, and never waits.
    pub fn entries(&self) -> impl Iterator<Item = (Name, Registration)> + use<> {
        let mut entries = Vec::new();
        if &*self.shared.scope == GLOBAL_SCOPE {
            let found = |name| self.lookup(&name).map(|found| (name, found));
            entries = self.names().into_iter().filter_map(found).collect();
        } else {
            // The registrations are copied first, so that the caller may look up names while it iterates: the table is not
            // locked then.
            self.shared
                .table
                .each_name(&self.shared.scope, |name, row| {
                    entries.push((Name::of(name), Registration::of(row.clone())));
                });
            entries.retain(|(_, found)| self.shared.shows(&found.pid));
        }
        entries.into_iter()
    }

    /// Returns the names of a process, which may have any number of them. Reads the whole local table and never waits.
    pub fn names_of(&self, pid: &Pid) -> Vec<Name> {
        let of_pid = self.entries().filter(|(_, found)| found.pid == *pid);
        of_pid.map(|(name, _)| name).collect()
    }

    /// Returns the names with a tag: the metadata is a map whose key `tags` has a list with this tag; see
    /// [`Registration::tags`]. Reads the whole local table and never waits.
    pub fn names_with_tag(&self, tag: impl Into<Name>) -> Vec<Name> {
        let tag = tag.into();
        let tagged = self
            .entries()
            .filter(|(_, found)| found.tags().contains(&tag));
        tagged.map(|(name, _)| name).collect()
    }

    /// Returns the names of the scope that this node answers for. Reads the whole local table and never waits.
    pub fn local_names(&self) -> Vec<Name> {
        let own = self.shared.node.name().as_str();
        let mut names = Vec::new();
        self.shared
            .table
            .each_name(&self.shared.scope, |name, row| {
                if row.node.as_str() == own {
                    names.push(Name::of(name));
                }
            });
        names
    }

    /// Returns how many names the scope has. Reads a local table and never waits.
    pub fn count(&self) -> usize {
        if &*self.shared.scope == GLOBAL_SCOPE {
            return self.shared.node.global().registered_names().len();
        }
        self.shared.table.count(&self.shared.scope)
    }

    /// Subscribes to all changes of the names of this scope. Look names up after this call: then no change is missed. There
    /// are no events for the scope `global`.
    pub fn subscribe(&self) -> RegistryEvents {
        RegistryEvents::new(
            self.shared.subscribe(),
            self.shared.scope.clone(),
            What::Name,
        )
    }

    /// Returns the node whose table it reads.
    pub(crate) fn node(&self) -> &Node {
        &self.shared.node
    }

    fn checked_name(&self, name: impl Into<Name>) -> Result<Name, RegistryError> {
        let name = name.into();
        name.check().map_err(RegistryError::Name)?;
        Ok(name)
    }

    fn checked(&self, name: impl Into<Name>) -> Result<Name, RegistryError> {
        self.shared.writable()?;
        self.checked_name(name)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("scope", &self.shared.scope)
            .finish_non_exhaustive()
    }
}
