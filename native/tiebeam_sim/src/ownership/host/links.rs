//! Links between children, on any nodes. An exit spreads from a child to those that link to it.

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::ExitReason;

use super::{Message, Pid, Process};
use crate::ownership::World;
use crate::ownership::plan::Id;

/// How long a link warning lasts.
pub(super) const WARNING: Duration = Duration::from_secs(65);

impl World {
    /// Links each process of a child to a process of its target, unless that is about to exit.
    /// A link between nodes needs a connection.
    pub(crate) fn link(&mut self, id: Id) {
        let target = self.plan.link_target(id);
        let target = self.children().find(|child| {
            child.id == target && child.is_serving(self) && !child.is_warned(self.now)
        });
        let Some(target) = target.map(|child| child.pid) else {
            return;
        };
        let target_node = crate::node(target.node);
        let is_reachable =
            |node| node == target.node || self.cluster.connected(&crate::node(node), &target_node);
        for process in self.processes.values_mut() {
            if let Process::Child(child) = process
                && child.id == id
                && is_reachable(child.pid.node)
            {
                child.link(target);
            }
        }
    }

    pub(super) fn warn_links(&mut self, from: Pid) {
        self.send_to_links(from, || Message::LinkWarning);
    }

    pub(super) fn spread_exit(&mut self, from: Pid, reason: ExitReason<'static>) {
        self.send_to_links(from, || Message::LinkExit(from, reason));
    }

    fn send_to_links(&mut self, from: Pid, message: impl Fn() -> Message) {
        let linked = self.children().filter(|child| child.target == Some(from));
        for pid in linked.map(|child| child.pid).collect::<Vec<_>>() {
            self.send_from(from.node, pid, message());
        }
    }

    /// A closed connection breaks the links across it.
    pub(super) fn break_links(&mut self, node: usize, peer: usize) {
        let remote = self.children().filter_map(|child| {
            let target = child.target?;
            ((child.pid.node, target.node) == (node, peer)).then_some((child.pid, target))
        });
        for (pid, target) in remote.collect::<Vec<_>>() {
            self.send(
                pid,
                Message::LinkExit(target, ExitReason::Atom("noconnection")),
            );
        }
    }
}
