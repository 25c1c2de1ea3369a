//! The driver of a node's replica, and its callers.

use tiebeam_core::raft::fsm::{Expect, Limit, Stored, WatchId};
use tiebeam_core::raft::group::{Answer as StoreAnswer, Command, Read};
use tiebeam_core::state_machine::{
    Answer, Effect, Event, Failure, Limits, Question, Refusal, Reply, Request, Settings,
};
use tiebeam_core::{Duration, Instant, Kind};

use super::state::{Position, State};
use super::{
    BATCH_PREFIX, CHUNK_PREFIX, CHUNKS, LIMITS, MachineReplica, RAFT_LOG_BYTES, SNAPSHOT_EVERY,
    SNAPSHOT_KEY,
};
use crate::platform::check::Rule;
use crate::platform::node::Call;
use crate::platform::world::{Due, Id, Outcome, World};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The longest time for which a callback delays the replica's messages.
const MAX_DELAY: Duration = Duration::from_millis(30);

/// One in this many commands fails its check.
const BAD_COMMANDS: u64 = 23;

/// One in this many commands fails only once it is logged, while its host sends such commands.
const FAILING_COMMANDS: u64 = 13;

/// The noise in the state of a Rust replica after a command has failed.
const PARTLY_CHANGED: u8 = 2;

/// The longest time for which a lenient replica stalls before it commits a snapshot.
const MAX_STALL: Duration = Duration::from_millis(500);

/// The number of requests that a withdrawal takes.
pub(super) const WITHDRAWAL_STEPS: usize = 4;

/// The code that a replica runs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Release {
    /// Whether its state has the field.
    pub(super) has_field: bool,
    /// Whether it encodes its state at every checkpoint.
    pub(super) is_eager: bool,
    /// Whether it applies the commands on which other releases fail.
    pub(super) is_lenient: bool,
}

/// A query, with the commands that it must reflect.
#[derive(Debug, Clone, Copy)]
pub struct Query {
    read: Read,
    floor: Position,
}

/// A message to a replica.
#[derive(Debug)]
pub(in crate::platform) struct Input {
    /// A later replica on the same node ignores it.
    watch: WatchId,
    /// `None` for its timer.
    event: Option<Event<u64, Query, String>>,
}

#[derive(Debug)]
pub(in crate::platform) struct Host {
    pub(super) replica: MachineReplica,
    pub(super) release: Release,
    pub(super) state: State,
    /// Whether its callers send commands.
    pub(super) is_sending: bool,
    /// Whether some of them fail once they are logged.
    pub(super) sends_failing: bool,
    /// The number of requests that it sends for its next withdrawal before it crashes.
    pub(super) withdrawal_fuse: Option<usize>,
    is_withdrawing: bool,
    /// The commands of the last batch, with the position after each.
    replies: Vec<(u64, Position)>,
    /// The number of chunks that it writes before it crashes.
    pub(super) fuse: Option<usize>,
    /// The commands up to the last one that it has acknowledged.
    acknowledged: Position,
    /// The number of its callers that have no reply yet.
    pub(super) waiting: usize,
    watch: WatchId,
    /// When it has handled the messages that are on their way.
    busy_until: Instant,
    wakes_at: Option<Instant>,
}

impl World {
    /// Gives a new node the small store, and a replica.
    pub(super) fn add_replica(&mut self, id: Id, release: Release) -> Outcome {
        let node = &mut self.nodes[id];
        node.writes_keys = false;
        if let Some(core) = &mut node.core {
            core.shrink_store(LIMITS.store, RAFT_LOG_BYTES);
        }
        self.pass(Duration::ZERO)?;
        self.start_replica(id, release)
    }

    /// Starts a replica, after crashing the node's previous one.
    pub(super) fn start_replica(&mut self, id: Id, release: Release) -> Outcome {
        self.trace(id, format_args!("! starts a replica of {release:?}"));
        let spacing = match release.is_eager {
            true => usize::MAX,
            false => LIMITS.spacing,
        };
        let mut replica = MachineReplica::new(Settings {
            snapshot_every: SNAPSHOT_EVERY,
            limits: Limits { spacing, ..LIMITS },
            ..Settings::new("m", self.nodes[id].machine.kind, self.random.bits())
        });
        (self.replica_mutant)(&mut replica);
        let previous = self.nodes[id].host.take();
        self.nodes[id].host = Some(Host {
            replica,
            release,
            state: State::default(),
            is_sending: previous.as_ref().is_none_or(|host| host.is_sending),
            sends_failing: previous.as_ref().is_some_and(|host| host.sends_failing),
            withdrawal_fuse: None,
            is_withdrawing: false,
            replies: Vec::new(),
            fuse: None,
            acknowledged: (previous.as_ref())
                .map_or_else(Position::default, |host| host.acknowledged),
            waiting: 0,
            watch: WatchId::internal(self.random.below(1 << 62)),
            busy_until: self.now,
            wakes_at: None,
        });
        if let Some(Host { watch, .. }) = previous {
            self.request(id, Call::Change, Command::Unwatch { watch })?;
        }
        self.drive_replica(id)
    }

    pub(super) fn host(&mut self, id: Id) -> &mut Host {
        let host = self.nodes[id].host.as_mut();
        host.expect("the node has a replica")
    }

    /// Submits a few commands, and a query.
    pub(in crate::platform) fn call_replica(&mut self, id: Id) -> Outcome {
        if self.nodes[id].host.as_ref().is_none_or(|it| !it.is_sending) {
            return Ok(());
        }
        self.check_chunks(id)?;
        self.withdraw_for_dead_sender(id)?;
        let deadline = self.now + self.random.jitter(TIMEOUT);
        for _ in 0..[0, 1, 2, SNAPSHOT_EVERY][self.pick(0..=3)] {
            let caller = self.ledger.new_command();
            if self.host(id).sends_failing && caller.is_multiple_of(FAILING_COMMANDS) {
                self.ledger.failing.insert(caller);
            }
            let bytes = [&[131][..], &caller.to_be_bytes()].concat();
            self.submit(
                id,
                Event::Command {
                    caller,
                    bytes,
                    deadline,
                },
            );
        }
        let (read, floor) = match self.chance() {
            true => (Read::Linear, self.ledger.latest()),
            false => (Read::Local, self.host(id).acknowledged),
        };
        let query = Query { read, floor };
        self.submit(
            id,
            Event::Query {
                query,
                read,
                deadline,
            },
        );
        self.drive_replica(id)
    }

    /// Acts as the operator of a halted replica, unless another has applied the batch.
    fn withdraw_for_dead_sender(&mut self, id: Id) -> Outcome {
        let Some(Refusal::Halted(text)) = self.host(id).replica.refusal() else {
            return Ok(());
        };
        let revision = text.split([' ', ':']).find_map(|word| word.parse().ok());
        let revision: u64 = revision.expect("the error names the revision");
        let key = self.ledger.batches[&revision].clone();
        let sender = self.ledger.senders[&key];
        let objects =
            |host: &Host| host.watch == sender || host.replica.status().revision >= revision;
        if self.hosts().any(objects) {
            return Ok(());
        }
        self.counters.count("withdrawals by an operator");
        let expect = Expect::Revision(revision);
        self.request(id, Call::Change, Command::Delete { key, expect })
    }

    fn submit(&mut self, id: Id, event: Event<u64, Query, String>) {
        let host = self.host(id);
        host.waiting += 1;
        host.replica.handle(event);
    }

    /// Sends a message to a node's replica, behind all earlier ones.
    fn tell_replica(&mut self, id: Id, watch: WatchId, event: Event<u64, Query, String>) {
        let delay = match self.random.below(20) {
            0 => self.up_to(MAX_DELAY),
            _ => Duration::ZERO,
        };
        let earliest = self.now + delay;
        let host = self.host(id);
        host.busy_until = host.busy_until.max(earliest);
        let at = host.busy_until;
        let event = Some(event);
        self.schedule(at, id, Due::Replica(Input { watch, event }));
    }

    pub(in crate::platform) fn key_changed(
        &mut self,
        id: Id,
        watch: WatchId,
        key: Vec<u8>,
        stored: Option<Stored>,
        revision: u64,
    ) -> Outcome {
        if self.ledger.senders.contains_key(&key) {
            self.ledger.batches.insert(revision, key.clone());
        }
        let value = stored.map(|stored| stored.value);
        let digest = value.as_ref().and_then(|value| value.last_chunk());
        if let Some(&digest) = digest.filter(|_| key == SNAPSHOT_KEY) {
            self.check_snapshot(State::from_digest(digest))?;
        }
        self.tell_replica(
            id,
            watch,
            Event::Changed {
                key,
                value,
                revision,
            },
        );
        Ok(())
    }

    pub(in crate::platform) fn watch_ended(&mut self, id: Id, watch: WatchId) {
        self.counters.count("ended watches");
        self.tell_replica(id, watch, Event::Unwatched);
    }

    pub(in crate::platform) fn store_answered(
        &mut self,
        id: Id,
        watch: WatchId,
        number: u64,
        request: &Request,
        answer: StoreAnswer,
    ) {
        let failed = |failure, answer| Reply::Failed(failure, format!("{answer:?}"));
        let is_commit = matches!(request, Request::Put { key, .. } if key == SNAPSHOT_KEY);
        let is_lost = self.random.below(if is_commit { 8 } else { 200 }) == 0;
        let reply = match (request, answer) {
            // A write that has succeeded may time out all the same.
            (Request::Put { .. }, StoreAnswer::Done(_)) if is_lost => {
                failed(Failure::Unknown, StoreAnswer::Unknown)
            }
            (_, StoreAnswer::Done(revision)) => Reply::Done(revision),
            (_, StoreAnswer::Value(stored)) => Reply::Done(stored.map_or(0, |it| it.revision)),
            (Request::Keys { .. }, StoreAnswer::Values { rows }) => {
                let keys = rows.iter().map(|(key, it)| (key.clone(), it.revision));
                Reply::Keys(keys.collect())
            }
            (_, StoreAnswer::Values { rows }) => Reply::Rows(rows.to_vec()),
            (_, answer @ StoreAnswer::Differs { .. }) => failed(Failure::Differs, answer),
            (_, answer @ StoreAnswer::Unknown) => failed(Failure::Unknown, answer),
            (_, answer @ StoreAnswer::Full(Limit::Store)) => {
                self.counters.count("writes to a full store");
                failed(Failure::Full, answer)
            }
            (_, answer) => failed(Failure::Other, answer),
        };
        let event = Event::Replied {
            request: number,
            reply,
        };
        if matches!(request, Request::Keys { .. }) && self.host(id).release.is_lenient {
            let until = self.now + self.up_to(MAX_STALL);
            let host = self.host(id);
            host.busy_until = host.busy_until.max(until);
        }
        if let Request::Watch { .. } = request {
            // A driver reports the changes of a whole turn before its replies.
            let at = self.host(id).busy_until.max(self.now) + self.up_to(MAX_DELAY);
            let event = Some(event);
            return self.schedule(at, id, Due::Replica(Input { watch, event }));
        }
        self.tell_replica(id, watch, event);
    }

    pub(in crate::platform) fn deliver_to_replica(&mut self, id: Id, input: Input) -> Outcome {
        let now = self.now;
        let host = self.host(id);
        match input.event {
            _ if input.watch != host.watch => return Ok(()),
            Some(event) => host.replica.handle(event),
            None => host.wakes_at = host.wakes_at.filter(|at| now < *at),
        }
        self.drive_replica(id)
    }

    fn drive_replica(&mut self, id: Id) -> Outcome {
        let now = self.now;
        while let Some(effect) = self.host(id).replica.poll(now) {
            let host = self.host(id);
            if host.is_withdrawing && is_withdrawal_step(&effect) {
                if host.withdrawal_fuse == Some(0) {
                    let release = host.release;
                    self.counters.count("crashes in a withdrawal");
                    return self.start_replica(id, release);
                }
                host.withdrawal_fuse = host.withdrawal_fuse.map(|steps| steps - 1);
            }
            self.perform_replica_effect(id, effect)?;
            if self.host(id).fuse == Some(0) {
                self.counters.count("crashes in a snapshot");
                let release = self.host(id).release;
                return self.start_replica(id, release);
            }
        }
        let host = self.host(id);
        let is_readable = host.replica.refusal() != Some(&Refusal::Unreadable);
        let deadline = host.replica.deadline();
        if let Some(at) = deadline.filter(|at| host.wakes_at.is_none_or(|set| *at < set)) {
            host.wakes_at = Some(at);
            let watch = host.watch;
            self.schedule(at.max(now), id, Due::Replica(Input { watch, event: None }));
        }
        self.require(Rule::Durability, is_readable, "a snapshot is damaged")
    }

    fn perform_replica_effect(&mut self, id: Id, effect: Effect<u64, Query, String>) -> Outcome {
        match effect {
            Effect::Request {
                id: number,
                request,
                timeout,
            } => return self.ask_store(id, number, request, timeout),
            Effect::Apply { batch, commands } => {
                return self.apply(id, commands.as_bytes(), batch.is_some());
            }
            Effect::Acknowledge(callers) => return self.acknowledge(id, &callers),
            Effect::Query(query) => return self.answer_query(id, query),
            Effect::RefuseCommands(callers, refusal) => {
                self.host(id).waiting -= callers.len();
                match refusal {
                    Refusal::Unknown => self.counters.count("commands in doubt"),
                    Refusal::Store(error) if error == "Unknown" => {
                        self.counters.count("commands in doubt");
                    }
                    Refusal::Failed(_) => {
                        let is_bad =
                            |it| it % BAD_COMMANDS == 0 || self.ledger.failing.contains(it);
                        let is_right = callers.iter().all(is_bad);
                        self.require(Rule::Replication, is_right, "a good command has failed")?;
                        self.ledger.refused.extend(callers);
                    }
                    _ => self.ledger.refused.extend(callers),
                }
            }
            Effect::RefuseQueries(queries, _) => self.host(id).waiting -= queries.len(),
            Effect::Warn(text) | Effect::Error(text) => {
                if text.contains("has halted") {
                    self.counters.count("halts");
                } else if text.contains("withdrawn") {
                    self.counters.count("reloads after a withdrawal");
                }
                self.trace(id, format_args!("{text}"));
            }
            Effect::Ask(question) => {
                let answer = self.answer(id, question);
                self.host(id).replica.answer(answer);
            }
        }
        Ok(())
    }

    fn ask_store(&mut self, id: Id, number: u64, request: Request, timeout: Duration) -> Outcome {
        let host = self.host(id);
        let watch = host.watch;
        let command = match request.clone() {
            Request::Watch { prefix } => Command::Watch { watch, prefix },
            Request::List { prefix } | Request::Keys { prefix } => Command::List {
                prefix,
                read: Read::Local,
            },
            Request::Barrier => Command::Get {
                key: Vec::new(),
                read: Read::Local,
            },
            Request::Read { key, read } => Command::Get { key, read },
            Request::Put { key, value, expect } => {
                if key.starts_with(CHUNK_PREFIX) {
                    host.fuse = host.fuse.map(|chunks| chunks.saturating_sub(1));
                } else if key.starts_with(BATCH_PREFIX) {
                    self.ledger.senders.insert(key.clone(), watch);
                }
                Command::Put { key, value, expect }
            }
            Request::Delete { key, expect } => Command::Delete { key, expect },
        };
        self.request_within(id, Call::Replica(watch, number, request), command, timeout)
    }

    fn apply(&mut self, id: Id, list: &[u8], is_own: bool) -> Outcome {
        // The commands follow the header of the list.
        let (commands, _tail) = list[6..].as_chunks();
        let commands: Vec<u64> = commands.iter().copied().map(u64::from_be_bytes).collect();
        let is_checked = commands.iter().all(|command| command % BAD_COMMANDS != 0);
        self.require(Rule::Replication, is_checked, "a bad command was logged")?;
        let is_lenient = self.host(id).release.is_lenient;
        let fails = |command| !is_lenient && self.ledger.failing.contains(command);
        let failed = commands.iter().position(fails);
        let is_rust = self.nodes[id].machine.kind == Kind::Rust;
        let host = self.host(id);
        host.replies.clear();
        if let Some(index) = failed {
            if is_rust {
                host.state.noise = PARTLY_CHANGED;
            }
            host.is_withdrawing |= is_own && host.withdrawal_fuse.is_some();
            (host.replica).answer(Answer::Rejected(index, "on purpose".to_owned()));
            self.counters.count("failed batches");
            return Ok(());
        }
        host.replica.answer(Answer::Applied);
        for command in commands {
            let before = self.host(id).state.position;
            let after = self.ledger.apply(before, command);
            let host = self.host(id);
            host.state.position = after;
            host.replies.push((command, after));
        }
        Ok(())
    }

    fn acknowledge(&mut self, id: Id, callers: &[u64]) -> Outcome {
        let replies = std::mem::take(&mut self.host(id).replies);
        for &(command, position) in &replies {
            let host = self.host(id);
            host.waiting -= 1;
            host.acknowledged = position;
            self.ledger.promise(position);
            self.ledger.acknowledged.insert(command);
            self.counters.count("acknowledged commands");
        }
        let is_matched = replies.iter().map(|(command, _)| command).eq(callers);
        let fault = "a caller got another's reply";
        self.require(Rule::Replication, is_matched, fault)
    }

    fn answer_query(&mut self, id: Id, query: Query) -> Outcome {
        let host = self.host(id);
        host.waiting -= 1;
        let State {
            position, noise, ..
        } = host.state;
        let fault = "a query saw a part of a failed command";
        self.require(Rule::Replication, noise != PARTLY_CHANGED, fault)?;
        if query.read == Read::Linear {
            self.counters.count("linearizable queries");
            self.ledger.promise(position);
        }
        let is_undone = !self.ledger.promised.contains(&query.floor);
        let is_current = position.count >= query.floor.count || is_undone;
        self.require(Rule::Replication, is_current, "a query is stale")
    }

    fn answer(&mut self, id: Id, question: Question) -> Answer {
        let core = self.nodes[id].core.as_ref();
        let store_bytes = core.and_then(|core| core.view().store_bytes()).unwrap_or(0);
        let host = self.host(id);
        let has_field = host.release.has_field;
        match question {
            Question::Initialize => {
                host.state = State {
                    has_field,
                    ..State::default()
                };
            }
            Question::Restore { state, digest } => {
                let stored = State::from_digest(digest);
                if state != stored.encode() {
                    return Answer::Failed("its chunks are damaged".to_owned());
                }
                host.state = State {
                    has_field,
                    ..stored
                };
                self.counters.count("loaded snapshots");
                let is_reproduced = has_field || !stored.has_field;
                return Answer::Restored { is_reproduced };
            }
            Question::Encode => {}
            Question::Check { commands, .. } => {
                let id =
                    |command: &[u8]| command.last_chunk().copied().map_or(0, u64::from_be_bytes);
                let bad = (0..commands.len())
                    .filter(|&at| id(&commands[at]).is_multiple_of(BAD_COMMANDS));
                return Answer::Checked(bad.map(|at| (at, "on purpose".to_owned())).collect());
            }
            Question::Estimate | Question::Try(_) => return Answer::Estimated(None),
            Question::Observe => {
                let has_beam = self.nodes.iter().any(|it| it.machine.kind == Kind::Beam);
                return Answer::Observed {
                    store_bytes,
                    has_beam,
                };
            }
        }
        Answer::Encoded {
            state: host.state.encode(),
            digest: host.state.digest(),
        }
    }

    /// Requires that a node's store has the chunks of its snapshot, even if no replica loads it.
    fn check_chunks(&self, id: Id) -> Outcome {
        let keys = &self.nodes[id].keys;
        let chunks = keys.iter().filter(|key| key.starts_with(CHUNK_PREFIX));
        let is_whole = !keys.contains(SNAPSHOT_KEY) || chunks.count() >= CHUNKS;
        self.require(Rule::Durability, is_whole, "a snapshot lacks chunks")
    }

    /// Requires that no later snapshot drops the field.
    fn check_snapshot(&mut self, state: State) -> Outcome {
        if state.position.count <= self.ledger.covered {
            return Ok(());
        }
        self.counters.count("snapshots");
        self.ledger.covered = state.position.count;
        let is_whole = !self.ledger.has_field || state.has_field;
        self.ledger.has_field = state.has_field;
        self.require(Rule::Durability, is_whole, "a snapshot has dropped a field")
    }
}

/// Whether an effect may be one of a withdrawal's requests, or the reply that follows them.
fn is_withdrawal_step(effect: &Effect<u64, Query, String>) -> bool {
    match effect {
        Effect::Request { request, .. } => match request {
            Request::Put { key, .. } => key.ends_with(b"/reset"),
            Request::Delete { .. } | Request::Keys { .. } | Request::Barrier => true,
            Request::Watch { .. } | Request::List { .. } | Request::Read { .. } => false,
        },
        effect => matches!(effect, Effect::RefuseCommands(_, Refusal::Failed(_))),
    }
}
