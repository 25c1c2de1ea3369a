//! Checks the schedule against a model of its rules, under seeded random events.
//!
//! `TIEBEAM_SEED=42` replays one seed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tiebeam_core::Random;

use super::*;
use crate::epmd::EpmdMode;
use crate::node::Node;
use crate::node::process::{Process, reply_to_of};
use crate::placement::queue::{self, DroppedCasts};
use crate::placement::request::{CAST_WAITS, Caller, SlotRequest};
use crate::setup::{Config, Cookie, Limits};

const KEYS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Cast,
    Call,
    Marked,
    OwnLane,
}

/// Creates queued requests, whose replies go nowhere.
struct Source {
    node: Node,
    server: Process,
    caller: Term,
    sender: queue::Sender,
    receiver: queue::Receiver,
}

impl Source {
    async fn start() -> Self {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
            .listen(Ipv4Addr::LOCALHOST.into())
            .epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        let dropped = DroppedCasts::new(&node, &"ring".into());
        let (sender, receiver) = queue::channel(&Limits::default(), &dropped);
        Self {
            server: node.spawn_anonymous().unwrap(),
            caller: node.spawn_anonymous().unwrap().pid().into(),
            node,
            sender,
            receiver,
        }
    }

    async fn request(&mut self, key: impl Into<Term>, id: u64, kind: Kind) -> Queued {
        let from = (kind != Kind::Cast).then(|| {
            let tag = match kind {
                Kind::Marked => Term::parse(&format!("[tag | {CAST_WAITS}]")).unwrap(),
                Kind::OwnLane => Term::parse(&format!("[tag | {OWN_LANE}]")).unwrap(),
                _ => Term::atom("tag"),
            };
            let from = Term::tuple([self.caller.clone(), tag]);
            Caller::new(reply_to_of(&self.server, &from).unwrap())
        });
        let (key, request) = (key.into(), id.into());
        self.sender.send(SlotRequest { key, request, from });
        self.receiver.recv().await.unwrap()
    }
}

fn id_of(queued: Queued) -> u64 {
    let (request, unhandled) = queued.start();
    unhandled.disarm();
    match request.request {
        Term::Integer(id) => id as u64,
        other => panic!("not an id: {other}"),
    }
}

/// The model of a lane. Ids increase with arrival.
#[derive(Default)]
struct Model {
    waiting: Vec<(u64, Kind)>,
    /// The requests that hold the lane.
    running: BTreeSet<u64>,
}

/// A request that has started.
struct Running {
    id: u64,
    lane: Lane,
    number: u64,
    is_call: bool,
}

/// A schedule, the runner and the jobs around it, and the model.
struct World {
    schedule: Schedule,
    ordering: Ordering,
    random: Random,
    lanes: BTreeMap<u64, Model>,
    /// The calls that must start, and have not.
    due: BTreeSet<u64>,
    /// Workers that have been spawned, and have not run yet.
    new_workers: Vec<Option<Lane>>,
    running: Vec<Running>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::from_seed(seed);
        let ordering = Ordering {
            has_concurrent_calls: random.below(4) == 0,
            has_concurrent_casts: random.below(4) == 0,
            is_by_partition: random.below(4) == 0,
        };
        Self {
            schedule: Schedule::new(ordering),
            ordering,
            random,
            lanes: BTreeMap::new(),
            due: BTreeSet::new(),
            new_workers: Vec::new(),
            running: Vec::new(),
        }
    }

    fn pick(&mut self, len: usize) -> Option<usize> {
        (len > 0).then(|| self.random.below(len as u64) as usize)
    }

    async fn add(&mut self, source: &mut Source, id: u64, kind: Kind) {
        let key = self.random.below(KEYS);
        let at = match self.ordering {
            ordering if ordering.has_concurrent_casts && kind == Kind::Cast => KEYS + id,
            ordering if ordering.is_by_partition => 0,
            _ => key,
        };
        self.schedule.add(source.request(key, id, kind).await);
        let lane = self.lanes.entry(at).or_default();
        if kind == Kind::OwnLane && !lane.running.is_empty() {
            self.due.insert(id);
            let holds = !self.ordering.has_concurrent_calls;
            lane.running.extend(holds.then_some(id));
        } else {
            lane.waiting.push((id, kind));
        }
        self.release_calls();
        // The runner adds requests, and spawns what is due before it waits again.
        self.run_runner();
    }

    /// Makes calls due if their earlier requests have finished.
    fn release_calls(&mut self) {
        for lane in self.lanes.values_mut() {
            while lane.running.is_empty()
                && let Some(&(id, kind)) = lane.waiting.first()
                && kind != Kind::Cast
            {
                lane.waiting.remove(0);
                self.due.insert(id);
                let holds = !self.ordering.has_concurrent_calls;
                lane.running.extend(holds.then_some(id));
            }
        }
    }

    fn run_runner(&mut self) {
        while let Some(job) = self.schedule.next_job() {
            match job {
                Job::Call(turn) => self.start(Some(turn)),
                Job::Worker(reserved) => self.new_workers.push(reserved),
            }
        }
        self.schedule.take_new_backlog();
    }

    fn wake_runner(&mut self) {
        if self.schedule.needs_runner() {
            self.run_runner();
        }
    }

    fn start(&mut self, turn: Option<Turn>) {
        let Some(Turn { lane, request }) = turn else {
            return;
        };
        let (number, is_call, id) = (request.number, request.is_call(), id_of(request));
        if is_call {
            assert!(self.due.remove(&id), "a call started early");
        } else {
            let is_next = |it: &&mut Model| it.waiting.first() == Some(&(id, Kind::Cast));
            let model = self.lanes.values_mut().find(is_next);
            let model = model.expect("a cast overtook a request");
            assert!(model.running.is_empty(), "a cast started early");
            model.waiting.remove(0);
            model.running.insert(id);
        }
        self.running.push(Running {
            id,
            lane,
            number,
            is_call,
        });
    }

    fn start_worker(&mut self) {
        if let Some(index) = self.pick(self.new_workers.len()) {
            let reserved = self.new_workers.swap_remove(index);
            let cast = self.schedule.first_cast(reserved);
            self.start(cast);
        }
    }

    fn finish(&mut self) {
        let Some(index) = self.pick(self.running.len()) else {
            return;
        };
        let request = self.running.swap_remove(index);
        for lane in self.lanes.values_mut() {
            lane.running.remove(&request.id);
        }
        self.release_calls();
        if request.is_call {
            return self.schedule.call_finished(request.lane, request.number);
        }
        let may_continue = self.random.below(4) > 0;
        let cast = (self.schedule).next_cast(request.lane, request.number, may_continue);
        self.start(cast);
    }

    fn cut_off(&mut self) {
        self.schedule.cut_off();
        self.lanes.values_mut().for_each(|it| it.waiting.clear());
    }

    /// Checks that everything that may start does so, although no handler finishes.
    fn check_progress(&mut self) {
        self.wake_runner();
        while !self.new_workers.is_empty() {
            self.start_worker();
            self.wake_runner();
        }
        assert!(self.due.is_empty(), "calls wait in vain: {:?}", self.due);
        let is_stuck = |it: &Model| it.running.is_empty() && !it.waiting.is_empty();
        assert!(!self.lanes.values().any(is_stuck), "a cast waits in vain");
        let has_waiting = self.lanes.values().any(|it| !it.waiting.is_empty());
        assert_eq!(self.schedule.has_waiting(), has_waiting);
        assert_eq!(self.schedule.is_empty(), self.running.is_empty());
    }

    async fn run(&mut self, source: &mut Source) {
        // Some runs build up a backlog, and in others the keys are mostly idle.
        let events = 10 + self.random.below(6);
        for id in 0..200 {
            match self.random.below(events) {
                0 | 1 => self.add(source, id, Kind::Cast).await,
                2 => self.add(source, id, Kind::Call).await,
                3 => self.add(source, id, Kind::Marked).await,
                4 => self.wake_runner(),
                5 => self.start_worker(),
                6 => self.check_progress(),
                7 => match self.random.below(8) {
                    0 => self.cut_off(),
                    1 | 2 => self.add(source, id, Kind::OwnLane).await,
                    _ => self.schedule.mark(),
                },
                _ => self.finish(),
            }
        }
        self.check_progress();
        while !self.running.is_empty() {
            self.finish();
            self.check_progress();
        }
        let schedule = &self.schedule;
        assert!(schedule.ready.is_empty() && !schedule.open.has_early());
        let counts = [schedule.running_calls, schedule.waiting_calls];
        assert_eq!((counts, schedule.workers), ([0; 2], 0));
        assert!(!schedule.barriers.has_casts());
    }
}

/// Prints how to replay a seed if its run fails.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = "bin/test rust --lib placement::ring::schedule";
            eprintln!("replay: TIEBEAM_SEED={} {test}", self.0);
        }
    }
}

#[tokio::test]
async fn schedule_follows_the_model() {
    let replayed = std::env::var("TIEBEAM_SEED").ok();
    let seeds = match replayed.as_ref().map(|seed| seed.parse().unwrap()) {
        Some(seed) => seed..=seed,
        None if std::env::var_os("TIEBEAM_FULL").is_some() => 1..=20_000,
        None => 1..=500,
    };
    let mut source = Source::start().await;
    for seed in seeds {
        let (_replay, mut world) = (Replay(seed), World::new(seed));
        world.run(&mut source).await;
    }
    source.node.stop().await;
}

#[tokio::test]
async fn waiting_calls_are_limited() {
    let (mut source, mut schedule) = (Source::start().await, Schedule::default());
    for key in 0..=(MAX_WAITING_CALLS / MAX_CALLS) as u64 {
        schedule.add(source.request(key, 0, Kind::Cast).await);
        for _ in 0..=MAX_CALLS {
            schedule.add(source.request(key, 0, Kind::Call).await);
        }
        let expected = MAX_WAITING_CALLS.min((key as usize + 1) * MAX_CALLS);
        assert_eq!(schedule.waiting_calls, expected);
    }
    source.node.stop().await;
}

#[tokio::test]
async fn call_to_a_partition_follows_only_the_earlier_casts() {
    let (mut source, mut schedule) = (Source::start().await, Schedule::default());
    let placeholder = |number: u64| Term::tuple([Term::atom("$tiebeam_partition"), number.into()]);
    let started = |schedule: &mut Schedule| -> Vec<u64> {
        let turns = schedule.startable.drain(..);
        turns.map(|it| id_of(it.request)).collect()
    };
    schedule.add(source.request(1_u64, 1, Kind::Cast).await);
    schedule.add(source.request(2_u64, 2, Kind::Cast).await);
    schedule.add(source.request(placeholder(0), 3, Kind::Call).await);
    schedule.add(source.request(3_u64, 4, Kind::Cast).await);
    schedule.add(source.request(4_u64, 5, Kind::Cast).await);
    // Its caller may be one of the casts.
    schedule.add(source.request(placeholder(1), 6, Kind::Marked).await);
    assert_eq!(started(&mut schedule), [6]);

    let mut casts = Vec::new();
    while let Some(Job::Worker(reserved)) = schedule.next_job() {
        casts.push(schedule.first_cast(reserved).unwrap());
    }
    assert_eq!(casts.len(), 4);
    for (index, expected) in [(2, &[][..]), (1, &[]), (0, &[3])] {
        let cast = casts.remove(index);
        schedule.next_cast(cast.lane, cast.request.number, false);
        assert_eq!(started(&mut schedule), expected);
    }
    source.node.stop().await;
}
