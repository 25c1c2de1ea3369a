//! A process that registers a strong name whenever it is free, and works while it holds it.

use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Answer, ClaimStatus, Command, Request, RequestOptions, Retention};
use tiebeam_core::{Duration, Instant};

use super::codec::{decode_claim, encode_claim};
use super::{Flow, Message, Pid, Process};
use crate::ownership::World;
use crate::ownership::check::Work;

/// The retention of each name: that of `on_conflict: :exit`, and that of `:notify` and `:standby`.
pub(crate) const NAMES: [Retention; 2] = [Retention::Reacquire, Retention::Restore];

const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Holder {
    pub(crate) pid: Pid,
    pub(crate) name: u8,
    /// The token with which it works.
    pub(crate) token: Option<u64>,
    /// When its lease was first seen to have ended.
    pub(crate) unleased_since: Option<Instant>,
    is_suspended: bool,
    pending: Option<Pending>,
    /// Whether a notification has arrived since the pending request, which makes its reply stale.
    is_overtaken: bool,
}

#[derive(Debug, Clone, Copy)]
enum Pending {
    Acquire,
    /// Confirms a name that the log shows as this process's.
    Update {
        token: u64,
    },
    Release,
}

impl Holder {
    /// Gives a node one process for each name.
    pub(super) fn spawn_missing(world: &mut World, node: usize) {
        for name in 0..NAMES.len() as u8 {
            if world
                .name_holders()
                .any(|it| (it.pid.node, it.name) == (node, name))
            {
                continue;
            }
            let pid = world.new_pid(node);
            let holder = Self {
                pid,
                name,
                token: None,
                unleased_since: None,
                is_suspended: false,
                pending: None,
                is_overtaken: false,
            };
            world
                .processes
                .insert(pid, Process::Holder(Box::new(holder)));
            world.send(pid, Message::Timer);
        }
    }

    fn retention(&self) -> Retention {
        NAMES[usize::from(self.name)]
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        if !matches!(message, Message::Timer) {
            world.trace(format_args!(
                "{:?} name {} < {message:?}",
                self.pid, self.name
            ));
        }
        match message {
            Message::Timer => return self.tick(world),
            Message::ServerReply(_, reply) => self.on_server_reply(world, reply),
            Message::Claim(event) => {
                (self.token, self.is_overtaken) = (None, true);
                self.is_suspended = event.status == ClaimStatus::Suspended;
                // A notification may be on its way while the process unregisters.
                if !self.is_suspended && !matches!(self.pending, Some(Pending::Release)) {
                    world.counters.count(match self.retention() {
                        Retention::Restore => "names restored",
                        _ => "names resumed",
                    });
                    self.work(world, event.token);
                }
            }
            Message::ClaimLost { .. } if self.retention() == Retention::Restore => {
                (self.token, self.is_overtaken) = (None, true);
            }
            Message::ClaimLost { .. } => return Flow::Exit,
            other => unreachable!("unexpected message for a holder: {other:?}"),
        }
        Flow::Continue
    }

    /// Registers the name, or sometimes gives it up, so that it also moves without a fault.
    fn tick(&mut self, world: &mut World) -> Flow {
        let delay = world.random_between(0, 2_000);
        world.send_after(delay, self.pid, Message::Timer);
        if self.pending.is_some() || self.is_suspended {
            return Flow::Continue;
        }
        match self.token {
            None => self.request(world, Pending::Acquire),
            Some(_) if !world.workload.is_running || !world.one_in(10) => {}
            Some(_) if world.one_in(2) => return Flow::Exit,
            Some(_) => self.request(world, Pending::Release),
        }
        Flow::Continue
    }

    fn request(&mut self, world: &mut World, pending: Pending) {
        let (kind, name) = (Kind::Name, vec![self.name]);
        let value = encode_claim(world, self.pid, &[]);
        let command = match pending {
            Pending::Acquire => Command::Acquire {
                kind,
                name,
                value,
                ttl: None,
                pid: self.pid.encode(),
                wait: false,
            },
            Pending::Update { token } => Command::Update {
                kind,
                name,
                token,
                value,
            },
            Pending::Release => {
                let token = self.token.take().expect("it holds the name");
                Command::Release { kind, name, token }
            }
        };
        (self.pending, self.is_overtaken) = (Some(pending), false);
        let (timeout, options) = (
            TIMEOUT,
            RequestOptions::default().retained(self.retention()),
        );
        world.submit(self.pid, Request { command, timeout }, options);
    }

    fn on_server_reply(&mut self, world: &mut World, reply: tiebeam_core::Answer) {
        let pending = self.pending.take().expect("a request is in flight");
        let tiebeam_core::Answer::Raft(reply) = reply else {
            // The node has left.
            return;
        };
        match (pending, reply) {
            (Pending::Release, _) => self.is_suspended = false,
            _ if self.is_overtaken => {}
            (Pending::Acquire, Answer::Done(token))
            | (Pending::Update { token }, Answer::Done(_)) => {
                world.counters.count("names registered");
                self.work(world, token);
            }
            (
                Pending::Acquire,
                Answer::Held {
                    value: Some(value),
                    token,
                },
            ) if decode_claim(&value).0 == self.pid => {
                self.request(world, Pending::Update { token });
            }
            _ => {}
        }
    }

    fn work(&mut self, world: &mut World, token: u64) {
        (self.token, self.unleased_since) = (Some(token), None);
        world.check_sole_holder(self);
        world.check_token(self.pid, Work::Name(self.name), token);
    }
}
