//! All transitions between a node's states. `state` has the diagram.

pub(super) mod effects;
pub(super) mod graceful_leave;
pub(super) mod leader;

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::api::command::Answer;
use super::api::config::{BootstrapRecord, Stored, Timing};
use super::api::report::{Report, Stopped};
use super::bootstrap::{self, Bootstrapped, Origin, Outside, Stage};
use super::state::member::{Member, MemberStep};
use super::state::{Departure, Flow, State};
use super::voters::VoterManager;
use super::{Group, Timer};
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::engine::replica::Replica;
use crate::raft::engine::settings::Settings;
use crate::time::Instant;

impl Group {
    /// Runs `work` if this node is a member, and then performs the departure that it returns.
    pub(crate) fn as_member(&mut self, work: impl FnOnce(&mut MemberStep<'_>) -> Flow) {
        if let State::Member(me) = &mut self.state
            && let Flow::Break(departure) = work(&mut MemberStep {
                me,
                cx: &mut self.cx,
                client: &mut self.client,
                voters: &mut self.voters,
            })
        {
            self.leave_group(departure);
        }
    }

    /// Starts the engine, once the bootstrap record is persisted.
    pub(crate) fn enter_group(&mut self, bootstrapped: Bootstrapped) {
        let Bootstrapped {
            record,
            restored,
            origin,
        } = bootstrapped;
        let cx = &mut self.cx;
        cx.member = record.replacement_id().unwrap_or(cx.original_member);
        let record = record.with_replacement_id(None);
        let settings = settings(cx.member, record.group, cx.random.bits(), cx.timing);
        #[cfg(feature = "mutants")]
        let settings = Settings {
            mutation: cx.mutations.0,
            ..settings
        };
        let mut term = 0;
        match Replica::new(cx.now, settings, record.configuration.clone(), restored) {
            Ok(mut engine) => {
                if engine.configuration().voters().eq([cx.member]) {
                    engine.expedite_election();
                }
                // No lease of a new Raft group can be outstanding.
                if origin == Origin::Agreed {
                    engine.clear_leader_contact();
                    engine.expedite_election();
                }
                cx.enter_witnessed_group(record.group, &mut engine);
                if !cx.mutations.contains(Mutation::ForceKeepsSession) {
                    self.client.abandon_expired_session(cx);
                }
                let stored_name = engine.configuration().node(cx.member);
                let is_initial_voter = origin == Origin::Agreed && stored_name.is_some();
                let mut me = Box::new(Member {
                    has_moved: stored_name.is_some_and(|name| *name != cx.node),
                    is_log_current: origin != Origin::Stored,
                    record,
                    engine,
                    since: cx.now,
                    is_catching_up: !is_initial_voter,
                    is_settled: false,
                    had_leader: false,
                    lacks_quorum: false,
                    full: None,
                    leader_since: Instant::ZERO,
                    clock: Default::default(),
                    log_sources: Default::default(),
                    conflict: Default::default(),
                    branch: Default::default(),
                    leave: None,
                });
                self.client.verify_inherited(cx, me.group());
                me.report_members(cx);
                self.voters.record_voters(&me);
                me.report_peers(cx);
                cx.timers.set(Timer::Settle, cx.now);
                term = me.engine.status().term;
                self.state = State::Member(me);
            }
            Err(error) => self.stop(Stopped::Disk(error.to_string())),
        }
        if let Origin::Forced(call) = origin {
            self.cx.reply(call, Answer::Done(term));
        }
    }

    /// Ends the engine, and whatever depends on it and cannot carry over.
    pub(crate) fn leave_group(&mut self, departure: Departure) {
        match departure {
            Departure::Stopped(reason) => self.stop(reason),
            Departure::SigningOff(sign_off) => self.state = State::SigningOff(sign_off),
            // Nothing is left to hand over.
            _ if self.state.is_leaving() => self.stop(Stopped::Left),
            Departure::Superseded(record) => {
                self.client.abandon_compactions(&mut self.cx);
                self.join(record);
            }
            Departure::Forced(entered) => {
                let mut outside = Outside::after(self.cx.now);
                bootstrap::persist_entry(&mut self.cx, &mut outside, *entered);
                self.state = State::Outside(outside);
            }
            Departure::Ended => {
                self.state = State::Outside(Outside::after(self.cx.now));
                self.abandon_group();
                bootstrap::start_over(&mut self.cx);
            }
            Departure::Yielded(yielded) => {
                self.state = State::Yielded(yielded);
                self.abandon_group();
                self.state.announce_to_all(&mut self.cx);
            }
        }
    }

    /// Moves from a Raft group that was superseded or has yielded to the one of `record`.
    pub(crate) fn join(&mut self, record: BootstrapRecord) {
        let mut outside = Outside::after(self.cx.now);
        bootstrap::agree(&mut self.cx, &mut outside, record);
        self.state = State::Outside(outside);
    }

    /// Gives up the session and the admin requests, and reports that there are no members.
    fn abandon_group(&mut self) {
        let cx = &mut self.cx;
        self.client.abandon_session(cx);
        self.voters.fail_all(cx);
        self.voters = VoterManager::new(cx, &Stored::default());
        cx.report_lease(None);
        cx.ready.reports.extend(cx.last_reported.leaves_group());
        let (voters, learners) = (Vec::new(), Vec::new());
        cx.ready.reports.push(Report::Members { voters, learners });
    }

    /// Stops participating in the Raft group. Valid in any state.
    pub(crate) fn stop(&mut self, reason: Stopped) {
        if self.state.is_stopped() {
            return;
        }
        if let Some(Stage::Agreed(entered)) = self.state.stage()
            && let Origin::Forced(call) = entered.origin
        {
            self.cx.reply(call, Answer::Unknown);
        }
        if let Some(forced) = self.state.stage().and_then(Stage::forced_start) {
            self.cx.reply(forced.call, Answer::Stopped);
        }
        self.state = State::Stopped(reason.clone());
        self.abandon_all();
        self.cx.report_lease(None);
        self.cx.timers.clear();
        self.cx.ready.reports.push(Report::Stopped(reason));
        self.report_condition();
    }

    /// Fails all pending calls, and reports all claims as lost.
    pub(crate) fn abandon_all(&mut self) {
        self.client.fail_all(&mut self.cx);
        self.voters.fail_all(&mut self.cx);
        self.recovery.fail_all(&mut self.cx);
        self.client.lose_all(&mut self.cx);
    }
}

pub(crate) fn settings(me: MemberId, group: u64, seed: u64, timing: Timing) -> Settings {
    Settings {
        heartbeat: timing.heartbeat,
        election: timing.election,
        ..Settings::lan(me, group, seed)
    }
}
