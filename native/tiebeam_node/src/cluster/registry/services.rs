//! The Rust API for service discovery.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};
use tiebeam_core::{Member, NodeName, Status};
use tiebeam_wire::{Map, Pid, Term};
use tokio::sync::watch;

use crate::cluster::registry::event::{MAX_REGISTRY_EVENTS, RegistryEvent, RegistryEvents};
use crate::cluster::registry::groups::Groups;
use crate::cluster::registry::offers::{Offers, is_draining};
use crate::cluster::registry::{Registration, RegistryError, Shared, status, tags};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::stream::{Source, SourceStream, impl_stream};

/// The default scope of services.
const SERVICES_SCOPE: &str = "services";

/// The cluster's service directory: processes on BEAM and Rust nodes, listed by name with tags and
/// metadata. Clones share the same services.
///
/// Many processes can provide one service, and one process can provide many. Each entry is a group
/// membership in the scope `"services"`, so [`Groups`] semantics apply: reads never block, and an
/// entry is removed when its process exits or its node is known to be down. Elixir sees the same
/// entries through `Tiebeam.Services`. This is unrelated to Rust services (the module `service`),
/// whose methods Elixir calls as functions.
///
/// ```no_run
/// # async fn services(cluster: tiebeam_node::ClusterHandle, api: tiebeam_node::Process)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use std::collections::HashMap;
/// use tiebeam_node::{Atom, ServiceChange, ServiceFilter, ServiceOptions};
///
/// let services = cluster.services();
/// let meta = HashMap::from([(Atom::of("port"), 8080)]); // %{port: 8080}
/// let options = ServiceOptions::new().tags(["http", "json"]).meta(&meta)?;
/// services.register("api", api.pid(), options).await?;
/// for service in services.list(&ServiceFilter::alive().tag("http")) {
///     println!("{} on {}", service.name, service.pid.node);
/// }
/// let mut changes = services.watch(ServiceFilter::alive().tag("json"));
/// while let Some(change) = changes.recv().await {
///     if let ServiceChange::Down(service) = change {
///         println!("{} is gone", service.name);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// To register a supervised child, use [`ChildSpec::service`](crate::ChildSpec::service).
#[derive(Clone)]
pub struct Services {
    shared: Shared,
}

impl Services {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }.scope(SERVICES_SCOPE)
    }

    /// Returns a handle for the node's latest cluster server, in case it has rejoined.
    pub(super) fn renewed(&self) -> Self {
        let shared = self.shared.renewed();
        Self { shared }
    }

    /// Returns the services of another scope; see [`Registry::scope`](crate::Registry::scope).
    pub fn scope(&self, scope: &str) -> Self {
        Self {
            shared: Shared {
                scope: scope.into(),
                ..self.shared.clone()
            },
        }
    }

    fn groups(&self) -> Groups {
        Groups::new(self.shared.clone())
    }

    /// Registers a local process as a service until it exits. Registering again replaces the tags
    /// and metadata. A node that [drains](crate::Node::drain) withdraws the entry, unless no other
    /// node offers a service with this name.
    ///
    /// # Cancel safety
    /// See [`Groups::join`].
    pub async fn register(
        &self,
        name: impl Into<Name>,
        pid: &Pid,
        options: ServiceOptions,
    ) -> Result<(), RegistryError> {
        for tag in &options.tags {
            tag.check().map_err(RegistryError::Name)?;
        }
        let tags = options.tags.iter().map(Name::to_term);
        let mut metadata = Map::with_capacity(2);
        metadata.insert(Term::atom("tags"), Term::list(tags.collect::<Vec<_>>()));
        metadata.insert(Term::atom("meta"), options.meta);
        Offers(self.shared.clone())
            .add(name.into(), pid, metadata.into(), false)
            .await
    }

    /// Unregisters a local process from a service.
    ///
    /// # Cancel safety
    /// See [`Groups::join`].
    pub async fn unregister(&self, name: impl Into<Name>, pid: &Pid) -> Result<(), RegistryError> {
        Offers(self.shared.clone()).remove(name.into(), pid).await
    }

    /// Returns the matching services on all nodes, in no particular order. Reads a local table
    /// without blocking. Unless the filter has a name, scans all services and process groups.
    pub fn list(&self, filter: &ServiceFilter) -> Vec<Service> {
        let members = self.shared.members.borrow().clone();
        self.read(&members, filter).services
    }

    fn read(&self, members: &[Member], filter: &ServiceFilter) -> Listing {
        let rows: Vec<(Name, Registration)> = match &filter.name {
            Some(name) => {
                let members = self.groups().members(name).into_iter();
                members.map(|member| (name.clone(), member)).collect()
            }
            None => self.groups().entries(),
        };
        let mut preferred = HashSet::new();
        let mut found = Vec::new();
        let mut has_draining = false;
        for (name, entry) in rows {
            let metadata = entry.meta_or_nil();
            let is_draining = is_draining(&metadata);
            let service = Service::from_registration(name, entry, &metadata, members);
            if let Some(service) = service.filter(|service| filter.matches(service)) {
                has_draining |= is_draining;
                if !is_draining {
                    preferred.insert(service.name.clone());
                }
                // A draining node's own cleanup may need its providers.
                let is_last_resort = is_draining && service.pid.node != *self.shared.node.name();
                found.push((service, is_last_resort));
            }
        }
        let services = found
            .into_iter()
            .filter(|(service, is_last_resort)| {
                !*is_last_resort || !preferred.contains(&service.name)
            })
            .map(|(service, _)| service)
            .collect();
        Listing {
            services,
            has_draining,
        }
    }

    /// Watches the services that match a filter. Starts with a [`ServiceChange::Up`] for each
    /// existing one.
    pub fn watch(&self, filter: ServiceFilter) -> ServiceChanges {
        let mut members = self.shared.members.clone();
        members.mark_changed();
        ServiceChanges(SourceStream::from(ServiceSource {
            // Subscribe before the first read to avoid missing a change.
            rows: self.groups().subscribe(),
            members,
            last_members: Arc::default(),
            has_draining: false,
            services: self.clone(),
            filter,
            known: HashMap::new(),
            changes: VecDeque::new(),
        }))
    }
}

/// The services that match a filter.
struct Listing {
    services: Vec<Service>,
    /// Whether a draining provider matches, which is listed only if no other of its name does.
    has_draining: bool,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services")
            .field("scope", &self.shared.scope)
            .finish_non_exhaustive()
    }
}

/// Tags and metadata for a service registration. Defaults to no tags and `nil`. Their combined
/// encoded size is limited to [`MAX_META_BYTES`](crate::MAX_META_BYTES).
#[derive(Clone, Debug)]
#[must_use]
pub struct ServiceOptions {
    tags: Vec<Name>,
    meta: Term,
}

impl ServiceOptions {
    /// Creates options without tags or metadata.
    pub fn new() -> Self {
        Self {
            tags: Vec::new(),
            meta: Term::atom("nil"),
        }
    }

    /// Adds a tag that describes a feature of the service.
    pub fn tag(mut self, tag: impl Into<Name>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Adds several tags.
    pub fn tags<T: Into<Name>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags.extend(tags.into_iter().map(Into::into));
        self
    }

    /// Sets the metadata, which may be any value.
    ///
    /// # Errors
    /// The value cannot be encoded as a term.
    pub fn meta<T: Serialize + ?Sized>(mut self, meta: &T) -> Result<Self, RegistryError> {
        self.meta = typed::to_term(meta).map_err(RegistryError::Meta)?;
        Ok(self)
    }
}

impl Default for ServiceOptions {
    fn default() -> Self {
        Self::new()
    }
}

type Predicate = Arc<dyn Fn(&Service) -> bool + Send + Sync>;

/// A service filter. A service matches if it meets all conditions.
#[derive(Clone)]
#[must_use]
pub struct ServiceFilter {
    name: Option<Name>,
    tags: Vec<Name>,
    /// `None` accepts any status.
    status: Option<Status>,
    predicate: Option<Predicate>,
}

impl ServiceFilter {
    fn from_status(status: Option<Status>) -> Self {
        Self {
            name: None,
            tags: Vec::new(),
            status,
            predicate: None,
        }
    }

    /// Accepts services whose node is alive. Excludes suspect nodes, which are unresponsive but may
    /// recover.
    pub fn alive() -> Self {
        Self::from_status(Some(Status::Alive))
    }

    /// Accepts services whose node is suspect.
    pub fn suspect() -> Self {
        Self::from_status(Some(Status::Suspect))
    }

    /// Accepts services on both alive and suspect nodes; see [`Service::status`]. Services on dead
    /// or departed nodes are never listed.
    pub fn any() -> Self {
        Self::from_status(None)
    }

    /// Accepts only services with this name.
    pub fn name(mut self, name: impl Into<Name>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Accepts only services with this tag, in addition to the tags of earlier calls.
    pub fn tag(mut self, tag: impl Into<Name>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Accepts only services for which `predicate` returns `true`. It replaces the predicate of an
    /// earlier call.
    pub fn matching(
        mut self,
        predicate: impl Fn(&Service) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.predicate = Some(Arc::new(predicate));
        self
    }

    fn matches(&self, service: &Service) -> bool {
        self.name.as_ref().is_none_or(|name| *name == service.name)
            && self.status.is_none_or(|status| status == service.status)
            && self.tags.iter().all(|tag| service.tags.contains(tag))
            && self.predicate.as_ref().is_none_or(|holds| holds(service))
    }
}

impl fmt::Debug for ServiceFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceFilter")
            .field("name", &self.name)
            .field("tags", &self.tags)
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

/// A service instance, as seen by this node.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// The name of the service.
    pub name: Name,
    /// The process.
    pub pid: Pid,
    /// Whether its node is [`Status::Alive`] or [`Status::Suspect`].
    pub status: Status,
    /// The tags that it was registered with.
    pub tags: Vec<Name>,
    meta: Term,
}

impl Service {
    /// Returns `None` if the node of the process is dead, has left, or is unknown.
    fn from_registration(
        name: Name,
        entry: Registration,
        metadata: &Term,
        members: &[Member],
    ) -> Option<Self> {
        // For a non-member node, use the status of the member that monitors the process.
        let status = status(members, entry.pid.node.as_str())
            .or_else(|| status(members, entry.node.as_str()))?;
        if !matches!(status, Status::Alive | Status::Suspect) {
            return None;
        }
        // Any process can join the group with arbitrary metadata. Treat that as no tags and `nil`.
        let meta = metadata.as_map().and_then(|map| map.get_atom("meta"));
        Some(Self {
            name,
            pid: entry.pid,
            status,
            tags: tags(metadata),
            meta: meta.cloned().unwrap_or_else(|| Term::atom("nil")),
        })
    }

    /// Decodes the metadata.
    ///
    /// # Errors
    /// The metadata does not decode as `T`.
    pub fn meta<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        typed::from_term(&self.meta)
    }

    /// Returns the metadata as a term.
    pub fn meta_term(&self) -> &Term {
        &self.meta
    }
}

/// A change in the set of services that match a filter.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum ServiceChange {
    /// A service now matches the filter.
    Up(Service),
    /// A service's tags, metadata or status changed, and it still matches.
    Changed(Service),
    /// A service no longer matches: its process exited, its node went down, it was unregistered, or
    /// its node became suspect and the filter accepts only alive nodes. Carries its last known
    /// state.
    Down(Service),
}

/// A subscription to service changes, created by [`Services::watch`].
#[derive(Debug)]
pub struct ServiceChanges(SourceStream<ServiceSource>);

impl ServiceChanges {
    /// Receives the next change, or `None` once the local cluster server has exited. A service that
    /// appears and disappears between two table reads may not be reported. Applying all changes
    /// yields the result of [`Services::list`] at the last read.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<ServiceChange> {
        self.0.recv().await
    }
}

impl_stream!(ServiceChanges.0 => ServiceChange);

struct ServiceSource {
    services: Services,
    filter: ServiceFilter,
    rows: RegistryEvents,
    members: watch::Receiver<Arc<[Member]>>,
    /// The members at the last table read.
    last_members: Arc<[Member]>,
    /// See [`Listing`].
    has_draining: bool,
    /// Services already reported to the subscriber.
    known: HashMap<(Name, Pid), Service>,
    /// Changes that the subscriber has not read yet.
    changes: VecDeque<ServiceChange>,
}

impl Source for ServiceSource {
    type Item = ServiceChange;

    async fn recv(&mut self) -> Option<ServiceChange> {
        loop {
            if let Some(change) = self.changes.pop_front() {
                return Some(change);
            }
            let row = tokio::select! {
                event = self.rows.recv() => {
                    if self.refresh_one(event?) {
                        continue;
                    }
                    true
                }
                members = self.members.changed() => {
                    members.ok()?;
                    false
                }
            };
            // Skip queued events: the next table read covers them.
            let skipped = (0..MAX_REGISTRY_EVENTS).take_while(|_| self.rows.skip());
            let row = skipped.count() > 0 || row;
            self.refresh(row);
        }
    }
}

impl ServiceSource {
    /// Rereads the one service that an event concerns. Returns false if it may affect others.
    fn refresh_one(&mut self, event: RegistryEvent) -> bool {
        let (RegistryEvent::Joined { group, pid }
        | RegistryEvent::Rejoined { group, pid }
        | RegistryEvent::Left { group, pid, .. }) = event
        else {
            return false;
        };
        if self.filter.name.as_ref().is_some_and(|name| *name != group) {
            return true;
        }
        let shared = &self.services.shared;
        let row = shared.table.member(&shared.scope, &group, &pid);
        let entry = row
            .filter(|_| shared.is_visible(&pid))
            .map(Registration::from_row);
        let found = entry.map(|entry| (entry.meta_or_nil(), entry));
        if self.has_draining
            || found
                .as_ref()
                .is_some_and(|(metadata, _)| is_draining(metadata))
        {
            return false;
        }
        let service = found.and_then(|(metadata, entry)| {
            Service::from_registration(group.clone(), entry, &metadata, &self.last_members)
        });
        match service.filter(|service| self.filter.matches(service)) {
            Some(service) => self.record(service),
            None => self.forget(&(group, pid)),
        }
        true
    }

    /// Diffs the table against the services already reported.
    fn refresh(&mut self, row: bool) {
        let members = Arc::clone(&self.members.borrow_and_update());
        // Round-trip times change the member list every second, but only statuses matter here.
        let same = statuses(&members).eq(statuses(&self.last_members));
        self.last_members = members;
        if same && !row {
            return;
        }
        let listing = self.services.read(&self.last_members, &self.filter);
        self.has_draining = listing.has_draining;
        let mut removed: HashSet<_> = self.known.keys().cloned().collect();
        for service in listing.services {
            removed.remove(&(service.name.clone(), service.pid.clone()));
            self.record(service);
        }
        for key in &removed {
            self.forget(key);
        }
    }

    fn record(&mut self, service: Service) {
        let key = (service.name.clone(), service.pid.clone());
        match self.known.insert(key, service.clone()) {
            Some(known) if known == service => {}
            Some(_) => self.changes.push_back(ServiceChange::Changed(service)),
            None => self.changes.push_back(ServiceChange::Up(service)),
        }
    }

    fn forget(&mut self, key: &(Name, Pid)) {
        let known = self.known.remove(key);
        self.changes.extend(known.map(ServiceChange::Down));
    }
}

fn statuses(members: &[Member]) -> impl Iterator<Item = (&NodeName, Status)> {
    members.iter().map(|member| (&member.node, member.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, tags: &[&str], status: Status) -> Service {
        Service {
            name: name.into(),
            pid: Pid {
                node: tiebeam_wire::Atom::of("a@h"),
                id: 1,
                serial: 0,
                creation: 1,
            },
            status,
            tags: tags.iter().map(|tag| Name::from(*tag)).collect(),
            meta: Term::from(8080),
        }
    }

    #[test]
    fn filter_requires_all_conditions() {
        let api = service("api", &["http", "json"], Status::Alive);
        let slow = service("api", &["http"], Status::Suspect);
        let filters = [
            (ServiceFilter::alive(), true, false),
            (ServiceFilter::suspect(), false, true),
            (ServiceFilter::any(), true, true),
            (ServiceFilter::any().name("api"), true, true),
            (ServiceFilter::any().name("web"), false, false),
            (ServiceFilter::any().tag("http").tag("json"), true, false),
            (
                ServiceFilter::any().tag(tiebeam_wire::Atom::of("http")),
                false,
                false,
            ),
            (
                ServiceFilter::any().matching(|service| service.meta::<u16>().is_ok()),
                true,
                true,
            ),
            (
                ServiceFilter::any().matching(|service| service.tags.len() > 1),
                true,
                false,
            ),
        ];
        for (filter, one, other) in filters {
            assert_eq!(filter.matches(&api), one, "{filter:?}");
            assert_eq!(filter.matches(&slow), other, "{filter:?}");
        }
    }

    /// Any node may join a group with any metadata.
    #[test]
    fn non_service_metadata_is_ignored() {
        let texts = [
            "nil",
            "7",
            "#{tags => 7}",
            "#{tags => [<<\"a\">> | b]}",
            "#{meta => nil}",
        ];
        for text in texts {
            assert_eq!(tags(&Term::parse(text).unwrap()), [], "{text}");
        }
        let mixed = format!("#{{tags => [<<\"a\">>, \"{}\", b]}}", "x".repeat(1024));
        let mixed = Term::parse(&mixed).unwrap();
        assert_eq!(
            tags(&mixed),
            ["a".into(), Name::from(tiebeam_wire::Atom::of("b"))]
        );
    }
}
