//! Performs the Raft engine's effects.

use super::report::{Disk, Report, Stopped};
use super::writes::Purpose;
use super::{Group, Message};
use crate::leadership::consensus::{Consensus, Effect};
use crate::leadership::entry::{Index, Payload};
use crate::leadership::machine::Command as Instruction;

impl Group {
    pub(super) fn drive(&mut self) {
        while let Some(effect) = self.engine.as_mut().and_then(Consensus::poll) {
            self.carry_out(effect);
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(write) => {
                let disk = Disk {
                    founding: None,
                    clear: false,
                    write,
                };
                self.persist(Purpose::Engine(disk.write.token), disk);
            }
            Effect::Restore(snapshot) => {
                self.restore(&snapshot);
                self.note_seated();
            }
            Effect::Send { to, bytes } => {
                if let (Some(node), Some(group)) = (self.node_of(to), self.group())
                    && self.peers.is_up(&node)
                {
                    let from = self.member;
                    self.send(
                        &node,
                        Message::Packet {
                            group,
                            from,
                            to,
                            bytes,
                        },
                    );
                }
            }
            Effect::Apply { entry, request } => {
                self.copy.applied = entry.index;
                match &entry.payload {
                    Payload::Command(command) => self.apply(entry.index, command),
                    Payload::Configuration(configuration) => self.note_excused(configuration),
                    Payload::Noop => {}
                }
                self.applied_for(request);
                self.answer_reads();
                self.logged(&entry);
            }
            Effect::Read { request } => self.on_read(request),
            Effect::Unread { request } => self.on_unread(request),
            Effect::Unknown { request } => self.on_unknown(request),
            Effect::Leader { .. } => self.on_leader(),
            Effect::Configured(_) => {
                self.tell_members();
                self.tell_lost();
                self.look_after_seats();
            }
            Effect::OldCopy {
                member,
                confirmed,
                found,
            } => {
                if let Some(node) = self.node_of(member) {
                    let missing = confirmed.saturating_sub(found);
                    self.ready.reports.push(Report::OldCopy { node, missing });
                }
            }
            Effect::Stopped(fault) => self.stop(Stopped::Fault(fault)),
        }
    }

    /// Applies the next committed command.
    fn apply(&mut self, index: Index, command: &[u8]) {
        let (reply, changes) = self.copy.apply(index, command);
        self.clock.applied(&self.copy.machine, self.now);
        let origin = Instruction::origin(command);
        for change in &changes {
            self.copy.report(change, &mut self.ready.reports);
        }
        if let Some((session, number)) = origin {
            self.on_applied(session, number, index, reply);
        }
        for change in changes {
            self.on_change(change);
        }
        self.schedule_tick();
    }
}
