//! Stops a process that lost a name conflict and must not run without the name.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_wire::{Pid, Term};

use crate::node::process::Process;
use crate::util::log::debug;

/// How long a process that traps exits has to stop by itself: OTP's default for workers.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends an exit signal. A local server that traps exits gets `sys:terminate/2` instead, and any
/// local process that traps exits is killed after a timeout.
pub(in crate::cluster) fn stop(sender: &Process, pid: &Pid, reason: Term) {
    let node = sender.node().clone();
    let entry = node.router().process(pid);
    let Some(entry) = entry.filter(|entry| entry.state().trap_exit) else {
        return sender.send_exit(pid, reason);
    };
    if entry.is_server.load(Ordering::Acquire) {
        // The request must name a process for the reply.
        let from = Term::tuple([Term::from(pid), Term::from(node.make_reference())]);
        let terminate = Term::tuple([Term::atom("terminate"), reason.clone()]);
        if let Err(error) = node.send(pid, Term::tuple([Term::atom("system"), from, terminate])) {
            debug!("failed to stop a server that lost its name: {error}");
        }
    } else {
        sender.send_exit(pid, reason.clone());
    }
    tokio::spawn(async move {
        let exit = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.wait_for_exit(&entry.pid));
        if exit.await.is_err() {
            node.router().exit(&entry, reason);
        }
    });
}
