//! Questions to the kernels of nodes that do not run Tiebeam, or whose Tiebeam does not answer.
//!
//! Each question is the one that OTP's `net_adm:ping/1` asks, but no process waits for the answer:
//! `{'$gen_call', {Pid, Ref}, {is_auth, node()}}` goes to `net_kernel`, and `{Ref, yes}` may come back. Source:
//! `gen:call/4`, `net_kernel`. Until then the cluster's process on that node is monitored, which tells whether there is
//! one.

use std::collections::VecDeque;

use tiebeam_core::{Event, NodeName};
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Reference, Term};

use crate::node::process::{Destination, Process};
use crate::node::router::NotSent;

/// The most questions whose answer may still come. The core asks a few per period, so the oldest of these is minutes old. An
/// answer to a forgotten question is dropped.
pub(super) const MAX_OBSERVATIONS: usize = 1024;

/// The open questions, oldest first.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Observations(VecDeque<Observation>);

#[derive(Debug)]
struct Observation {
    reference: Reference,
    monitor: Reference,
    node: NodeName,
    probe: u64,
}

impl Observations {
    /// Asks the kernel of a node over its existing connection. `registered` is the name of the cluster's process there.
    pub(in crate::cluster) fn ask(
        &mut self,
        node: NodeName,
        registered: &Atom,
        probe: u64,
        process: &Process,
    ) -> Result<(), NotSent> {
        let router = process.node().router();
        let Ok(peer) = Atom::new(node.as_str()) else {
            return Err(NotSent::NoConnection);
        };
        let reference = router.make_reference();
        let from = Term::tuple([Term::from(process.pid()), Term::from(&reference)]);
        let request = Term::tuple([Term::atom("is_auth"), Term::from(router.name().clone())]);
        let control = Control::RegSend {
            from: process.pid().clone(),
            name: Atom::of("net_kernel"),
        };
        let call = Term::tuple([Term::atom("$gen_call"), from, request]);
        router.send_at_once(process.entry(), &peer, control, Some(call))?;
        let monitor = process.monitor(Destination::Name {
            name: registered.clone(),
            node: peer,
        });
        if self.0.len() == MAX_OBSERVATIONS
            && let Some(oldest) = self.0.pop_front()
        {
            process.demonitor(&oldest.monitor);
        }
        self.0.push_back(Observation {
            reference,
            monitor,
            node,
            probe,
        });
        Ok(())
    }

    /// Returns the event for the end of a monitor; `None` if it is no question's, or says nothing about the process.
    pub(in crate::cluster) fn ended(&self, monitor: &Reference, reason: &Term) -> Option<Event> {
        let asked = self.0.iter().find(|asked| asked.monitor == *monitor)?;
        let node = asked.node.clone();
        reason
            .is_atom("noproc")
            .then_some(Event::NoProcess { node })
    }

    /// Returns the event for an answer `{Ref, Reply}`; `None` if no such question is open.
    pub(in crate::cluster) fn answered(
        &mut self,
        reference: &Reference,
        process: &Process,
    ) -> Option<Event> {
        let at = self
            .0
            .iter()
            .position(|asked| asked.reference == *reference)?;
        let Observation {
            monitor,
            node,
            probe,
            ..
        } = self.0.remove(at)?;
        process.demonitor(&monitor);
        Some(Event::Observed { node, probe })
    }

    /// Forgets the questions to a node whose connection is gone: their answers cannot come any more.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.0.retain(|asked| asked.node != *node);
    }
}
