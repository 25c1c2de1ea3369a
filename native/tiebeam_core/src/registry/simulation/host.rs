//! One simulated node: its registry, its driver's table, its processes, and their acknowledged
//! entries.

use super::*;
use crate::registry::Config;
use alloc::collections::BTreeSet;

pub(super) struct Host {
    pub(super) name: NodeName,
    pub(super) creation: u32,
    epoch: u64,
    /// Incremented on each node or registry restart, to discard events for earlier instances.
    pub(super) instance_id: u64,
    limits: Limits,
    pub(super) registry: Option<Registry>,
    /// When the driver takes its next turn if nothing happens before.
    pub(super) wakes_at: Option<Instant>,
    pub(super) table: BTreeMap<Key, Entry>,
    /// Purged rows whose keys have not been listed yet, with their owners.
    pub(super) purged: BTreeMap<Key, NodeName>,
    processes: BTreeSet<Arc<[u8]>>,
    last_process: u64,
    last_call: u64,
    calls: BTreeMap<CallId, Promise>,
    /// The other nodes that this one considers up, each with its creation and connection.
    pub(super) view: BTreeMap<usize, (u32, u64)>,
    /// Names acknowledged with `Done`, which their processes must still hold.
    pub(super) promised: BTreeMap<Key, (Arc<[u8]>, OnConflict)>,
    /// The processes that lost a name and wait for it.
    pub(super) standby: BTreeMap<Key, Arc<[u8]>>,
    /// Names claimed in the driver's table but not yet reported to the registry.
    pub(super) claims: BTreeMap<Key, Command>,
    /// Memberships acknowledged with `Done`.
    pub(super) joined: BTreeMap<Key, Arc<[u8]>>,
    /// The process and timestamp of each replacing registration.
    pub(super) stamps: BTreeMap<Key, (Arc<[u8]>, u64)>,
    /// How far the wall clock is ahead, in microseconds.
    pub(super) clock_offset: u64,
    pub(super) mutation: Option<mutation::Mutation>,
}

/// The guarantee implied by a `Done` reply.
enum Promise {
    Name {
        key: Key,
        pid: Arc<[u8]>,
        on_conflict: OnConflict,
        steps: u32,
    },
    /// A name that was acknowledged before the registry saw it.
    Claim {
        key: Key,
        pid: Arc<[u8]>,
    },
    NoName(Key),
    Member(Key, Arc<[u8]>),
    NoMember(Key),
    Nothing,
}

impl Host {
    pub(super) fn new(number: usize, limits: Limits) -> Self {
        Self {
            name: NodeName::parse(&format!("n{number}@sim")).unwrap(),
            creation: 0,
            epoch: 0,
            instance_id: 0,
            limits,
            registry: None,
            wakes_at: None,
            table: BTreeMap::new(),
            purged: BTreeMap::new(),
            processes: BTreeSet::new(),
            last_process: 0,
            last_call: 0,
            calls: BTreeMap::new(),
            view: BTreeMap::new(),
            promised: BTreeMap::new(),
            standby: BTreeMap::new(),
            claims: BTreeMap::new(),
            joined: BTreeMap::new(),
            stamps: BTreeMap::new(),
            clock_offset: 0,
            mutation: None,
        }
    }

    pub(super) fn runs(&self) -> bool {
        self.registry.is_some()
    }

    pub(super) fn start(&mut self) {
        self.creation += 1;
        self.renew();
    }

    pub(super) fn crash(&mut self) {
        self.registry = None;
        self.instance_id += 1;
        self.processes.clear();
        self.view.clear();
        self.table.clear();
        self.calls.clear();
        self.promised.clear();
        self.standby.clear();
        self.claims.clear();
        self.joined.clear();
    }

    /// Restarts the node's registry. Returns the entries that its processes must register again.
    #[allow(clippy::type_complexity, reason = "used once")]
    pub(super) fn renew(&mut self) -> (Vec<(Key, Arc<[u8]>, OnConflict)>, Vec<(Key, Arc<[u8]>)>) {
        self.epoch += 1;
        self.instance_id += 1;
        self.wakes_at = None;
        let registry = self.registry.insert(Registry::new(Config {
            node: self.name.clone(),
            creation: self.creation,
            epoch: self.epoch,
            limits: self.limits.clone(),
        }));
        registry.set_wall_clock(Instant::ZERO, self.clock_offset);
        registry.mutation = self.mutation;
        self.stamps.clear();
        self.table.clear();
        self.purged.clear();
        self.calls.clear();
        // Claims are among the promised names, so they are registered again as well.
        self.claims.clear();
        let waiting = core::mem::take(&mut self.standby).into_iter();
        let names = core::mem::take(&mut self.promised)
            .into_iter()
            .map(|(key, (pid, on_conflict))| (key, pid, on_conflict))
            .chain(waiting.map(|(key, pid)| (key, pid, OnConflict::Standby)))
            .collect();
        (
            names,
            core::mem::take(&mut self.joined).into_iter().collect(),
        )
    }

    pub(super) fn note_stamps(&mut self) {
        let stamps = self.registry.iter().flat_map(|registry| {
            let stamps = registry.replacing_stamps();
            stamps.filter_map(|(key, stamp)| {
                Some((key.clone(), (registry.items.get(&key)?.pid, stamp)))
            })
        });
        self.stamps = stamps.collect();
    }

    pub(super) fn spawn(&mut self) -> Arc<[u8]> {
        self.last_process += 1;
        let pid: Arc<[u8]> = format!("{}.{}.{}", self.name, self.creation, self.last_process)
            .as_bytes()
            .into();
        self.processes.insert(pid.clone());
        pid
    }

    pub(super) fn is_alive(&self, pid: &Arc<[u8]>) -> bool {
        self.processes.contains(pid)
    }

    pub(super) fn some_process(&self, random: &mut Random) -> Option<Arc<[u8]>> {
        let number = random.below(self.processes.len() as u64) as usize;
        self.processes.iter().nth(number).cloned()
    }

    pub(super) fn some_member(&self, random: &mut Random) -> Option<(Key, Arc<[u8]>)> {
        let number = random.below(self.joined.len() as u64) as usize;
        let (key, pid) = self.joined.iter().nth(number)?;
        Some((key.clone(), pid.clone()))
    }

    pub(super) fn exit_process(&mut self, pid: &Arc<[u8]>) {
        self.processes.remove(pid);
        self.promised.retain(|_, (promised, _)| promised != pid);
        self.standby.retain(|_, waiting| waiting != pid);
        self.joined.retain(|_, member| member != pid);
    }

    pub(super) fn submit(&mut self, now: Instant, command: Command, out: &mut Ready) {
        self.last_call += 1;
        let call = CallId(self.last_call);
        let promise = match &command {
            Command::Register {
                scope,
                name,
                pid,
                claimed: true,
                ..
            } => Promise::Claim {
                key: Key::name_in(scope, name),
                pid: pid.clone(),
            },
            Command::Register {
                scope,
                name,
                pid,
                on_conflict,
                ..
            } => Promise::Name {
                key: Key::name_in(scope, name),
                pid: pid.clone(),
                on_conflict: *on_conflict,
                steps: 0,
            },
            Command::Unregister { scope, name, .. } => Promise::NoName(Key::name_in(scope, name)),
            Command::Join {
                scope, group, pid, ..
            } => Promise::Member(Key::member_of(scope, group, pid), pid.clone()),
            Command::Leave { scope, group, pid } => {
                Promise::NoMember(Key::member_of(scope, group, pid))
            }
            Command::Update { .. } => Promise::Nothing,
        };
        self.calls.insert(call, promise);
        let registry = self
            .registry
            .as_mut()
            .expect("only nodes that run are asked");
        registry.asked(now, call, command, out);
        if !out.answers.iter().any(|(id, _)| *id == call)
            && let Some(Promise::Name { steps, .. }) = self.calls.get_mut(&call)
        {
            *steps = 1;
        }
    }

    pub(super) fn replied_late(&self, call: CallId) -> bool {
        matches!(self.calls.get(&call), Some(Promise::Name { steps: 1, .. }))
    }

    pub(super) fn done(&mut self, call: CallId) {
        match self.calls.remove(&call).expect("a call is answered once") {
            Promise::Name {
                key,
                pid,
                on_conflict,
                ..
            } => {
                let row = self.table.get(&key).map(|row| &row.pid);
                assert_eq!(
                    row,
                    Some(&pid),
                    "{}: cannot read its own write of {key:?}",
                    self.name
                );
                // The process may have exited while waiting for the reply.
                if self.is_alive(&pid) {
                    self.promised.insert(key, (pid, on_conflict));
                }
            }
            Promise::Claim { .. } => {}
            Promise::NoName(key) => {
                self.promised.remove(&key);
                // A replaced holder may stand by for the local one that was unregistered.
                let mut registry = self.registry.iter();
                if registry.all(|registry| registry.standby_of(&key).is_none()) {
                    self.standby.remove(&key);
                }
            }
            Promise::Member(key, pid) => {
                assert_eq!(self.table.get(&key).map(|row| &row.pid), Some(&pid));
                if self.is_alive(&pid) {
                    self.joined.insert(key, pid);
                }
            }
            Promise::NoMember(key) => {
                assert!(!self.table.contains_key(&key));
                self.joined.remove(&key);
            }
            Promise::Nothing => {}
        }
    }

    pub(super) fn refused(&mut self, call: CallId) {
        let promise = self.calls.remove(&call).expect("a call is answered once");
        // When a claim is rejected, the driver notifies the process that it lost the name.
        if let Promise::Claim { key, pid } = promise
            && self
                .promised
                .get(&key)
                .is_some_and(|(promised, _)| *promised == pid)
        {
            self.promised.remove(&key);
        }
    }

    /// Whether the name is free in the driver's table.
    pub(super) fn shows_free(&self, key: &Key) -> bool {
        !self.table.contains_key(key) && !self.claims.contains_key(key)
    }

    /// Claims and acknowledges a free name, ahead of the registry.
    pub(super) fn claim(&mut self, command: Command) -> Key {
        let Command::Register {
            scope,
            name,
            pid,
            on_conflict,
            ..
        } = &command
        else {
            panic!("only names are claimed");
        };
        let key = Key::name_in(scope, name);
        self.promised
            .insert(key.clone(), (pid.clone(), *on_conflict));
        self.claims.insert(key.clone(), command);
        key
    }

    pub(super) fn lost(&mut self, loss: Loss) {
        let row = self.table.get(&loss.key).map(|row| &row.pid);
        assert_ne!(row, Some(&loss.pid), "the table still shows what was lost");
        let held = self
            .promised
            .get(&loss.key)
            .is_some_and(|(pid, _)| *pid == loss.pid);
        let request = self.calls.values_mut().find(|promise| {
            matches!(promise, Promise::Name { key, pid, on_conflict: OnConflict::Standby, .. }
                if *key == loss.key && *pid == loss.pid)
        });
        // A registration that stands by from the start promises no row.
        if let (false, Some(request)) = (held, request) {
            *request = Promise::Nothing;
            if self.is_alive(&loss.pid) {
                self.standby.insert(loss.key, loss.pid);
            }
            return;
        }
        if !self.is_alive(&loss.pid) {
            return;
        }
        let (promised, _) = self
            .promised
            .remove(&loss.key)
            .expect("only what was promised is lost, once");
        assert_eq!(promised, loss.pid);
        if loss.on_conflict == OnConflict::Standby && loss.kept.is_some() {
            self.standby.insert(loss.key, loss.pid);
        }
    }

    pub(super) fn promoted(&mut self, key: Key, pid: Arc<[u8]>) {
        assert_eq!(self.table.get(&key).map(|row| &row.pid), Some(&pid));
        if self.is_alive(&pid) {
            assert_eq!(
                self.standby.remove(&key),
                Some(pid.clone()),
                "it did not wait"
            );
            self.promised.insert(key, (pid, OnConflict::Standby));
        }
    }
}
