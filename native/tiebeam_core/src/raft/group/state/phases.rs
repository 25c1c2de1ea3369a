//! The phase of the application on each node, as its driver reports it.

use super::State;
use super::context::Context;
use super::member::Member;
use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::Group;
use crate::raft::group::api::phase::Phase;
use crate::shutdown::StopPlan;
use crate::time::{Duration, Instant};

impl Group {
    /// Sets the phase of this node's application. Idempotent.
    pub fn set_phase(&mut self, now: Instant, phase: Phase) {
        if self.cx.phase.0 == phase {
            return;
        }
        self.cx.phase = (phase, now);
        if !self.fresh && self.begin(now) {
            self.state.announce_to_all(&mut self.cx);
            if let State::Member(me) = &mut self.state {
                self.voters.maintain_voters(&mut self.cx, me);
            }
            self.settle();
        }
    }

    /// Sets the plan for a [`leave`](Self::leave) that begins now, and whether this node's stop is
    /// at a step that may still store states. Idempotent.
    pub fn set_stop(&mut self, now: Instant, plan: StopPlan, is_saving: bool) {
        self.cx.stop_plan = plan;
        let was_saving = core::mem::replace(&mut self.cx.is_saving, is_saving);
        if is_saving && !was_saving && !self.fresh && self.begin(now) {
            self.state.announce_to_all(&mut self.cx);
            self.settle();
        }
    }
}

impl Member {
    /// The phase of a connected node, and for how long this node has seen it in that phase.
    pub(crate) fn phase_of(&self, cx: &Context, node: &NodeName) -> Option<(Phase, Duration)> {
        let (phase, since) = match *node == cx.node {
            true => (cx.phase.0, cx.phase.1.max(self.since)),
            false => cx.peers.get(node).filter(|peer| peer.up)?.phase?,
        };
        Some((phase, cx.now.since(since)))
    }

    /// For how long the application of a connected member has been stopping.
    pub(crate) fn stopping_for(&self, cx: &Context, member: MemberId) -> Option<Duration> {
        let (phase, duration) = self.phase_of(cx, &self.node_of(cx, member)?)?;
        (phase == Phase::Stopping).then_some(duration)
    }

    /// Whether `node`, which may be this node, is leaving or its application is stopping.
    pub(crate) fn is_shutting_down(&self, cx: &Context, node: &NodeName) -> bool {
        let is_leaving = match *node == cx.node {
            true => self.is_leaving(),
            false => cx.peers.is_leaving(node),
        };
        is_leaving || matches!(self.phase_of(cx, node), Some((Phase::Stopping, _)))
    }
}
