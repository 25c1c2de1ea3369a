//! Connections, DNS and discovery.

use std::collections::BTreeSet;

use tiebeam_core::{Contact, Duration, Event, Instant, NodeName};

use super::world::{Due, Id, Outcome, World};

/// How long peers keep the connection to a machine that has vanished.
const NET_TICK_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Network {
    records: Vec<Record>,
    /// How DNS fails, and until when.
    outage: Option<(Outage, Instant)>,
    /// Whether DNS lists only the nodes of the asking node's side.
    pub(super) is_split: bool,
    /// The nodes that can neither send nor receive.
    pub(super) isolated: BTreeSet<Id>,
    /// Two nodes that cannot reach each other.
    pub(super) broken_link: Option<[Id; 2]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// DNS answers with no address.
    Empty,
    /// It keeps answering as it did at this time.
    Stale(Instant),
    /// Lookups fail.
    Down,
}

/// The time during which DNS lists the address of a node.
#[derive(Debug)]
struct Record {
    id: Id,
    from: Instant,
    until: Option<Instant>,
}

impl Record {
    fn covers(&self, time: Instant) -> bool {
        self.from <= time && self.until.is_none_or(|until| time < until)
    }
}

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) to: Id,
    pub(super) opened_at: Instant,
    /// The latest arrival, which keeps the connection in order.
    last_arrival: Instant,
    pub(super) received: u64,
}

impl World {
    fn latency(&mut self) -> Duration {
        let one_way = self.plan.round_trip.as_micros() / 2;
        Duration::from_micros(one_way - self.random.below(one_way / 10))
    }

    pub(super) fn publish(&mut self, id: Id) {
        let from = self.now + self.up_to(self.plan.dns_lag);
        self.network.records.push(Record {
            id,
            from,
            until: None,
        });
    }

    /// Removes a node from DNS as if it had never been listed.
    pub(super) fn unpublish(&mut self, id: Id) {
        self.network.records.retain(|record| record.id != id);
    }

    /// Lists a node's address from now on, because its pod outlasts its container.
    pub(super) fn keep_listed(&mut self, id: Id) {
        self.network.records.push(Record {
            id,
            from: self.now,
            until: None,
        });
    }

    pub(super) fn fail_dns(&mut self, outage: Outage, span: Duration) {
        self.trace(0, format_args!("! DNS is {outage:?} for {span}"));
        self.counters.count("DNS outages");
        self.network.outage = Some((outage, self.now + span));
    }

    fn dns_outage(&self) -> Option<Outage> {
        let (outage, until) = self.network.outage?;
        (self.now < until).then_some(outage)
    }

    /// Whether the platform has published a node's address, whatever DNS makes of that.
    pub(super) fn is_listed(&self, id: Id) -> bool {
        let lists = |record: &Record| record.id == id && record.from <= self.now;
        self.network.records.iter().any(lists)
    }

    /// Whether a stale answer could list this address. No node can tell such an answer from a
    /// current one, if it has that address itself.
    pub(super) fn is_cached(&self, address: usize) -> bool {
        let Some(Outage::Stale(at)) = self.dns_outage() else {
            return false;
        };
        let mut records = self.network.records.iter();
        records.any(|record| record.covers(at) && self.nodes[record.id].machine.address == address)
    }

    /// Removes a node from the network. Its peers notice immediately only if its host remains.
    pub(super) fn unplug(&mut self, id: Id, host_remains: bool) {
        let until = self.now + self.up_to(self.plan.dns_lag);
        for record in self
            .network
            .records
            .iter_mut()
            .filter(|record| record.id == id)
        {
            record.until = Some(until);
        }
        for link in std::mem::take(&mut self.nodes[id].links).into_values() {
            let delay = if host_remains {
                self.latency()
            } else {
                NET_TICK_TIMEOUT
            };
            self.schedule(
                link.last_arrival.max(self.now + delay),
                link.to,
                Due::Close(id),
            );
        }
    }

    /// Resets the connections of a node, and lets it make no new ones.
    pub(super) fn disconnect(&mut self, id: Id) {
        self.network.isolated.insert(id);
        for link in self.nodes[id].links.clone().into_values() {
            self.schedule(self.now, link.to, Due::Close(id));
            self.schedule(self.now, id, Due::Close(link.to));
        }
    }

    /// The latest node at the address of `name`, whether or not it runs.
    fn occupant(&self, name: &NodeName) -> Option<Id> {
        let host = |name: &NodeName| {
            name.as_str()
                .split_once('@')
                .map(|(_, host)| host.to_owned())
        };
        self.nodes
            .iter()
            .rposition(|node| host(&node.name) == host(name))
    }

    /// Polls DNS, asks epmd for the name at each address, and dials those nodes.
    pub(super) fn discover(&mut self, id: Id) -> Outcome {
        if !self.plan.seeds.is_empty() {
            return self.contact(id, [Contact::Searching(false)]);
        }
        let next = self.now + self.random.jitter(POLL_INTERVAL);
        self.schedule(next, id, Due::Discover);
        let time = match self.dns_outage() {
            Some(Outage::Down) => return self.contact(id, [Contact::Searching(true)]),
            Some(Outage::Empty) => None,
            Some(Outage::Stale(at)) => Some(at),
            None => Some(self.now),
        };
        let is_visible = |record: &&Record| {
            time.is_some_and(|time| record.covers(time))
                && !(self.network.is_split && self.nodes[record.id].side != self.nodes[id].side)
        };
        let records = self.network.records.iter().filter(is_visible);
        let occupants = records.filter_map(|record| self.occupant(&self.nodes[record.id].name));
        let names: Vec<NodeName> = occupants
            .map(|other| self.nodes[other].name.clone())
            .collect();
        for name in &names {
            self.dial(id, name);
        }
        self.nodes[id].listed = names.iter().cloned().collect();
        self.contact(id, [Contact::Listed(names), Contact::Searching(false)])
    }

    pub(super) fn dial(&mut self, id: Id, name: &NodeName) {
        if self.nodes[id].links.contains_key(name) || self.nodes[id].name == *name {
            return;
        }
        let Some(other) = self
            .occupant(name)
            .filter(|&other| !self.nodes[other].has_vanished)
        else {
            return;
        };
        // The epmd lookup and the handshake.
        let at = self.now + self.latency().times(8);
        match self.nodes[other].is_running() && self.nodes[other].name == *name {
            true if self.is_cut(id, other) => {
                self.schedule(at, id, Due::Contact(Contact::Unreachable(name.clone())));
            }
            true => self.schedule(at, id, Due::Connect(other)),
            false => self.schedule(at, id, Due::Contact(Contact::NotRunning(name.clone()))),
        }
    }

    pub(super) fn connect(&mut self, id: Id, other: Id) {
        let link_to = |world: &Self, at: Id, to: Id| {
            world.nodes[at]
                .links
                .get(&world.nodes[to].name)
                .map(|link| link.to)
        };
        if !self.nodes[other].is_running()
            || self.nodes[other].backlog.is_some()
            || self.is_cut(id, other)
            || link_to(self, id, other).is_some()
            || link_to(self, other, id) == Some(id)
        {
            return;
        }
        for (local, remote) in [(id, other), (other, id)] {
            let name = self.nodes[remote].name.clone();
            let link = Link {
                to: remote,
                opened_at: self.now,
                last_arrival: self.now,
                received: 0,
            };
            // A new instance replaces the connection of an earlier one with its name.
            if self.nodes[local].links.insert(name.clone(), link).is_some() {
                let from = name.clone();
                self.schedule(self.now, local, Due::Event(Event::Disconnected { from }));
            }
            self.schedule(
                self.now,
                local,
                Due::Event(Event::Connected {
                    to: name,
                    visible: true,
                }),
            );
        }
        // OTP's `global` completes the mesh.
        for (local, remote) in [(id, other), (other, id)] {
            for name in self.nodes[remote].links.keys().cloned().collect::<Vec<_>>() {
                self.dial(local, &name);
            }
        }
    }

    fn is_cut(&self, a: Id, b: Id) -> bool {
        self.network.isolated.contains(&a)
            || self.network.isolated.contains(&b)
            || [Some([a, b]), Some([b, a])].contains(&self.network.broken_link)
    }

    pub(super) fn send(&mut self, id: Id, to: &NodeName, bytes: Vec<u8>) {
        let at = self.now + self.latency();
        let Some(link) = self.nodes[id].links.get_mut(to) else {
            return self.dial(id, to);
        };
        link.last_arrival = link.last_arrival.max(at);
        let link = *link;
        if !self.is_cut(id, link.to) {
            self.schedule(link.last_arrival, link.to, Due::Arrive(id, bytes));
        }
    }

    pub(super) fn arrive(&mut self, id: Id, sender: Id, bytes: Vec<u8>) -> Outcome {
        let from = self.nodes[sender].name.clone();
        match self.nodes[id].links.get_mut(&from) {
            Some(link) if link.to == sender => link.received += 1,
            _ => return Ok(()),
        }
        self.step(id, Event::Received { from, bytes })
    }

    pub(super) fn closed(&mut self, id: Id, other: Id) -> Outcome {
        let from = self.nodes[other].name.clone();
        if self.nodes[id]
            .links
            .get(&from)
            .is_none_or(|link| link.to != other)
        {
            return Ok(());
        }
        self.nodes[id].links.remove(&from);
        self.step(id, Event::Disconnected { from })
    }

    /// Answers a check whether a connected node runs Tiebeam.
    pub(super) fn observe(&mut self, id: Id, node: NodeName) {
        let link = self.nodes[id].links.get(&node);
        if link.is_some_and(|link| self.nodes[link.to].is_booting) {
            let at = self.now + self.plan.round_trip;
            self.schedule(at, id, Due::Event(Event::NoProcess { node }));
        }
    }

    /// Answers a check whether the process of a node still exists.
    pub(super) fn ask_host(&mut self, id: Id, node: NodeName, creation: u32) {
        let other = creation as Id;
        let event = if self.nodes[other].has_vanished || self.is_cut(id, other) {
            Event::Silent { node }
        } else if self.nodes[other].is_running() {
            Event::Reachable { node }
        } else {
            Event::Gone { node, creation }
        };
        self.schedule(self.now + Duration::from_secs(1), id, Due::Event(event));
    }
}
