//! Calls from processes on any node: `GenServer.call({:tiebeam, node}, request)`.

pub(super) mod raft_codec;
pub(super) mod registry_codec;

use std::sync::Arc;

use tiebeam_core::{Command, Event, registry};
use tiebeam_wire::{Atom, Pid, Term};

use crate::cluster::codec::pid_bytes;
use crate::cluster::driver::Driver;
use crate::cluster::membership::handle::{DriverRequest, Requester};
use crate::cluster::raft::kv::Kv;
use crate::cluster::registry::RegistryError;
use crate::cluster::registry::table::Row;
use crate::cluster::term;
use crate::node::process::{Call, Process};
use crate::term::name::Name;
use crate::util::log::debug;

use raft_codec::RaftRequest;
use registry_codec::RegistryRequest;

impl Driver {
    /// Handles a call from any node. Returns an event if the request needs the core.
    pub(super) fn call(&mut self, call: Call, peer: &Atom, process: &Process) -> Option<Event> {
        let view = self.core.view();
        let reply = match call.request() {
            Term::Atom(request) => match request.as_str() {
                "members" => Some(Term::list(
                    view.members().map(term::member).collect::<Vec<_>>(),
                )),
                "health" => Some(term::health(&view)),
                "metrics" => Some(term::metrics(view.metrics())),
                "status" => {
                    self.lists.status(call);
                    return None;
                }
                "owners" => {
                    self.lists.owners(call);
                    return None;
                }
                _ => None,
            },
            Term::Tuple(request) => match request.as_slice() {
                [Term::Atom(request), Term::Pid(pid)] => match request.as_str() {
                    "subscribe" => Some(self.event_subscribers.subscribe(pid, process)),
                    "unsubscribe" => Some(self.event_subscribers.unsubscribe(pid, process)),
                    "subscribe_leader" => {
                        let leadership = self.leadership.replica.leadership();
                        Some(self.event_subscribers.follow(
                            pid,
                            &leadership,
                            view.cluster(),
                            process,
                        ))
                    }
                    "unsubscribe_leader" => Some(self.event_subscribers.unfollow(pid, process)),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        };
        let reply = match reply {
            Some(reply) => reply,
            None => match RegistryRequest::parse(call.request()) {
                Some(Ok(RegistryRequest::Read { scope, read })) if read.is_long() => {
                    self.lists.names(self.registry.clone(), scope, read, call);
                    return None;
                }
                Some(Ok(RegistryRequest::Read { scope, read })) => {
                    read.serve(&scope, self.registry.clone())
                }
                Some(Ok(RegistryRequest::Change { command, pid })) => {
                    return self.change(command, &pid, call, peer, process);
                }
                Some(Ok(RegistryRequest::Unregister { scope, name })) => {
                    return self.unregister(scope, &name, call, peer, process);
                }
                Some(Err(refusal)) => refusal,
                None => match RaftRequest::parse(call.request()) {
                    Some(Ok(RaftRequest::Leader)) => {
                        raft_codec::leader(&self.leadership.replica.leadership())
                    }
                    Some(Ok(RaftRequest::Claims(kind))) => {
                        let replica = Arc::clone(&self.leadership.replica);
                        self.lists.claims(replica, kind, call);
                        return None;
                    }
                    Some(Ok(RaftRequest::List(prefix, read))) => {
                        let kv = Kv::new(self.leadership.clone()).consistency(read);
                        self.lists.keys(kv, prefix, call);
                        return None;
                    }
                    Some(Ok(RaftRequest::Export(read))) => {
                        let kv = Kv::new(self.leadership.clone()).consistency(read);
                        self.lists.export(kv, call);
                        return None;
                    }
                    Some(Ok(RaftRequest::Import(backup))) => {
                        let kv = Kv::new(self.leadership.clone());
                        self.lists.import(kv, backup, call);
                        return None;
                    }
                    Some(Ok(RaftRequest::Restore(backup))) => {
                        let kv = Kv::new(self.leadership.clone());
                        self.lists.restore(kv, backup, call);
                        return None;
                    }
                    Some(Ok(RaftRequest::Command(request))) => {
                        let (_, reply_to) = call.into_parts();
                        let requester = Requester::Process(reply_to);
                        let command = Command::Raft(request);
                        return self.request_event(DriverRequest { command, requester }, process);
                    }
                    Some(Err(refusal)) => refusal,
                    // An unknown request, possibly from a newer release, must not crash the driver.
                    None => Term::tuple([Term::atom("error"), Term::atom("unknown_request")]),
                },
            },
        };
        if let Err(error) = call.reply_term(reply) {
            debug!("failed to send reply: {error}");
        }
        None
    }

    /// Changes a name or group on behalf of a caller. It can register or join processes on its own
    /// node or this one, but can remove only its own node's processes from groups.
    fn change(
        &mut self,
        mut command: registry::Command,
        pid: &Pid,
        call: Call,
        node: &Atom,
        process: &Process,
    ) -> Option<Event> {
        let (_, reply_to) = call.into_parts();
        let refused = {
            let own = pid.node == *self.node.name();
            let is_leave = matches!(command, registry::Command::Leave { .. });
            if is_leave && pid.node != *node && node != self.node.name() {
                Some(registry_codec::not_owner_error(pid))
            } else if pid.node != *node && !own {
                let not_local = RegistryError::Elsewhere { pid: pid.clone() };
                Some(registry_codec::encode_reply(Err(not_local)))
            } else if !own && self.node.router().connection(&pid.node).is_none() {
                // Monitoring would dial. A caller must not be able to trigger a dial by sending a
                // pid.
                let text = format!("cannot monitor {pid:?}: {} is not connected", pid.node);
                Some(registry_codec::invalid(text))
            } else {
                None
            }
        };
        if let Some(refusal) = refused {
            if let Err(error) = reply_to.reply_term(refusal) {
                debug!("failed to send reply: {error}");
            }
            return None;
        }
        if let registry::Command::Register { scope, resolve, .. } = &mut command {
            *resolve = self.registry.resolvers.contains(scope);
        }
        let command = Command::Registry(command);
        let requester = Requester::Process(reply_to);
        self.request_event(DriverRequest { command, requester }, process)
    }

    /// Unregisters a name on behalf of a caller. Among names registered through this node, a remote
    /// caller can remove only those of its own node's processes.
    fn unregister(
        &mut self,
        scope: String,
        name: &Name,
        call: Call,
        from: &Atom,
        process: &Process,
    ) -> Option<Event> {
        let (_, reply_to) = call.into_parts();
        let me = self.node.name();
        let holder = self.registry.table.name(&scope, name);
        let theirs = |row: &Row| row.pid.node == *from || row.node.as_str() != me.as_str();
        if let Some(row) = holder.as_ref().filter(|row| from != me && !theirs(row)) {
            if let Err(error) = reply_to.reply_term(registry_codec::not_owner_error(&row.pid)) {
                debug!("failed to send reply: {error}");
            }
            return None;
        }
        let command = Command::Registry(registry::Command::Unregister {
            scope,
            name: name.bytes().clone(),
            pid: holder.map(|row| pid_bytes(&row.pid)),
        });
        let requester = Requester::Process(reply_to);
        self.request_event(DriverRequest { command, requester }, process)
    }
}
