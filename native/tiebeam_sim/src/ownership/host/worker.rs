//! The runner of a slot of a singleton, a pool or a ring, with the application's code in it.

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::partition::Event;

use super::manager::EVENTUAL_TOKEN;
use super::{Flow, Message, Pid, Process};
use crate::ownership::World;
use crate::ownership::check::Work;

pub(crate) struct Worker {
    pub(crate) pid: Pid,
    pub(crate) slot: usize,
    /// The fencing token, or `None` without voters.
    token: Option<u64>,
    pub(crate) is_suspended: bool,
    manager: Pid,
    is_ready: bool,
    is_stopping: bool,
}

impl Worker {
    pub(super) fn spawn(world: &mut World, manager: Pid, slot: usize, token: Option<u64>) -> Pid {
        let pid = world.new_pid(manager.node);
        let worker = Self {
            pid,
            slot,
            token,
            is_suspended: false,
            manager,
            is_ready: false,
            is_stopping: false,
        };
        world
            .processes
            .insert(pid, Process::Worker(Box::new(worker)));
        world.observe_worker(pid);
        let delay = world.up_to(world.plan.child_delay);
        // A start may hang.
        if !(world.faults.has_churn && world.one_in(40)) {
            world.send_after(delay, pid, Message::Initialized);
        }
        if world.faults.has_churn && world.one_in(20) {
            world.counters.count("worker crashes");
            let delay = world.random_between(0, 3_000);
            world.send_after(delay, pid, Message::Stop);
        }
        pid
    }

    /// The token by which the reconciler knows the claim.
    pub(crate) fn claim(&self) -> u64 {
        self.token.unwrap_or(EVENTUAL_TOKEN)
    }

    pub(crate) fn has_lease(&self, world: &World) -> bool {
        self.token
            .is_none_or(|token| world.cluster.lease_covers(self.pid.node, token))
    }

    pub(crate) fn is_serving(&self, world: &World) -> bool {
        self.is_ready && !self.is_stopping && !self.is_suspended && self.has_lease(world)
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        world.history.runner_steps += 1;
        match message {
            Message::Initialized => {
                self.is_ready = true;
                world.send(self.manager, Message::Started(self.pid));
            }
            Message::Claim(_) => {
                world.counters.count("suspensions");
                self.is_suspended = true;
            }
            Message::Resume { token } => {
                world.counters.count("resumptions");
                if self.token.replace(token) != Some(token) {
                    world.check_session_end(self.pid.node);
                }
                self.is_suspended = false;
                world.check_token(self.pid, Work::Slot(self.slot), token);
            }
            Message::Release(_) => {
                self.stop(world, Duration::from_secs(1));
                // The runner bounds the cleanup.
                let timeout = world.plan.reconciler.limits.release;
                world.send_after(timeout, self.pid, Message::Stop);
            }
            Message::Partition(Event::Lost) => self.stop(world, Duration::from_millis(100)),
            Message::Stop => return Flow::Exit,
            other => unreachable!("unexpected message for a worker: {other:?}"),
        }
        Flow::Continue
    }

    pub(super) fn on_exit(self, world: &mut World) {
        world.send(self.manager, Message::Exited(self.pid));
    }

    /// Exits within `max`, or hangs.
    fn stop(&mut self, world: &mut World, max: Duration) {
        self.is_stopping = true;
        if !(world.faults.has_churn && world.one_in(4)) {
            let delay = world.up_to(max);
            world.send_after(delay, self.pid, Message::Stop);
        }
    }
}
