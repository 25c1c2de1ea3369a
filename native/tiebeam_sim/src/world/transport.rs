//! The simulated distribution layer: connecting, message delivery, ticks and disconnect detection.

use tiebeam_core::{Duration, Event, Instant, Kind, NodeName};

use super::{InFlight, Output, SimEvent, Violation, World};
use crate::machine::{Port, State};
use crate::network::{Lane, Link};

/// Maximum number of messages buffered on a partitioned connection. Beyond it the link is busy, and
/// drivers drop messages.
const MAX_HELD: usize = 1024;

/// Interval at which a plain node reconnects its mesh.
const MESH: Duration = Duration::from_secs(5);

/// Timeout for a host check.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    pub(super) fn send(
        &mut self,
        link: Link,
        from: usize,
        to: usize,
        bytes: Vec<u8>,
        garbled: bool,
    ) {
        self.counters.sent += 1;
        self.counters.sent_bytes += bytes.len() as u64;
        self.counters.largest = self.counters.largest.max(bytes.len() as u64);
        if crate::check::small(&bytes) {
            self.counters.largest_datagram = self.counters.largest_datagram.max(bytes.len() as u64);
        }
        self.machines[from].sent += 1;
        self.machines[from].sent_bytes += bytes.len() as u64;
        if let Some(recorded) = &mut self.recorded {
            recorded.push((from, to, bytes.clone()));
        }
        if self.network.loses(&mut self.random, self.now, from, to) {
            self.counters.lost += 1;
            return;
        }
        if self.network.is_too_large(from, to, bytes.len()) {
            match self.network.conditions.lane {
                Lane::Connection => self.cut(from, to),
                Lane::Datagram => return,
            }
        }
        let packet = InFlight {
            link,
            bytes,
            garbled,
            signal: None,
        };
        if self.network.is_cut(from, to) {
            self.counters.cut += 1;
            if self.network.conditions.lane == Lane::Connection {
                let held = self.held.entry((from, to)).or_default();
                if held.len() < MAX_HELD {
                    held.push(packet);
                }
            }
            return;
        }
        self.transmit_packet(from, to, packet);
    }

    /// Sends a message of the application, in order with those of the cores. It is lost only with
    /// the connection.
    pub(crate) fn send_signal(&mut self, from: usize, to: usize, signal: u64) {
        let Some(link) = self.machines[from].ports[to].link else {
            return;
        };
        let packet = InFlight {
            link,
            bytes: Vec::new(),
            garbled: false,
            signal: Some(signal),
        };
        match self.network.is_cut(from, to) {
            true => self.held.entry((from, to)).or_default().push(packet),
            false => self.transmit_packet(from, to, packet),
        }
    }

    fn transmit_packet(&mut self, from: usize, to: usize, packet: InFlight) {
        let mut at = self.now + self.network.delay(&mut self.random);
        match self.network.conditions.lane {
            Lane::Connection => {
                let port = &mut self.machines[to].ports[from];
                port.latest = port.latest.max(at);
                at = port.latest;
            }
            Lane::Datagram => {
                let conditions = &self.network.conditions;
                let (max_extra_delay, duplicate) =
                    (conditions.max_extra_delay.as_micros(), conditions.duplicate);
                let share = conditions.delay_rate;
                let add_delay = |at: Instant, random: &mut tiebeam_core::Random| {
                    at + Duration::from_micros(random.below(max_extra_delay + 1))
                };
                if duplicate > 0 && self.random.below(1000) < duplicate {
                    self.counters.duplicated += 1;
                    let copy = InFlight {
                        bytes: packet.bytes.clone(),
                        ..packet
                    };
                    let at = add_delay(at, &mut self.random);
                    self.schedule(
                        at,
                        SimEvent::Arrive {
                            from,
                            to,
                            packet: Box::new(copy),
                        },
                    );
                }
                if share > 0 && self.random.below(1000) < share {
                    at = add_delay(at, &mut self.random);
                }
            }
        }
        self.schedule(
            at,
            SimEvent::Arrive {
                from,
                to,
                packet: Box::new(packet),
            },
        );
    }

    pub(super) fn arrive(
        &mut self,
        from: usize,
        to: usize,
        packet: InFlight,
    ) -> Result<(), Violation> {
        let InFlight {
            link,
            bytes,
            garbled,
            signal,
        } = packet;
        if self.network.is_cut(from, to) && self.network.conditions.lane == Lane::Datagram {
            return Ok(());
        }
        let now = self.now;
        let port = &mut self.machines[to].ports[from];
        if port.link != Some(link) {
            // A live host resets an unknown connection (TCP RST).
            if self.machines[to].state != State::Vanished && !self.network.is_cut(to, from) {
                let at = now + self.network.delay(&mut self.random);
                self.schedule(
                    at,
                    SimEvent::Lost {
                        node: from,
                        peer: to,
                        link,
                    },
                );
            }
            return Ok(());
        }
        if self.machines[to].paused.is_none() {
            let port = &mut self.machines[to].ports[from];
            port.packets += 1;
            port.last_received = now;
        }
        if let Some(signal) = signal {
            self.output(to, Output::Signal(signal));
            return Ok(());
        }
        self.machines[to].received_bytes += bytes.len() as u64;
        let from = self.machines[from].name.clone();
        self.dispatch(to, Event::Received { from, bytes }, garbled)
    }

    /// Returns the number of packets received on a connection, including ticks.
    pub(super) fn received(&self, node: usize, peer: usize) -> Option<u64> {
        let port = &self.machines[node].ports[peer];
        port.link?;
        let age = port.stopped.unwrap_or(self.machines[peer].age(self.now));
        let ticks = age.as_micros().saturating_sub(port.base.as_micros())
            / self.network.conditions.tick.as_micros();
        Some(port.packets + ticks)
    }

    pub(super) fn dial(&mut self, from: usize, to: usize) {
        if from == to || !self.machines[from].dials.insert(to) {
            return;
        }
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let host = &self.machines[to];
        if is_cut || host.state == State::Vanished || host.paused.is_some() {
            let at = self.now + self.network.conditions.dial_timeout;
            self.schedule(at, SimEvent::Unanswered { from, to });
        } else {
            // Connecting takes one round trip.
            let round_trip = self.network.delay(&mut self.random).times(2);
            self.schedule(self.now + round_trip, SimEvent::Dialled { from, to });
        }
    }

    /// Checks whether a node instance is still listening. A partitioned or vanished host does not
    /// respond.
    pub(super) fn check_host(&mut self, from: usize, node: NodeName, creation: u32) {
        // If two hosts share the name, prefer the one with this creation.
        let hosts = self.names.get(&node).into_iter().flatten().copied();
        let runs = hosts
            .clone()
            .find(|&host| self.machines[host].creation == creation);
        let Some(host) = runs.or(hosts.clone().next()) else {
            return;
        };
        let machine = &self.machines[host];
        let cut = self.network.is_cut(from, host) || self.network.is_cut(host, from);
        // The check takes one round trip.
        let round_trip = self.network.conditions.delay.times(2);
        let (after, event) = if cut || machine.state == State::Vanished {
            (REPLY_TIMEOUT, Event::Silent { node })
        } else if !machine.runs() || (machine.kind != Kind::Plain && machine.creation != creation) {
            (round_trip, Event::Gone { node, creation })
        } else {
            (round_trip, Event::Reachable { node })
        };
        self.schedule(self.now + after, SimEvent::HostReply { from, event });
    }

    /// Resolves a node name to a host, as seen by `from`.
    pub(super) fn resolve(&self, from: usize, name: &NodeName) -> Option<usize> {
        let hosts = self.names.get(name)?;
        let hosts: Vec<usize> = hosts
            .iter()
            .copied()
            .filter(|&host| self.machines[host].runs())
            .collect();
        hosts
            .get(from % hosts.len().max(1))
            .copied()
            .or_else(|| self.names[name].first().copied())
    }

    pub(super) fn dialled(&mut self, from: usize, to: usize) -> Result<(), Violation> {
        let dialling = self.machines[from].dials.remove(&to);
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let (name, peer) = (
            self.machines[from].name.clone(),
            self.machines[to].name.clone(),
        );
        if !dialling
            || !self.machines[from].runs()
            || self.machines[from].paused.is_some()
            || !self.machines[to].runs()
            || self.machines[to].paused.is_some()
            || is_cut
            || name == peer
            || self.linked(from, &peer).is_some()
        {
            return Ok(());
        }
        // Another host with this name is connected: OTP refuses a second one.
        if self.linked(to, &name).is_some_and(|other| other != from) {
            return Ok(());
        }
        // The peer may still hold a stale connection, which it drops now.
        if let Some(old) = self.machines[to].ports[from].link {
            self.lost(to, from, old)?;
        }
        let link = self.network.open();
        for (node, peer) in [(from, to), (to, from)] {
            let base = self.machines[peer].age(self.now);
            self.machines[node].ports[peer] = Port {
                link: Some(link),
                latest: self.now,
                base,
                ..Port::default()
            };
            self.output(node, Output::Connected(peer));
        }
        self.held.remove(&(from, to));
        self.held.remove(&(to, from));
        self.dispatch(
            from,
            Event::Connected {
                to: peer,
                visible: true,
            },
            false,
        )?;
        self.dispatch(
            to,
            Event::Connected {
                to: name,
                visible: true,
            },
            false,
        )
    }

    /// Notifies one side that its connection closed.
    pub(super) fn lost(&mut self, node: usize, peer: usize, link: Link) -> Result<(), Violation> {
        if self.machines[node].ports[peer].link != Some(link) {
            return Ok(());
        }
        self.machines[node].ports[peer].link = None;
        self.held.remove(&(node, peer));
        self.output(node, Output::Disconnected(peer));
        let from = self.machines[peer].name.clone();
        self.dispatch(node, Event::Disconnected { from }, false)
    }

    /// Closes a connection. The peer notices after the network delay, or by tick timeout if
    /// partitioned.
    pub(super) fn close(&mut self, node: usize, peer: usize) -> Result<(), Violation> {
        let Some(link) = self.machines[node].ports[peer].link else {
            return Ok(());
        };
        if self.network.is_cut(node, peer) {
            self.expect_ticks(peer, node, link);
        } else {
            let at = self.now + self.network.delay(&mut self.random);
            self.schedule(
                at,
                SimEvent::Lost {
                    node: peer,
                    peer: node,
                    link,
                },
            );
        }
        self.lost(node, peer, link)
    }

    /// Schedules the tick timeout at which `node` notices that `peer` is silent.
    pub(super) fn expect_ticks(&mut self, node: usize, peer: usize, link: Link) {
        let at = self.now + self.network.detection_delay(&mut self.random);
        let since = self.now;
        self.schedule(
            at,
            SimEvent::TickDue {
                node,
                peer,
                link,
                since,
            },
        );
    }

    pub(super) fn tick_due(
        &mut self,
        node: usize,
        peer: usize,
        link: Link,
        since: Instant,
    ) -> Result<(), Violation> {
        if self.machines[node].ports[peer].link != Some(link) {
            return Ok(());
        }
        let other = &self.machines[peer];
        let silent = !other.runs()
            || other.paused.is_some_and(|paused| paused <= since)
            || other.ports[node].link != Some(link)
            || self
                .network
                .cut_since(peer, node)
                .is_some_and(|cut| cut <= since);
        if !silent {
            return Ok(());
        }
        if self.machines[node].paused.is_some() {
            // A paused process cannot notice yet.
            self.expect_ticks(node, peer, link);
            return Ok(());
        }
        self.close(node, peer)
    }

    pub(super) fn cut(&mut self, from: usize, to: usize) {
        if from == to || self.network.is_cut(from, to) {
            return;
        }
        self.network.cut(self.now, from, to);
        let age = self.machines[from].age(self.now);
        let port = &mut self.machines[to].ports[from];
        if let Some(link) = port.link {
            port.stopped = Some(age);
            self.expect_ticks(to, from, link);
        }
    }

    pub(super) fn heal(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            if !self.network.heal(from, to) {
                continue;
            }
            let age = self.machines[from].age(self.now);
            let port = &mut self.machines[to].ports[from];
            if let Some(stopped) = port.stopped.take() {
                let missed = age.as_micros().saturating_sub(stopped.as_micros());
                port.base = Duration::from_micros(port.base.as_micros() + missed);
            }
            for packet in self.held.remove(&(from, to)).unwrap_or_default() {
                self.transmit_packet(from, to, packet);
            }
        }
        for (node, peer) in [(a, b), (b, a)] {
            // A half-open connection is detected at the next tick.
            if let Some(link) = self.machines[node].ports[peer].link
                && self.machines[peer].ports[node].link != Some(link)
                && self.machines[peer].state != State::Vanished
            {
                let at = self.now
                    + Duration::from_micros(
                        self.random.below(self.network.conditions.tick.as_micros()),
                    );
                self.schedule(at, SimEvent::Lost { node, peer, link });
            }
        }
    }

    pub(super) fn heal_all(&mut self) {
        for a in 0..self.machines.len() {
            for b in 0..a {
                self.heal(a, b);
            }
        }
    }

    /// Probes the kernel of `to` over the existing connection.
    pub(super) fn observe(&mut self, from: usize, to: usize, probe: u64) {
        if self.machines[from].ports[to].link.is_none() || self.is_dropped(from, to) {
            return;
        }
        let at = self.now + self.network.delay(&mut self.random);
        self.schedule(at, SimEvent::Probe { from, to, probe });
    }

    pub(super) fn on_probe(&mut self, from: usize, to: usize, probe: u64) {
        let machine = &mut self.machines[to];
        if !machine.runs() || machine.ports[from].link.is_none() {
            return;
        }
        if machine.paused.is_some() {
            machine.queued_probes.push((from, probe));
            return;
        }
        machine.ports[from].packets += 1;
        if self.is_dropped(to, from) {
            return;
        }
        let at = self.now + self.network.delay(&mut self.random);
        self.schedule(
            at,
            SimEvent::ProbeReply {
                from: to,
                to: from,
                probe,
            },
        );
    }

    pub(super) fn on_probe_reply(
        &mut self,
        from: usize,
        to: usize,
        probe: u64,
    ) -> Result<(), Violation> {
        let now = self.now;
        let machine = &mut self.machines[to];
        if machine.ports[from].link.is_none() {
            return Ok(());
        }
        if machine.paused.is_none() {
            machine.ports[from].packets += 1;
            machine.ports[from].last_received = now;
        }
        self.counters.observed += 1;
        let node = self.machines[from].name.clone();
        self.dispatch(to, Event::Observed { node, probe }, false)
    }

    /// Whether a message that is sent now is lost.
    fn is_dropped(&mut self, from: usize, to: usize) -> bool {
        self.network.is_cut(from, to) || self.network.loses(&mut self.random, self.now, from, to)
    }

    /// Connects a plain node to all reachable nodes, like OTP's `global`.
    pub(super) fn mesh(&mut self, node: usize, creation: u32) {
        let machine = &self.machines[node];
        if !machine.runs() || machine.creation != creation || machine.kind != Kind::Plain {
            return;
        }
        if machine.paused.is_none() {
            for peer in 0..self.machines.len() {
                if self.machines[node].ports[peer].link.is_none() && self.machines[peer].runs() {
                    self.dial(node, peer);
                }
            }
        }
        let at = self.now + self.random.jitter(MESH);
        self.schedule(at, SimEvent::Mesh { node, creation });
    }

    /// Sends random bytes that no decoder may accept: they are empty, or have an invalid version.
    pub(super) fn garble(&mut self, from: &NodeName, to: &NodeName) {
        let (Some(from), Some(to)) = (self.number(from), self.number(to)) else {
            return;
        };
        let Some(link) = self.machines[from].ports[to].link else {
            return;
        };
        let length = self.random.below(64) as usize;
        let mut bytes: Vec<u8> = (0..length).map(|_| self.random.bits() as u8).collect();
        if let Some(version) = bytes.first_mut() {
            // No version will ever have this number.
            *version |= 0x80;
        }
        self.send(link, from, to, bytes, true);
    }
}
