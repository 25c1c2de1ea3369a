//! One node whose peers are scripted by the test.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{format_notice, name};
use crate::membership::message::{
    Body, Claim, Hello, Message, Metadata, Update, cluster_digest, decode, encode,
};
use crate::{Cluster, Config, Event, Instant, Kind, Member, Ready, Status};

pub(super) struct Node {
    pub(super) cluster: Cluster,
    /// The time in milliseconds.
    pub(super) now: u64,
}

pub(super) fn config(node: &str) -> Config {
    Config::new(name(node), 1, Kind::Rust)
}

impl Node {
    pub(super) fn new(config: Config) -> Self {
        let mut node = Self {
            cluster: Cluster::new(config).unwrap(),
            now: 0,
        };
        node.step(Event::Woke);
        node
    }

    /// Creates a node with `others` as members, all with creation 1 and incarnation 0.
    pub(super) fn with_members(config: Config, others: &[&str]) -> Self {
        let mut node = Self::new(config);
        for other in others {
            node.connected(other);
            node.received(other, welcome(other, 1, 0));
        }
        node
    }

    /// The node's view of another member.
    pub(super) fn member(&self, subject: &str) -> Member {
        let mut members = self.cluster.view().members();
        members
            .find(|member| member.node == name(subject))
            .cloned()
            .unwrap()
    }

    pub(super) fn step(&mut self, event: Event) -> Ready {
        self.cluster.handle(Instant::from_millis(self.now), event);
        self.cluster.ready()
    }

    pub(super) fn connected(&mut self, to: &str) -> Ready {
        let to = name(to);
        self.step(Event::Connected { to, visible: true })
    }

    /// Opens a connection to a hidden node.
    pub(super) fn hidden(&mut self, to: &str) -> Ready {
        let to = name(to);
        self.step(Event::Connected { to, visible: false })
    }

    pub(super) fn disconnected(&mut self, from: &str) -> Ready {
        self.step(Event::Disconnected { from: name(from) })
    }

    pub(super) fn received(&mut self, from: &str, message: Message) -> Ready {
        self.step(Event::Received {
            from: name(from),
            bytes: encode(&message),
        })
    }

    /// Steps at each deadline up to `until`.
    pub(super) fn sleep_until(&mut self, until: u64) -> Ready {
        self.live_until(until, &[])
    }

    /// Steps at each deadline up to `until`, while `others` ack every ping and nack every indirect
    /// probe.
    pub(super) fn live_until(&mut self, until: u64, others: &[&str]) -> Ready {
        let mut ready = Ready::default();
        while let Some(deadline) = self.cluster.deadline() {
            let due = deadline.as_micros().div_ceil(1000);
            if due > until {
                break;
            }
            self.now = self.now.max(due);
            let done = self.step(Event::Woke);
            for (to, message) in sent(&done) {
                if !others.contains(&&*to) {
                    continue;
                }
                let held = self.status(&to).map_or(0, |(incarnation, _)| incarnation);
                let reply = match message.body {
                    Body::Ping { number } => Body::Ack {
                        number,
                        creation: 1,
                        incarnation: held,
                    },
                    Body::PingReq { number, .. } => Body::Nack { number },
                    _ => continue,
                };
                ready.append(self.received(&to, message_of(1, held, reply)));
            }
            ready.append(done);
        }
        self.now = until;
        ready
    }

    pub(super) fn statuses(&self) -> Vec<(String, Status)> {
        let members = self.cluster.view().members();
        members
            .map(|member| (member.node.to_string(), member.status))
            .collect()
    }

    /// The incarnation and status of a member.
    pub(super) fn status(&self, node: &str) -> Option<(u64, Status)> {
        let mut members = self.cluster.view().members();
        members
            .find(|member| member.node == name(node))
            .map(|member| (member.incarnation, member.status))
    }
}

pub(super) fn message_of(creation: u32, incarnation: u64, body: Body) -> Message {
    Message {
        cluster: cluster_digest("default"),
        creation,
        incarnation,
        body,
        updates: Vec::new(),
        broadcasts: Vec::new(),
    }
}

/// A gossip message from a node with creation 1 and incarnation 0.
pub(super) fn gossip(updates: impl IntoIterator<Item = Update>) -> Message {
    Message {
        updates: updates.into_iter().collect(),
        ..message_of(1, 0, Body::Gossip)
    }
}

pub(super) fn introduction(node: &str, incarnation: u64) -> Hello {
    Hello {
        cluster: String::from("default"),
        node: name(node),
        kind: Kind::Beam,
        metadata: Metadata {
            version: incarnation,
            bytes: Arc::from(&[][..]),
        },
        held: None,
    }
}

pub(super) fn hello(node: &str, creation: u32, incarnation: u64) -> Message {
    let body = Body::Hello(introduction(node, incarnation));
    message_of(creation, incarnation, body)
}

pub(super) fn welcome(node: &str, creation: u32, incarnation: u64) -> Message {
    let body = Body::Welcome(introduction(node, incarnation));
    message_of(creation, incarnation, body)
}

pub(super) fn update(node: &str, creation: u32, incarnation: u64, claim: Claim) -> Update {
    Update {
        node: name(node),
        creation,
        incarnation,
        kind: Kind::Beam,
        claim,
        metadata: None,
    }
}

pub(super) fn suspect(reporter: &str) -> Claim {
    Claim::Suspect {
        reporter: name(reporter),
    }
}

pub(super) fn sent(ready: &Ready) -> Vec<(String, Message)> {
    // These tests ignore messages of the registry.
    let sent = ready.messages.iter();
    sent.filter(|(_, bytes)| !bytes.starts_with(&crate::registry::PREFIX))
        .map(|(to, bytes)| (to.to_string(), decode(bytes).unwrap()))
        .collect()
}

/// The bodies of the messages sent to one node.
pub(super) fn bodies(ready: &Ready, node: &str) -> Vec<Body> {
    let sent = sent(ready).into_iter().filter(|(to, _)| to == node);
    sent.map(|(_, message)| message.body).collect()
}

pub(super) fn notices(ready: &Ready) -> Vec<String> {
    ready.notices.iter().filter_map(format_notice).collect()
}
