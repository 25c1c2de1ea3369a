//! Applies registry changes to the table, and notifies processes that lose or gain a name.

use tiebeam_core::registry::{Change, Key, Loss, OnConflict, PurgeBatch};
use tiebeam_wire::elixir::inspect;
use tiebeam_wire::{Pid, Term};

use crate::cluster::codec::pid_of;
use crate::cluster::driver::Driver;
use crate::cluster::driver::remote::registry_codec;
use crate::cluster::registry::event::KeyedEvent;
use crate::cluster::registry::loser;
use crate::cluster::status::is_internal;
use crate::node::process::Process;
use crate::term::name::{Name, term_of};
use crate::util::log::{info, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

impl Driver {
    pub(super) fn table(&mut self, change: &Change) {
        let removed = self.registry.table.apply(change, &mut self.atoms);
        if self.registry_events.has_subscribers()
            && let Some(event) = KeyedEvent::change(change, &mut self.atoms)
        {
            self.registry_events.publish(event.with_removed(removed));
        }
    }

    /// Deletes a batch of a departed node's rows: immediately if a subscriber wants them, so that
    /// its events keep their order.
    pub(super) fn purge(&mut self, mut batch: PurgeBatch) {
        let table = &self.registry.table;
        if table.reports_purged_rows() {
            let removed = table.delete_hidden(&std::mem::take(&mut batch.keys), &mut self.atoms);
            self.registry_events
                .publish(KeyedEvent::default().with_removed(removed));
        }
        table.add_purged(batch.keys, batch.is_last);
    }

    /// Notifies a process that it lost its name. The process is local, or registered through this
    /// node.
    pub(super) fn lost(&mut self, loss: &Loss, process: &Process) {
        let Some(pid) = pid_of(&loss.pid, &mut self.atoms) else {
            return;
        };
        let name = Name::from_bytes_unchecked(loss.key.name());
        let children = &self.registry.table.child_names;
        children.lost(loss.key.scope(), name, &pid);
        let winner = loss.kept.as_ref();
        let winner = winner.and_then(|winner| pid_of(winner, &mut self.atoms));
        if !loss.is_replaced {
            log_loss(loss, winner.as_ref(), process);
        }
        let winner = winner.map_or_else(|| Term::atom("nil"), Term::from);
        let name = term_of(loss.key.name());
        match loss.on_conflict {
            OnConflict::Exit => {
                // Supervisors do not count this exit reason toward their restart intensity.
                let reason = Term::tuple([Term::atom("name_conflict"), name, winner]);
                loser::stop(process, &pid, Term::tuple([Term::atom("shutdown"), reason]));
            }
            OnConflict::Notify | OnConflict::Standby => {
                let scope = registry_codec::scope_term(loss.key.scope());
                self.send_event(&pid, [Term::atom("lost"), scope, name, winner], process);
            }
        }
        if let Some(event) = KeyedEvent::lost(loss, &mut self.atoms) {
            self.registry_events.publish(event);
        }
    }

    /// Records a request to unregister a name, for `pid` or else for its holder.
    pub(super) fn unregistering(&mut self, scope: &str, name: &[u8], pid: Option<&[u8]>) {
        let table = &self.registry.table;
        let name = Name::from_bytes_unchecked(name);
        let pid = match pid {
            Some(pid) => pid_of(pid, &mut self.atoms),
            None => table.name(scope, &name).map(|row| row.pid),
        };
        if let Some(pid) = pid {
            table.child_names.given_up(scope, name, &pid);
        }
    }

    pub(super) fn promoted(&mut self, key: &Key, pid: &[u8], process: &Process) {
        if let Some(pid) = pid_of(pid, &mut self.atoms) {
            let scope = registry_codec::scope_term(key.scope());
            let event = [Term::atom("promoted"), scope, term_of(key.name())];
            self.send_event(&pid, event, process);
            if let Some(name) = name_to_log("promoted", key, process) {
                info!(scope = key.scope(), "a standby took over the name {name}");
            }
        }
        if let Some(event) = KeyedEvent::promoted(key, pid, &mut self.atoms) {
            self.registry_events.publish(event);
        }
    }
}

fn log_loss(loss: &Loss, winner: Option<&Pid>, process: &Process) {
    let Some(name) = name_to_log("lost", &loss.key, process) else {
        return;
    };
    let (scope, node) = (loss.key.scope(), winner.map(|pid| pid.node.as_str()));
    match (loss.on_conflict, node) {
        (OnConflict::Standby, Some(_)) => {
            info!(scope, node, "a process stands by for the name {name}")
        }
        (OnConflict::Exit, _) => info!(scope, node, "stopping a process that lost the name {name}"),
        _ => warn!(
            scope,
            node, "a process lost the name {name}, and runs on without it"
        ),
    }
}

/// Formats one of the application's names, at a limited rate: a netsplit can affect them all.
fn name_to_log(event: &str, key: &Key, process: &Process) -> Option<String> {
    #[derive(Default)]
    struct Logged(Mutex<LogThrottle>);

    if is_internal(key.scope(), key.name()) {
        return None;
    }
    let name = inspect(&term_of(key.name())).to_string();
    let logged = process.node().extension::<Logged>();
    let is_due = logged.0.lock().is_due(&format!("{event} {name}"));
    is_due.then_some(name)
}
