//! Servers, supervised children and actor references that use the registry's names or strong names.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_core::registry::Replace;
use tiebeam_wire::{Pid, Term};

use crate::actor::actor_ref::ClusterName;
use crate::actor::{ActorRef, ChildSpec};
use crate::cluster::raft::{LeadershipError, StrongNames};
use crate::cluster::registry::{
    OnConflict, RegisterOptions, Registry, RegistryError, ServiceOptions, Services, Shared,
};
use crate::node::Node;
use crate::node::error::SpawnError;
use crate::node::gen_server::{GenServer, Startup, already_started, run_lifecycle};
use crate::node::runtime::may_block;
use crate::term::name::Name;

/// A name in one scope of the registry.
struct RegisteredName {
    registry: Registry,
    name: Name,
}

impl RegisteredName {
    fn new(registry: &Registry, name: impl Into<Name>) -> Arc<Self> {
        Arc::new(Self {
            registry: registry.clone(),
            name: name.into(),
        })
    }

    /// A supervisor and an actor reference outlast a rejoin.
    fn registry(&self) -> Registry {
        Registry::new(self.registry.shared.renewed())
    }
}

impl ClusterName for RegisteredName {
    fn name(&self) -> &Name {
        &self.name
    }

    fn whereis(&self) -> Option<Pid> {
        match std::ptr::eq(self.registry.shared.latest(), &self.registry.shared) {
            true => self.registry.whereis(&self.name),
            false => self.registry().whereis(&self.name),
        }
    }

    fn track_losses(&self, pid: &Pid) -> Option<Box<dyn Send>> {
        let Shared { table, scope, .. } = &self.registry.shared;
        Some(Box::new(table.child_names.track(scope, &self.name, pid)))
    }

    fn is_lost(&self, pid: &Pid) -> bool {
        let Shared { table, scope, .. } = &self.registry.shared;
        // Another holder may have exited without this node knowing yet. Look up the name first:
        // it is marked as given up before it is removed.
        self.whereis().as_ref() != Some(pid) && table.child_names.has_lost(scope, &self.name, pid)
    }
}

impl Registry {
    /// Creates a reference to the holder of this name, on any node.
    pub fn actor<M>(&self, name: impl Into<Name>) -> ActorRef<M> {
        ActorRef::registered(self.node().clone(), RegisteredName::new(self, name))
    }
}

struct StrongName {
    names: StrongNames,
    name: Name,
}

impl StrongName {
    fn new(names: &StrongNames, name: impl Into<Name>) -> Arc<Self> {
        Arc::new(Self {
            names: names.clone(),
            name: name.into(),
        })
    }
}

impl ClusterName for StrongName {
    fn name(&self) -> &Name {
        &self.name
    }

    fn whereis(&self) -> Option<Pid> {
        self.names.whereis(&self.name)
    }
}

impl StrongNames {
    /// Creates a reference to the holder of this name, on any node.
    pub fn actor<M>(&self, name: impl Into<Name>) -> ActorRef<M> {
        ActorRef::registered(self.node().clone(), StrongName::new(self, name))
    }
}

impl Node {
    /// Starts a server under a cluster-wide name and waits for its [`GenServer::init`]. The name is
    /// registered before the server receives any message. If it is taken, the server does not
    /// start. If another node has registered the name at the same time, one of the two servers
    /// loses it, and [is stopped](OnConflict::Exit).
    ///
    /// # Errors
    /// [`SpawnError::Init`] with `{already_started, Pid}` if the name is taken.
    ///
    /// # Cancel safety
    /// Once polled, the server starts even if the future is dropped.
    pub async fn start_registered_server<S: GenServer>(
        &self,
        registry: &Registry,
        name: impl Into<Name>,
        server: S,
    ) -> Result<Pid, SpawnError> {
        let (process, server) = self.pair_or_drop(self.spawn_anonymous(), server).await?;
        let (registry, name) = (registry.clone(), name.into());
        let (startup, started) = Startup::new(None, None);
        let pid = self.run(process, |process| async move {
            let options = RegisterOptions::new().on_conflict(OnConflict::Exit);
            if let Err(error) = registry.register_with(name, process.pid(), options).await {
                let reason = not_registered(error);
                startup.failed(reason.clone());
                may_block(|| drop(server));
                return Err(reason);
            }
            run_lifecycle(server, process, startup).await
        });
        started.wait().await.map(|()| pid)
    }
}

impl ChildSpec {
    /// Registers each instance of the child under a cluster-wide name before it receives any
    /// message. The name is free on restart, because a process loses its names before its
    /// supervisor sees the exit.
    ///
    /// While another node holds the name, as in a rollout, a supervisor's static child runs as a
    /// [standby](OnConflict::Standby), and takes the name over once it is free. Its start fails
    /// with `{already_started, Pid}` if another local process holds the name or stands by for it.
    ///
    /// A child from [`start_child`](crate::SupervisorRef::start_child) never stands by, or a
    /// session that has ended would come back as its duplicate. Its start fails for any holder, so
    /// that the caller can use that one instead. If it loses the name later, it
    /// [is stopped](OnConflict::Exit), which counts toward no restart intensity. If the name is
    /// taken when it restarts, it stays down. A later `start_child` with the same id replaces it
    /// once the name is free.
    pub fn registered(self, registry: &Registry, name: impl Into<Name>) -> Self {
        self.registered_with(registry, name, RegisterOptions::default())
    }

    /// Like [`ChildSpec::registered`], with metadata and a conflict policy. With an explicit
    /// [`OnConflict::Standby`], `start_child` starts a standby too. With another policy, any start
    /// fails if the name is taken.
    ///
    /// With [`OnConflict::Notify`], a child that loses the name runs on, and keeps its child id.
    /// Once the name is free, a `start_child` with that id registers it again, without a message to
    /// the child, and returns [`AlreadyStarted`](crate::ChildError::AlreadyStarted). A child whose
    /// name was [unregistered](Registry::unregister) does not get it back, so it can finish its
    /// work and stop without receiving new messages.
    pub fn registered_with(
        self,
        registry: &Registry,
        name: impl Into<Name>,
        options: RegisterOptions,
    ) -> Self {
        let name = RegisteredName::new(registry, name);
        // A standby regains its name by itself.
        let is_repeatable = options.on_conflict != Some(OnConflict::Standby);
        let has_started = AtomicBool::new(false);
        self.with_cluster_name(name.clone(), is_repeatable, move |pid, on_demand| {
            let registered = Arc::clone(&name);
            let mut options = options.clone();
            if has_started.swap(true, Ordering::Relaxed) {
                options.replace = Replace::No;
            }
            options.on_conflict.get_or_insert(match on_demand {
                true => OnConflict::Exit,
                false => OnConflict::Standby,
            });
            async move {
                let (registry, name) = (registered.registry(), &registered.name);
                let result = registry.register_with(name, &pid, options).await;
                result.map_err(not_registered)
            }
        })
    }

    /// Like [`ChildSpec::registered`], with a strong name. The start waits during a boot, as
    /// [`StrongNames::register`] does.
    ///
    /// The child is suspended while its node has no lease, and is stopped if it loses the name. A
    /// handle with [`on_conflict`](StrongNames::on_conflict) overrides that. A running child never
    /// regains a name that another process has held meanwhile.
    ///
    /// ```no_run
    /// # use tiebeam_node::prelude::*;
    /// # async fn run(node: Node, cluster: ClusterHandle, ledger: ChildSpec)
    /// #     -> Result<(), Box<dyn std::error::Error>> {
    /// let names = cluster.registry().strong();
    /// let ledger = ledger.registered_strong(&names, "ledger");
    /// let (_supervisor, ledger) = node.start_supervised::<i64>(ledger).await?;
    /// ledger.cast(&7)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn registered_strong(self, names: &StrongNames, name: impl Into<Name>) -> Self {
        let name = StrongName::new(&names.or_on_conflict(OnConflict::Exit), name);
        self.with_cluster_name(name.clone(), false, move |pid, _| {
            let strong = Arc::clone(&name);
            async move {
                match strong.names.register(&strong.name, &pid).await {
                    Ok(_) => Ok(()),
                    Err(LeadershipError::Held { by: Some(by), .. }) => Err(already_started(&by)),
                    Err(error) => Err(registration_failed(error)),
                }
            }
        })
    }

    /// Registers each instance of the child as a service, before it receives any message and before
    /// the next child starts. The previous instance's entry is removed by then or shortly after. If
    /// registration fails, so does the start, with `{not_registered, Text}`. Call it repeatedly to
    /// register several services.
    pub fn service(
        self,
        services: &Services,
        name: impl Into<Name>,
        options: ServiceOptions,
    ) -> Self {
        let (services, name) = (services.clone(), name.into());
        self.before_start(move |pid| {
            let (services, name, options) = (services.renewed(), name.clone(), options.clone());
            async move {
                let result = services.register(name, &pid, options).await;
                result.map_err(not_registered)
            }
        })
    }
}

/// Exit reason for a process that failed to register.
fn not_registered(error: RegistryError) -> Term {
    match error {
        RegistryError::Taken { pid, .. } => already_started(&pid),
        error => registration_failed(error),
    }
}

fn registration_failed(error: impl Display) -> Term {
    Term::tuple([Term::atom("not_registered"), Term::from(error.to_string())])
}
