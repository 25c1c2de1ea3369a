//! The simulated driver, which passes events to a core and performs its effects.

use std::collections::VecDeque;

use tiebeam_core::{
    Duration, Event, Instant, Kind, Member, NodeName, Notice, Question, Ready, Task,
};

use super::{SimEvent, Violation, World};
use crate::check::{self, Stepped};
use crate::machine::MAX_WAITING;
use crate::plan::Detail;
use crate::record::RecordKind;

impl World {
    /// Passes an event to the core of `node`, or queues it while the driver is stalled.
    pub(crate) fn dispatch(
        &mut self,
        node: usize,
        event: Event,
        garbled: bool,
    ) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        if machine.core.is_none() {
            return Ok(());
        }
        if !machine.is_stalled() {
            return self.step(node, event, garbled);
        }
        // Connect and disconnect events are never dropped.
        if machine.waiting.len() < MAX_WAITING || !matches!(event, Event::Received { .. }) {
            machine.waiting.push_back((event, garbled));
        }
        Ok(())
    }

    pub(super) fn wake(&mut self, node: usize, number: u64) -> Result<(), Violation> {
        let now = self.now;
        let machine = &mut self.machines[node];
        let is_stalled = machine.is_stalled();
        let Some(core) = &mut machine.core else {
            return Ok(());
        };
        if core.number != number || core.wakes != Some(now) {
            return Ok(());
        }
        if is_stalled {
            machine.woken = true;
            return Ok(());
        }
        core.wakes = None;
        let (started, deadline) = (core.started, core.cluster.deadline());
        match deadline.map(|deadline| started + deadline.since(Instant::ZERO)) {
            Some(at) if at > now => {
                self.wake_at(node, at);
                Ok(())
            }
            Some(_) => self.step(node, Event::Woke, false),
            None => Ok(()),
        }
    }

    /// Schedules a timer, unless an earlier one is pending that will recheck the deadline.
    fn wake_at(&mut self, node: usize, at: Instant) {
        let jitter = self.network.conditions.timer_jitter.as_micros();
        let jitter = Duration::from_micros(self.random.below(jitter + 1));
        let Some(core) = &mut self.machines[node].core else {
            return;
        };
        // An expired deadline is due immediately.
        let at = at.max(self.now);
        if core.wakes.is_some_and(|other| other <= at) {
            return;
        }
        core.wakes = Some(at + jitter);
        let (number, at) = (core.number, at + jitter);
        self.schedule(at, SimEvent::Wake { node, core: number });
    }

    /// Resumes the driver. Queued events are handled in order, with its timer randomly first or
    /// last.
    pub(super) fn resume(&mut self, node: usize) -> Result<(), Violation> {
        let waker_first = self.random.below(2) == 0;
        let machine = &mut self.machines[node];
        if machine.is_stalled() {
            return Ok(());
        }
        let mut waiting = std::mem::take(&mut machine.waiting);
        if std::mem::take(&mut machine.woken) {
            if let Some(core) = &mut machine.core {
                core.wakes = None;
            }
            match waker_first {
                true => waiting.push_front((Event::Woke, false)),
                false => waiting.push_back((Event::Woke, false)),
            }
        }
        for (event, garbled) in waiting {
            self.dispatch(node, event, garbled)?;
        }
        Ok(())
    }

    /// Passes an event to the core, performs its effects, and checks the properties.
    fn step(&mut self, node: usize, event: Event, garbled: bool) -> Result<(), Violation> {
        let mut events = VecDeque::from([(event, garbled)]);
        while let Some((event, garbled)) = events.pop_front() {
            let checks = self.plan.checks;
            let machine = &mut self.machines[node];
            let Some(core) = &mut machine.core else {
                break;
            };
            let now = Instant::ZERO + self.now.since(core.started);
            let members = |core: &crate::machine::Core| -> Vec<Member> {
                match checks {
                    true => core.cluster.view().members().cloned().collect(),
                    false => Vec::new(),
                }
            };
            let before = members(core);
            core.cluster.handle(now, event);
            let mut ready = core.cluster.ready();
            let after = members(core);
            let (started, deadline) = (core.started, core.cluster.deadline());
            if let Some(deadline) = deadline {
                self.wake_at(node, started + deadline.since(Instant::ZERO));
            }
            if checks {
                self.check(node, garbled, &before, &after, &ready)?;
            }
            self.keep_for_application(node, &mut ready);
            for query in ready.questions {
                events.extend(self.handle_query(node, query).map(|event| (event, false)));
            }
            for (to, bytes) in ready.messages {
                self.transmit(node, &to, bytes);
            }
            for task in ready.tasks {
                self.perform(node, task)?;
            }
            for notice in ready.notices {
                self.notice(node, notice)?;
            }
        }
        Ok(())
    }

    fn transmit(&mut self, node: usize, to: &NodeName, bytes: Vec<u8>) {
        if let Some(peer) = self.linked(node, to) {
            if let Some(link) = self.machines[node].ports[peer].link {
                self.send(link, node, peer, bytes, false);
            }
        } else if let Some(peer) = self.resolve(node, to) {
            self.dial(node, peer);
        }
    }

    fn handle_query(&mut self, node: usize, query: Question) -> Option<Event> {
        match query {
            Question::Sample { node: subject } => {
                self.counters.sampled += 1;
                let peer = self.linked(node, &subject).filter(|_| self.plan.samples);
                let received = peer.and_then(|peer| self.received(node, peer));
                Some(Event::Sampled {
                    node: subject,
                    received,
                })
            }
            // Only an application has processes and names.
            Question::Check { .. } => None,
        }
    }

    fn perform(&mut self, node: usize, task: Task) -> Result<(), Violation> {
        match task {
            Task::Observe {
                node: subject,
                probe,
            } => {
                if let Some(peer) = self.linked(node, &subject) {
                    self.observe(node, peer, probe);
                }
            }
            Task::AskHost {
                node: subject,
                creation,
                ..
            } => self.check_host(node, subject, creation),
            Task::Evict { node: subject } => {
                if let Some(peer) = self.linked(node, &subject) {
                    self.evict(node, peer)?;
                }
            }
            Task::EvictAt { at, node: subject } => {
                if let Some(peer) = self.linked(node, &at)
                    && !self.network.is_cut(node, peer)
                    && self.machines[peer].paused.is_none()
                {
                    self.counters.evictions_elsewhere += 1;
                    if let Some(dead) = self.number(&subject) {
                        let running = self.is_active(dead);
                        self.record(node, dead, RecordKind::EvictsAt, running);
                    }
                    if self.plan.detail == Detail::Full {
                        let name = self.machines[node].name.clone();
                        self.note(format_args!("{name}: evicts {subject} at {at}"));
                    }
                    let due = self.now + self.network.delay(&mut self.random);
                    self.schedule(
                        due,
                        SimEvent::Disconnect {
                            at: peer,
                            from: subject,
                        },
                    );
                }
            }
            // Only an application has processes and names.
            Task::Lost(_) | Task::Promoted { .. } | Task::Resolve { .. } => {}
        }
        Ok(())
    }

    fn evict(&mut self, node: usize, peer: usize) -> Result<(), Violation> {
        self.counters.evictions += 1;
        let running = self.is_active(peer);
        self.record(node, peer, RecordKind::Evicts, running);
        if self.plan.detail == Detail::Full {
            let (name, subject) = (
                self.machines[node].name.clone(),
                self.machines[peer].name.clone(),
            );
            self.note(format_args!("{name}: evicts {subject}"));
        }
        if self.plan.checks && self.plan.samples {
            let last_received = self.machines[node].ports[peer].last_received;
            let names = (&self.machines[node].name, &self.machines[peer].name);
            let timing = &self.plan.timing;
            let shortest = timing
                .probe_interval
                .times(u64::from(timing.suspicion_multiplier));
            let floor = self.now.as_micros().saturating_sub(shortest.as_micros());
            self.evidence.evicts(
                node,
                peer,
                names,
                last_received,
                Instant::from_micros(floor),
            )?;
        }
        self.close(node, peer)
    }

    fn check(
        &mut self,
        node: usize,
        garbled: bool,
        before: &[Member],
        after: &[Member],
        ready: &Ready,
    ) -> Result<(), Violation> {
        let machine = &self.machines[node];
        let Some(core) = &machine.core else {
            return Ok(());
        };
        let step = Stepped {
            node: &machine.name,
            cluster: &machine.cluster,
            garbled,
            before,
            after,
            ready,
        };
        let names = &self.names;
        let machines = &self.machines;
        self.histories.check(&step, |name| {
            names
                .get(name)
                .and_then(|hosts| hosts.first())
                .map_or(0, |&host| machines[host].creation)
        })?;
        check::garbage(&step)?;
        check::self_view(&step)?;
        check::bounds(&step, &core.cluster.view().metrics())?;
        check::identity(&step, |name| {
            self.number(name).map_or(("", Kind::Plain), |number| {
                (
                    self.machines[number].cluster.as_str(),
                    self.machines[number].kind,
                )
            })
        })
    }

    /// Whether this node instance is running and has not left.
    fn is_running(&self, subject: usize, member: &Member) -> bool {
        let machine = &self.machines[subject];
        self.is_active(subject)
            && (machine.kind == Kind::Plain || machine.creation == member.creation)
    }

    fn notice(&mut self, node: usize, notice: Notice) -> Result<(), Violation> {
        if self.plan.detail == Detail::Full {
            self.record_notice(node, &notice);
        }
        let verdicts = self.plan.detail == Detail::Verdicts;
        let counters = &mut self.counters;
        let (subject, kind, member) = match notice {
            Notice::Up(member) => {
                counters.up += 1;
                self.machines[node].up += 1;
                (member.node.clone(), RecordKind::Up, Some(member))
            }
            Notice::Down(member) => {
                counters.down += 1;
                self.machines[node].up -= 1;
                (member.node.clone(), RecordKind::Down, Some(member))
            }
            Notice::Left(member) => {
                counters.left += 1;
                self.machines[node].up = self.machines[node].up.saturating_sub(1);
                (member.node.clone(), RecordKind::Left, Some(member))
            }
            Notice::Refreshed(member) => {
                counters.refreshed += 1;
                (member.node.clone(), RecordKind::Refreshed, Some(member))
            }
            Notice::Suspect(member) => {
                counters.suspect += 1;
                (member.node.clone(), RecordKind::Suspect, Some(member))
            }
            Notice::Recovered(member) => {
                counters.recovered += 1;
                (member.node.clone(), RecordKind::Recovered, Some(member))
            }
            Notice::Updated(member) => {
                counters.updated += 1;
                (member.node.clone(), RecordKind::Updated, Some(member))
            }
            Notice::Contested { member, reason } => {
                counters.contested += 1;
                (
                    member.node.clone(),
                    RecordKind::Contested(reason),
                    Some(member),
                )
            }
            Notice::Stalled { .. } => {
                counters.stalled += 1;
                (self.machines[node].name.clone(), RecordKind::Stalled, None)
            }
            Notice::Health { multiplier } => (
                self.machines[node].name.clone(),
                RecordKind::Health(multiplier),
                None,
            ),
            Notice::Conflict { kept, .. } => {
                counters.conflicts += 1;
                (kept.node.clone(), RecordKind::Conflict, Some(kept))
            }
            Notice::Broadcast { from, bytes } => {
                counters.broadcasts += 1;
                let mut first = [0; 8];
                for (to, from) in first.iter_mut().zip(&bytes) {
                    *to = *from;
                }
                (from, RecordKind::Broadcast(u64::from_be_bytes(first)), None)
            }
            Notice::Forgotten(member) => {
                counters.forgotten += 1;
                (member.node.clone(), RecordKind::Forgotten, Some(member))
            }
            Notice::Refused { node, .. } => {
                counters.refused += 1;
                (node, RecordKind::Refused, None)
            }
            Notice::Ignored { from, .. } => {
                counters.ignored += 1;
                (from, RecordKind::Ignored, None)
            }
        };
        let Some(subject) = self.linked(node, &subject).or(self.number(&subject)) else {
            return Ok(());
        };
        let running = match &member {
            Some(member) => self.is_running(subject, member),
            None => self.is_active(subject),
        };
        self.evidence.observe(node, subject, self.now, kind);
        self.growth.observe(subject, kind);
        match kind {
            RecordKind::Down if running => self.counters.down_running += 1,
            RecordKind::Contested(_) if running => self.counters.contested_running += 1,
            _ => {}
        }
        if self.plan.checks && self.plan.accurate {
            let (one, other) = (&self.machines[node].name, &self.machines[subject].name);
            check::accuracy(one, other, self.machines[subject].kind, kind, running)?;
        }
        let minor = matches!(
            kind,
            RecordKind::Refreshed
                | RecordKind::Suspect
                | RecordKind::Recovered
                | RecordKind::Health(_)
                | RecordKind::Ignored
        );
        // Always record notices about dead members: they are rare, and the measurements need their
        // times.
        if !(verdicts && minor && running) {
            self.record(node, subject, kind, running);
        }
        Ok(())
    }

    fn record_notice(&mut self, node: usize, notice: &Notice) {
        let name: NodeName = self.machines[node].name.clone();
        let (word, member) = match notice {
            Notice::Up(member) => ("up", member),
            Notice::Down(member) => ("down", member),
            Notice::Left(member) => ("left", member),
            Notice::Refreshed(member) => ("refreshed", member),
            Notice::Suspect(member) => ("suspect", member),
            Notice::Recovered(member) => ("recovered", member),
            Notice::Updated(member) => ("updated", member),
            Notice::Forgotten(member) => ("forgotten", member),
            Notice::Contested { member, reason } => {
                return self.note(format_args!(
                    "{name}: contested {}: {reason}",
                    member.identity()
                ));
            }
            Notice::Stalled { late } => {
                return self.note(format_args!("{name}: stalled for {late}"));
            }
            Notice::Health { multiplier } => {
                return self.note(format_args!("{name}: health {multiplier}"));
            }
            Notice::Conflict { kept, refused } => {
                return self.note(format_args!(
                    "{name}: conflict {} with #{refused}",
                    kept.identity()
                ));
            }
            Notice::Broadcast { from, bytes } => {
                return self.note(format_args!("{name}: broadcast {from}: {bytes:?}"));
            }
            Notice::Refused {
                node: peer,
                cluster,
            } => {
                return self.note(format_args!("{name}: refused {peer} of {cluster:?}"));
            }
            Notice::Ignored { from, why } => {
                return self.note(format_args!("{name}: ignored {from}: {why}"));
            }
        };
        self.note(format_args!("{name}: {word} {}", member.identity()));
    }
}
