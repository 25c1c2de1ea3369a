//! Performs the Raft engine's effects.

use crate::raft::engine::consensus::{Consensus, Effect};
use crate::raft::engine::entry::{Index, Payload};
use crate::raft::fsm::{ADVANCE, Command as Instruction, Reply};
use crate::raft::group::api::position::LogIndex;
use crate::raft::group::api::report::{Disk, Led, Report, Stopped};
use crate::raft::group::history;
use crate::raft::group::protocol::message::Message;
use crate::raft::group::state::member::MemberStep;
use crate::raft::group::state::{Departure, Flow};
use crate::raft::group::storage::writes::Purpose;

impl MemberStep<'_> {
    /// Ends an event: performs the effects, sends the client's requests, and reports the leader.
    pub(crate) fn settle(&mut self) -> Flow {
        self.drive()?;
        self.client.verify_inherited(self.cx, self.me.group());
        while self.client.send_requests(self.cx, self.me) {
            self.drive()?;
        }
        let Self { cx, me, client, .. } = self;
        me.check_token_floor(cx, client);
        if !me.is_leaving() {
            client.resume_if_confirmed(cx);
        }
        // Report the lease first, so that it is visible to any observer of the new leader.
        cx.report_lease(me.lease(cx));
        let (term, leader) = (me.engine.status().term, me.leader(cx).map(|(_, node)| node));
        me.had_leader |= leader.is_some();
        me.is_catching_up = me.is_catching_up && !me.has_applied_commits(cx);
        let report = cx.last_reported.leader(Led { term, leader });
        cx.ready.reports.extend(report);
        me.announce_lost_quorum(cx);
        self.continue_leave()
    }

    pub(crate) fn drive(&mut self) -> Flow {
        while let Some(effect) = self.me.engine.poll() {
            self.execute(effect)?;
        }
        Flow::Continue(())
    }

    fn execute(&mut self, effect: Effect) -> Flow {
        let Self { cx, me, .. } = self;
        match effect {
            Effect::Persist(write) => {
                let disk = Disk {
                    bootstrap: None,
                    clear: false,
                    write,
                };
                cx.persist(Purpose::Engine(disk.write.token), disk);
            }
            Effect::Restore(snapshot) => {
                self.restore(&snapshot)?;
                self.voters.record_voters(self.me);
            }
            Effect::Send { to, bytes } => {
                if let Some(node) = me.node_of(cx, to)
                    && cx.peers.is_up(&node)
                {
                    let (group, from) = (me.group(), cx.member);
                    let packet = Message::Packet {
                        group,
                        from,
                        to,
                        bytes,
                    };
                    cx.send(&node, packet);
                }
            }
            Effect::Apply { entry, request } => {
                // The log of this group begins without a snapshot, and so from an empty replica.
                if cx.logged.is_of_other_group(me.group()) {
                    history::clear_replica(cx, self.client);
                }
                cx.copy.applied = LogIndex(entry.index);
                match &entry.payload {
                    Payload::Command(command) => self.apply(entry.index, command),
                    Payload::Configuration(configuration) => {
                        self.voters.record_demotions(cx, me, configuration)
                    }
                    Payload::Noop => {}
                }
                self.voters.applied_for(self.cx, request);
                self.serve_reads();
                self.logged(&entry);
            }
            Effect::Read { request } => {
                self.client.on_read(cx, request);
                self.serve_reads();
            }
            Effect::Unread { request } => self.client.on_unread(cx, request),
            Effect::Unknown { request } => self.voters.on_unknown(request),
            Effect::Leader { .. } => self.on_leader(),
            Effect::Configured(_) => {
                me.report_members(cx);
                me.report_peers(cx);
                self.voters.maintain_voters(cx, me);
            }
            Effect::OldCopy {
                member,
                confirmed,
                found,
            } => {
                if let Some(node) = me.node_of(cx, member) {
                    let missing = confirmed.saturating_sub(found);
                    cx.ready.reports.push(Report::OldCopy { node, missing });
                }
            }
            Effect::Stopped(fault) => {
                return Flow::Break(Departure::Stopped(Stopped::Fault(fault)));
            }
        }
        Flow::Continue(())
    }

    /// Applies the next committed command.
    fn apply(&mut self, index: Index, command: &[u8]) {
        let is_first = self.cx.copy.machine.applied() == 0;
        let (reply, changes) = self.cx.copy.apply(index, command);
        self.me.clock.applied(&self.cx.copy.machine, self.cx.now);
        let origin = Instruction::origin(command);
        for change in &changes {
            self.cx.copy.report(change, &mut self.cx.ready.reports);
        }
        self.me.branch.applied(&changes);
        if self.client.is_replaying(self.cx) {
            return self.me.schedule_tick(self.cx);
        }
        if let Some((session, number)) = origin {
            self.client.on_applied(self.cx, session, number, reply);
            if session == ADVANCE && !is_first {
                self.client.give_up_stale_claims(self.cx);
                self.client.raise_token_floor(self.cx.copy.revision());
            }
        }
        for change in changes {
            self.client.on_change(self.cx, change);
        }
        if let Reply::Held { .. } = reply {
            self.client.on_rejected(self.cx, command);
        }
        self.me.schedule_tick(self.cx);
    }

    pub(crate) fn serve_reads(&mut self) {
        if self.client.serve_reads(self.cx) {
            self.me.on_caught_up(self.cx, self.voters);
        }
    }
}
