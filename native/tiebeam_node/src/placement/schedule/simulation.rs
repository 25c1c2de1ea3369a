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
        let dropped = DroppedCasts::new("ring".into());
        let (sender, receiver) = queue::channel(&Limits::default(), &dropped);
        Self {
            server: node.spawn_anonymous().unwrap(),
            caller: node.spawn_anonymous().unwrap().pid().into(),
            node,
            sender,
            receiver,
        }
    }

    /// Returns a call of this kind, or a cast.
    async fn request(&mut self, key: u64, id: u64, kind: Option<Calls>) -> Queued {
        let from = kind.map(|kind| {
            let tag = match kind {
                Calls::Marked => Term::parse(&format!("[tag | {CAST_WAITS}]")).unwrap(),
                Calls::All => Term::atom("tag"),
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

/// The model of the requests that share an order. Ids increase with arrival.
#[derive(Default)]
struct Order {
    /// The unfinished casts. Only the first may run.
    casts: VecDeque<u64>,
    is_running: bool,
    /// The calls that must not start yet.
    held: Vec<(u64, Calls)>,
    open_to: Option<Calls>,
    overtaken_by: Option<Calls>,
}

/// A schedule, the runner and the jobs around it, and the model.
struct World {
    schedule: Schedule,
    random: Random,
    orders: Vec<Order>,
    /// The calls that must start, and have not.
    due: BTreeSet<u64>,
    running_calls: usize,
    /// Workers that have been spawned, and have not run yet.
    new_workers: Vec<Option<Term>>,
    /// The running casts: their names in the schedule, and their orders in the model.
    running_casts: Vec<(Term, usize)>,
    expects_warning: bool,
    /// The number of calls that have overtaken a cast, marked and unmarked.
    overtakes: [usize; 2],
}

impl World {
    fn new(seed: u64) -> Self {
        let by_partition = seed.is_multiple_of(4);
        let orders = if by_partition { 1 } else { KEYS };
        Self {
            schedule: Schedule::new(by_partition),
            random: Random::from_seed(seed),
            orders: (0..orders).map(|_| Order::default()).collect(),
            due: BTreeSet::new(),
            running_calls: 0,
            new_workers: Vec::new(),
            running_casts: Vec::new(),
            expects_warning: false,
            overtakes: [0; 2],
        }
    }

    fn pick(&mut self, len: usize) -> Option<usize> {
        (len > 0).then(|| self.random.below(len as u64) as usize)
    }

    fn kind(&mut self) -> Calls {
        [Calls::Marked, Calls::All][self.random.below(2) as usize]
    }

    async fn add(&mut self, source: &mut Source, id: u64, kind: Option<Calls>) {
        let key = self.random.below(KEYS);
        let at = key as usize % self.orders.len();
        let request = source.request(key, id, kind).await;
        match kind {
            None => {
                self.schedule.add_cast(request);
                self.orders[at].casts.push_back(id);
            }
            Some(kind) => {
                self.schedule.add_call(request);
                self.orders[at].held.push((id, kind));
                self.release(at);
            }
        }
        // The runner adds requests, and spawns what is due before it waits again.
        self.run_runner();
    }

    /// Makes calls due if their earlier casts have finished, or if they may overtake. Returns the
    /// largest set of calls that has overtaken.
    fn release(&mut self, at: usize) -> Option<Calls> {
        let (order, mut overtaken_by) = (&mut self.orders[at], None);
        for (id, kind) in std::mem::take(&mut order.held) {
            if order.casts.front().is_some_and(|cast| *cast < id) {
                if order.open_to < Some(kind) {
                    order.held.push((id, kind));
                    continue;
                }
                overtaken_by = overtaken_by.max(Some(kind));
                self.expects_warning |= kind == Calls::All;
                self.overtakes[kind as usize] += 1;
            }
            self.due.insert(id);
        }
        overtaken_by
    }

    fn run_runner(&mut self) {
        while let Some(job) = self.schedule.next_job() {
            match job {
                Job::Concurrent(call) => {
                    assert!(self.due.remove(&id_of(call)), "a call started early");
                    self.running_calls += 1;
                }
                Job::Worker(reserved) => self.new_workers.push(reserved),
            }
        }
        self.schedule.take_new_backlog();
        let warns = self.schedule.take_overtaking().is_some();
        assert_eq!(warns, std::mem::take(&mut self.expects_warning));
    }

    fn wake_runner(&mut self) {
        if self.schedule.needs_runner() {
            self.run_runner();
        }
    }

    fn start_cast(&mut self, cast: Option<Cast>) {
        let Some((name, cast)) = cast else { return };
        let id = id_of(cast);
        let is_next = |order: &Order| order.casts.front() == Some(&id);
        let at = self.orders.iter().position(is_next);
        let at = at.expect("a cast started before an earlier one had finished");
        assert!(!std::mem::replace(&mut self.orders[at].is_running, true));
        self.running_casts.push((name, at));
    }

    fn start_worker(&mut self) {
        if let Some(index) = self.pick(self.new_workers.len()) {
            let reserved = self.new_workers.swap_remove(index);
            let cast = self.schedule.first_cast(reserved);
            self.start_cast(cast);
        }
    }

    fn finish_cast(&mut self) {
        let Some(index) = self.pick(self.running_casts.len()) else {
            return;
        };
        let (name, at) = self.running_casts.swap_remove(index);
        let order = &mut self.orders[at];
        order.casts.pop_front();
        (order.is_running, order.open_to) = (false, None);
        order.overtaken_by.take_if(|_| order.casts.is_empty());
        self.release(at);
        let cast = self.schedule.next_cast(&name, self.random.below(4) > 0);
        self.start_cast(cast);
    }

    fn finish_call(&mut self) {
        if self.running_calls > 0 {
            self.running_calls -= 1;
            self.schedule.concurrent_finished();
        }
    }

    fn open(&mut self) {
        let Some(index) = self.pick(self.running_casts.len()) else {
            return;
        };
        let ((name, at), to) = (self.running_casts[index].clone(), self.kind());
        self.schedule.open(&name, to, &"callee".into());
        self.orders[at].open_to = self.orders[at].open_to.max(Some(to));
        let overtaken_by = self.release(at).max(self.orders[at].overtaken_by);
        self.orders[at].overtaken_by = overtaken_by;
        assert_eq!(self.schedule.overtaken_by(&name), overtaken_by);
    }

    /// Checks that everything that may start does so, although no handler finishes.
    fn check_progress(&mut self) {
        self.wake_runner();
        while !self.new_workers.is_empty() {
            self.start_worker();
            self.wake_runner();
        }
        assert!(self.due.is_empty(), "calls wait in vain: {:?}", self.due);
        assert!(!self.expects_warning, "a warning is missing");
        for order in &self.orders {
            assert_eq!(order.is_running, !order.casts.is_empty());
        }
    }

    async fn run(&mut self, source: &mut Source) {
        // Some runs build up a backlog, and in others the keys are mostly idle.
        let events = 10 + self.random.below(4);
        for id in 0..200 {
            match self.random.below(events) {
                0 | 1 => self.add(source, id, None).await,
                2 | 3 => {
                    let kind = self.kind();
                    self.add(source, id, Some(kind)).await;
                }
                4 => self.wake_runner(),
                5 => self.start_worker(),
                6 => self.finish_call(),
                7 => self.open(),
                8 => self.check_progress(),
                _ => self.finish_cast(),
            }
        }
        self.check_progress();
        while !self.running_casts.is_empty() || self.running_calls > 0 {
            self.finish_cast();
            self.finish_call();
            self.check_progress();
        }
        assert!(self.orders.iter().all(|order| order.held.is_empty()));
        let schedule = &self.schedule;
        assert!(schedule.keys.is_empty() && schedule.ready.is_empty());
        let counts = [schedule.running, schedule.waiting_calls, schedule.workers];
        assert_eq!(counts, [0; 3]);
    }
}

/// Prints how to replay a seed if its run fails.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = "bin/test rust --lib placement::schedule";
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
    let (mut source, mut overtakes) = (Source::start().await, [0; 2]);
    for seed in seeds {
        let (_replay, mut world) = (Replay(seed), World::new(seed));
        world.run(&mut source).await;
        overtakes = [0, 1].map(|kind| overtakes[kind] + world.overtakes[kind]);
    }
    assert!(replayed.is_some() || overtakes.iter().all(|count| *count > 500));
    source.node.stop().await;
}

#[tokio::test]
async fn other_calls_do_not_crowd_out_a_marked_one() {
    let (mut source, mut schedule) = (Source::start().await, Schedule::new(false));
    for key in 0..(MAX_WAITING_CALLS / MAX_CALLS) as u64 {
        schedule.add_cast(source.request(key, 0, None).await);
        for _ in 0..=MAX_CALLS {
            schedule.add_call(source.request(key, 0, Some(Calls::All)).await);
        }
    }
    assert_eq!(schedule.waiting_calls, MAX_WAITING_CALLS);
    schedule.add_call(source.request(0, 7, Some(Calls::Marked)).await);
    schedule.open(&0_u64.into(), Calls::Marked, &"callee".into());
    let started = schedule.startable.drain(..).map(id_of);
    assert_eq!(started.collect::<Vec<_>>(), [7]);
    source.node.stop().await;
}
