//! Without voters, a child whose node is unreachable gets a copy, and either may exit by itself.

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::Exit;

use crate::ownership::check::Tolerance;
use crate::ownership::host::{Caller, Message, Operation, Pid};
use crate::ownership::plan::{Id, Role};
use crate::ownership::{Rule, Violation, World};

impl World {
    /// A pause that hides the node's names, but starts no copy.
    pub(super) fn run_short_silence(&mut self) -> Result<(), Violation> {
        let (id, original) = self.choose_original();
        self.pause(original.node, Duration::from_secs(12));
        self.wait(14_000, 14_000)?;
        match self.history.states.last_process(id) == Some(original) {
            true => Ok(()),
            false => Err(self.violate(Rule::Suspension, format!("child {id} got a copy"))),
        }
    }

    /// The original outlives its copy, even if that is started again, but not the reverse.
    pub(super) fn run_copy_exit(&mut self) -> Result<(), Violation> {
        let (id, original) = self.choose_original();
        let limit = self.max_silent_failover();
        let is_paused = self.one_in(2);
        match is_paused {
            true => self.pause(original.node, limit.plus(Duration::from_secs(5))),
            false => self.isolate(original.node),
        }
        let find_copy = |world: &Self| {
            let mut others = world.children().filter(|child| child.pid != original);
            let copy = others.find(|child| child.id == id && child.is_serving(world));
            copy.map(|copy| copy.pid)
                .ok_or_else(|| format!("child {id} has no copy"))
        };
        self.expect_within(limit, Rule::Suspension, |world| find_copy(world).map(drop))?;
        let copy = find_copy(self).expect("it was just found");

        let exits = if is_paused || self.one_in(2) {
            copy
        } else {
            original
        };
        self.counters.count("exits beside a copy");
        self.send(exits, Message::Exit(Exit::Normal));
        self.wait(0, 3_000)?;
        if exits == copy && self.one_in(2) {
            Caller::spawn(self, copy.node, id, Operation::Start, None);
            self.wait(0, 1_000)?;
        }
        self.heal();
        self.run_for(self.faults.until.since(self.now))?;
        if self.one_in(3) {
            self.await_reconnection(original.node)?;
            self.stop_node(original.node)?;
        }
        self.workload.is_running = false;
        self.eventually(Self::converged)?;

        let survivor = self.children().find(|child| child.id == id);
        let survivor = survivor.map(|child| self.history.states.first_process(child.pid));
        let expected = (exits == copy).then(|| self.history.states.first_process(original));
        if survivor == expected {
            return Ok(());
        }
        let details = format!("after the exit of {exits:?}, child {id} stems from {survivor:?}");
        Err(self.violate(Rule::Retention, details))
    }

    fn choose_original(&mut self) -> (Id, Pid) {
        self.history.tolerance = Tolerance::nodes(0);
        let id = self.plan.ids(|role| role == Role::Transient)[0];
        (id, self.nodes[0].tables.names.children[&id])
    }
}
