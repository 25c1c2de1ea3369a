//! Unit tests of the slot reconciler. `tiebeam_sim` tests whole clusters.

mod decline;
mod drain;
mod handoff;
mod suspension;
mod uncordon;
mod window;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::slice;

use super::{
    Action, AdminRequest, Event, Limits, MAX_PENDING_CLAIMS, Reason, Reconciler, Refusal, Refused,
    Settings, Sharing, Snapshot, Warning,
};
use crate::identity::NodeName;
use crate::placement::{Moves, Participant};
use crate::shutdown::StopPlan;
use crate::time::{Duration, Instant};

const SETTLE: Duration = Duration::from_millis(300);

fn node(name: &str) -> NodeName {
    NodeName::parse(name).unwrap()
}

fn settings(slots: usize) -> Settings {
    Settings {
        settle: SETTLE,
        ..Settings::new(node("a@h"), b"ring".to_vec(), slots)
    }
}

/// A driver that replies to [`Action::ReadView`] and [`Action::Publish`] automatically.
struct Driver {
    reconciler: Reconciler,
    now: Instant,
    snapshot: Snapshot,
    /// Whether the cluster server is running.
    served: bool,
}

impl Driver {
    fn new(settings: Settings) -> Self {
        let participants = BTreeMap::from([(settings.me.clone(), Participant::default())]);
        let snapshot = Snapshot {
            participants,
            holders: vec![None; settings.slots],
            led: true,
            able: true,
            alike: true,
        };
        Self {
            reconciler: Reconciler::new(settings),
            now: Instant::ZERO,
            snapshot,
            served: true,
        }
    }

    /// Creates a node that holds and runs all slots of its ring.
    fn with_slots(settings: Settings) -> Self {
        let mut driver = Self::new(settings);
        driver.wait(SETTLE);
        for slot in 0..driver.snapshot.holders.len() {
            let started = driver.grant(slot, slot as u64 + 1);
            let token = Some(slot as u64 + 1);
            assert_eq!(started, [Action::Start { slot, token }]);
            driver.handle(Event::Started(slot));
        }
        driver.wait(Duration::from_secs(1));
        assert!(!driver.reconciler.is_moving());
        driver
    }

    fn handle(&mut self, event: Event) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.step(now, event, actions))
    }

    fn call(
        &mut self,
        step: impl FnOnce(&mut Reconciler, Instant, &mut Vec<Action>),
    ) -> Vec<Action> {
        let (mut events, mut actions, mut emitted) = (VecDeque::new(), Vec::new(), Vec::new());
        step(&mut self.reconciler, self.now, &mut actions);
        loop {
            for action in actions.drain(..) {
                match action {
                    Action::ReadView => events.push_back(Event::Snapshot(self.snapshot.clone())),
                    Action::Publish(_) => events.push_back(Event::Published(self.served)),
                    action => emitted.push(action),
                }
            }
            let Some(event) = events.pop_front() else {
                return emitted;
            };
            self.reconciler.step(self.now, event, &mut actions);
        }
    }

    /// Adds or updates a peer, and returns the slots that are released within a second.
    fn join(&mut self, peer: Participant) -> Vec<usize> {
        self.snapshot.participants.insert(node("b@h"), peer);
        self.handle(Event::Changed);
        released(&self.wait(Duration::from_secs(1)))
    }

    /// Advances time, and returns the actions emitted meanwhile.
    fn wait(&mut self, time: Duration) -> Vec<Action> {
        let (end, mut emitted) = (self.now + time, Vec::new());
        while let Some(due) = self.reconciler.deadline().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            emitted.extend(self.handle(Event::Woke));
        }
        self.now = end;
        emitted
    }

    fn grant(&mut self, slot: usize, token: u64) -> Vec<Action> {
        self.handle(Event::Granted { slot, token })
    }

    fn stop(&mut self) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.stop(now, StopPlan::default(), actions))
    }

    fn admin_request(&mut self, request: AdminRequest) -> Vec<Action> {
        self.handle(Event::AdminRequest { request, call: 7 })
    }
}

fn claimed(actions: &[Action]) -> Vec<usize> {
    let slot = |action: &Action| match action {
        Action::Claim { slot, .. } => Some(*slot),
        _ => None,
    };
    actions.iter().filter_map(slot).collect()
}

fn released(actions: &[Action]) -> Vec<usize> {
    let slot = |action: &Action| match action {
        Action::Release { slot, .. } => Some(*slot),
        _ => None,
    };
    actions.iter().filter_map(slot).collect()
}

fn released_claims(actions: &[Action]) -> Vec<usize> {
    let slot = |action: &Action| match action {
        Action::ReleaseClaim { slot, .. } => Some(*slot),
        _ => None,
    };
    actions.iter().filter_map(slot).collect()
}

fn release(slot: usize, reason: Reason) -> Action {
    Action::Release { slot, reason }
}

fn kill(slot: usize, ending: bool) -> Action {
    Action::Kill { slot, ending }
}

fn reply(result: Result<(), Refusal>) -> Action {
    Action::Answer { call: 7, result }
}

#[test]
fn claims_await_stable_view_and_leader() {
    let mut driver = Driver::new(settings(4));
    driver.snapshot.led = false;
    assert_eq!(driver.wait(SETTLE), []);
    driver.snapshot.led = true;
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_millis(200)), []);
    // Another change restarts the settle timer.
    let other = Participant::default();
    driver.snapshot.participants.insert(node("b@h"), other);
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_millis(250)), []);
    let requested = claimed(&driver.wait(Duration::from_millis(250)));
    assert_eq!(requested.len(), 2);
    assert!(driver.reconciler.is_moving());
}

#[test]
fn settings_mismatch_blocks_moves() {
    let mut driver = Driver::new(settings(4));
    driver.snapshot.alike = false;
    let mismatch = Action::Warn(Warning::Unlike);
    assert_eq!(driver.wait(Duration::from_secs(20)), [mismatch]);
    driver.snapshot.alike = true;
    driver.handle(Event::Changed);
    assert_eq!(claimed(&driver.wait(Duration::from_secs(1))).len(), 4);
}

#[test]
fn concurrent_claims_are_bounded() {
    let mut driver = Driver::new(settings(300));
    let first = claimed(&driver.wait(SETTLE));
    assert_eq!(first.len(), MAX_PENDING_CLAIMS);
    assert_eq!(claimed(&driver.grant(first[0], 1)), [MAX_PENDING_CLAIMS]);
}

#[test]
fn slot_is_released_after_runner_exits() {
    let mut driver = Driver::with_slots(settings(2));
    let other = Participant::default();
    driver.snapshot.participants.insert(node("b@h"), other);
    driver.handle(Event::Changed);
    let emitted = driver.wait(Duration::from_millis(500));
    let [Action::Release { slot, reason }] = emitted[..] else {
        panic!("{emitted:?}");
    };
    assert_eq!(reason, Reason::Rebalance);
    assert_eq!(released_claims(&driver.handle(Event::Exited(slot))), [slot]);
    assert!(driver.reconciler.is_moving());
    // The release is retried until it is confirmed.
    let token = slot as u64 + 1;
    let unknown = Event::ClaimReleased {
        slot,
        token,
        done: false,
    };
    assert_eq!(driver.handle(unknown), []);
    assert_eq!(
        released_claims(&driver.wait(Duration::from_secs(1))),
        [slot]
    );
    driver.snapshot.holders[slot] = Some(node("b@h"));
    driver.handle(Event::ClaimReleased {
        slot,
        token,
        done: true,
    });
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    assert!(!driver.reconciler.is_moving());
}

#[test]
fn slow_start_is_killed() {
    let mut settings = settings(1);
    settings.limits = Limits {
        start: Some(Duration::from_secs(30)),
        ..settings.limits
    };
    let mut driver = Driver::new(settings);
    driver.wait(SETTLE);
    driver.grant(0, 1);
    assert_eq!(driver.wait(Duration::from_secs(29)), []);
    assert_eq!(driver.wait(Duration::from_secs(1)), [kill(0, false)]);
    // The runner restarts, and is asked to stop.
    assert_eq!(driver.handle(Event::Exited(0)).len(), 1);
    assert_eq!(
        driver.admin_request(AdminRequest::Drain),
        [release(0, Reason::Drain)]
    );
    assert_eq!(driver.wait(Duration::from_millis(29_999)), []);
    assert_eq!(driver.wait(Duration::from_millis(1)), [kill(0, true)]);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
}

#[test]
fn lost_slot_stops_before_reassignment() {
    let mut driver = Driver::with_slots(settings(2));
    let lose = |slot| Event::Lost {
        slot,
        token: slot as u64 + 1,
    };
    assert_eq!(driver.handle(lose(0)), [release(0, Reason::Lost)]);
    assert_eq!(driver.handle(lose(0)), []);
    assert_eq!(driver.wait(Duration::from_millis(49)), []);
    assert_eq!(driver.wait(Duration::from_millis(1)), [kill(0, true)]);
    assert_eq!(driver.handle(Event::Exited(0)), []);
    // A loss shortens a graceful release in progress.
    driver.admin_request(AdminRequest::Drain);
    assert_eq!(driver.handle(lose(1)), [release(1, Reason::Lost)]);
    assert_eq!(driver.wait(Duration::from_millis(50)), [kill(1, true)]);
    assert_eq!(driver.handle(Event::Exited(1)), [reply(Ok(()))]);
}

/// The loss may be that of an earlier claim with the same token. The node would then wait for a
/// claim that it holds itself.
#[test]
fn already_lost_grant_is_released() {
    let mut driver = Driver::new(settings(1));
    driver.wait(SETTLE);
    driver.handle(Event::Lost { slot: 0, token: 5 });
    let (slot, token, wait) = (0, 5, super::RELEASE_TIMEOUT);
    assert_eq!(
        driver.grant(0, 5),
        [Action::ReleaseClaim { slot, token, wait }]
    );
    let done = true;
    driver.handle(Event::ClaimReleased { slot, token, done });
    // The claim is requested again. An older loss is ignored.
    assert_eq!(claimed(&driver.wait(SETTLE)), [0]);
    driver.handle(Event::Lost { slot: 0, token: 5 });
    assert_eq!(driver.grant(0, 6).len(), 1);
}

/// The cluster server crashed on the only node of an in-memory Raft group. Its successor reports
/// the old claim's loss after the slot was requested again, and restarts the token sequence.
#[test]
fn stale_loss_spares_new_claim() {
    let mut driver = Driver::new(settings(1));
    driver.wait(SETTLE);
    driver.handle(Event::Lost { slot: 0, token: 11 });
    assert_eq!(driver.grant(0, 3).len(), 1);
}

#[test]
fn rejected_claim_is_retried() {
    let mut driver = Driver::new(settings(1));
    assert_eq!(claimed(&driver.wait(SETTLE)), [0]);
    let refuse = |reason| Event::Refused {
        slot: 0,
        why: reason,
    };
    assert_eq!(driver.handle(refuse(Refused::Held)), []);
    assert_eq!(claimed(&driver.wait(Duration::from_millis(100))), [0]);
    assert_eq!(driver.handle(refuse(Refused::Unanswered)), []);
    assert_eq!(driver.wait(Duration::from_millis(999)), []);
    assert_eq!(claimed(&driver.wait(Duration::from_millis(1))), [0]);
    // The rejection is reported only once.
    let denied = Action::Warn(Warning::Denied(0));
    assert_eq!(driver.handle(refuse(Refused::Denied)), [denied]);
    assert_eq!(claimed(&driver.wait(Duration::from_secs(1))), [0]);
    assert_eq!(driver.handle(refuse(Refused::Denied)), []);
}

#[test]
fn failed_runner_restarts_up_to_limit() {
    let mut driver = Driver::with_slots(Settings {
        restarts: (2, Duration::from_secs(5)),
        ..settings(2)
    });
    let start = Action::Start {
        slot: 0,
        token: Some(1),
    };
    assert_eq!(driver.handle(Event::Exited(0)), slice::from_ref(&start));
    // The second restart is delayed.
    assert_eq!(driver.handle(Event::Exited(0)), []);
    assert_eq!(driver.wait(Duration::from_secs(1)), slice::from_ref(&start));
    // Old failures do not count.
    driver.wait(Duration::from_secs(10));
    assert_eq!(driver.handle(Event::Exited(0)), [start]);
    assert_eq!(driver.handle(Event::Exited(0)), []);
    let emitted = driver.handle(Event::Exited(1));
    assert_eq!(emitted[0], Action::GiveUp);
    assert_eq!(released_claims(&emitted), [0, 1]);
    driver.handle(Event::ClaimReleased {
        slot: 0,
        token: 1,
        done: true,
    });
    let emitted = driver.handle(Event::ClaimReleased {
        slot: 1,
        token: 2,
        done: false,
    });
    assert_eq!(released_claims(&emitted), [1]);
    assert_eq!(emitted[1..], [Action::Withdraw, Action::End]);
    assert_eq!(driver.reconciler.deadline(), None);
}

#[test]
fn drained_node_claims_no_slots() {
    let mut driver = Driver::new(settings(2));
    driver.wait(SETTLE);
    driver.grant(0, 1);
    assert_eq!(
        driver.admin_request(AdminRequest::Drain),
        [release(0, Reason::Drain)]
    );
    // A claim granted now is released.
    assert_eq!(released_claims(&driver.grant(1, 2)), [1]);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    let returned = |slot, token| Event::ClaimReleased {
        slot,
        token,
        done: true,
    };
    assert_eq!(driver.handle(returned(0, 1)), []);
    assert_eq!(driver.handle(returned(1, 2)), [reply(Ok(()))]);
    assert_eq!(driver.admin_request(AdminRequest::Drain), [reply(Ok(()))]);
    assert_eq!(
        driver.admin_request(AdminRequest::Pin(0)),
        [reply(Err(Refusal::Draining))]
    );
    driver.admin_request(AdminRequest::Rebalance);
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_secs(60)), []);
    assert_eq!(driver.stop(), [Action::Withdraw, Action::End]);
}

#[test]
fn grant_after_shutdown_is_released() {
    let mut driver = Driver::new(settings(2));
    assert_eq!(claimed(&driver.wait(SETTLE)).len(), 2);
    assert_eq!(driver.stop(), [Action::Withdraw, Action::End]);

    let emitted = driver.grant(1, 5);
    assert!(matches!(
        emitted[..],
        [Action::ReleaseClaim {
            slot: 1,
            token: 5,
            ..
        }]
    ));
    // It has no request for this one.
    assert_eq!(driver.grant(1, 6), []);
    assert_eq!(driver.reconciler.deadline(), None);
}

#[test]
fn shutdown_times_out() {
    let mut driver = Driver::with_slots(settings(1));
    assert_eq!(driver.stop(), [release(0, Reason::Shutdown)]);
    assert_eq!(driver.wait(Duration::from_secs(95)), []);
    assert_eq!(driver.wait(Duration::from_secs(1)), [kill(0, true)]);
    let end = [Action::Withdraw, Action::End];
    assert_eq!(driver.wait(Duration::from_secs(2)), end);
}

#[test]
fn drain_awaits_runner_that_outlasts_shutdown() {
    let mut settings = settings(1);
    settings.limits.lost = Duration::from_secs(600);
    let mut driver = Driver::with_slots(settings);
    driver.handle(Event::Lost { slot: 0, token: 1 });
    driver.admin_request(AdminRequest::Drain);
    driver.stop();
    assert_eq!(driver.wait(Duration::from_secs(96)), [kill(0, true)]);
    let end = [Action::Withdraw, reply(Ok(())), Action::End];
    assert_eq!(driver.handle(Event::Exited(0)), end);
}

#[test]
fn node_unable_to_claim_yields_its_share() {
    let mut driver = Driver::with_slots(settings(2));
    let eligible = |driver: &mut Driver, eligible| {
        driver.snapshot.able = eligible;
        driver.handle(Event::Changed);
        driver.wait(Duration::from_secs(1));
        assert!(driver.reconciler.is_published());
        driver.reconciler.participant.cordoned
    };
    assert!(eligible(&mut driver, false));
    // Other admin requests do not change that.
    driver.admin_request(AdminRequest::Weight(200));
    assert!(driver.reconciler.participant.cordoned);
    assert!(!eligible(&mut driver, true));
    // An operator's cordon persists.
    driver.admin_request(AdminRequest::Cordon(true));
    assert!(eligible(&mut driver, false));
    assert!(eligible(&mut driver, true));
}

#[test]
fn admin_requests_update_published_state() {
    let mut driver = Driver::with_slots(settings(2));
    let mut submit = |request| driver.admin_request(request);
    assert_eq!(
        submit(AdminRequest::Pin(2)),
        [reply(Err(Refusal::NoSuchSlot))]
    );
    assert_eq!(submit(AdminRequest::Pin(1)), [reply(Ok(()))]);
    assert_eq!(submit(AdminRequest::Cordon(true)), [reply(Ok(()))]);
    assert_eq!(
        submit(AdminRequest::Pin(0)),
        [reply(Err(Refusal::Cordoned))]
    );
    assert_eq!(submit(AdminRequest::Pin(1)), [reply(Ok(()))]);
    submit(AdminRequest::Cordon(false));
    driver.reconciler.settings.policy.on = Some(BTreeSet::new());
    let refused = reply(Err(Refusal::NotEligible));
    assert_eq!(driver.admin_request(AdminRequest::Pin(0)), [refused]);

    // The change is published before the reply.
    let mut actions = Vec::new();
    let (request, call) = (AdminRequest::Weight(200), 7);
    let event = Event::AdminRequest { request, call };
    driver.reconciler.step(driver.now, event, &mut actions);
    let published = Participant {
        weight: 200,
        pinned: BTreeSet::from([1]),
        ..Participant::default()
    };
    assert_eq!(actions, [Action::Publish(published), reply(Ok(()))]);
}

#[test]
fn requested_rebalance_starts_immediately() {
    let mut driver = Driver::with_slots(settings(2));
    let other = Participant::default();
    driver.snapshot.participants.insert(node("b@h"), other);
    let emitted = driver.admin_request(AdminRequest::Rebalance);
    assert!(matches!(
        emitted[..],
        [Action::Answer { .. }, Action::Release { .. }]
    ));
}

#[test]
fn subscribers_are_notified_after_settling() {
    let mut driver = Driver::new(Settings {
        followers: 1,
        ..settings(2)
    });
    driver.snapshot.led = false;
    driver.snapshot.holders = vec![Some(node("b@h")); 2];
    let both = Action::Follow(BTreeSet::from([0, 1]));
    assert_eq!(driver.wait(Duration::from_millis(299)), []);
    assert_eq!(
        driver.wait(Duration::from_millis(1)),
        slice::from_ref(&both)
    );
    assert_eq!(driver.wait(Duration::from_secs(20)), []);
    assert_eq!(driver.handle(Event::FollowerExited), []);
    assert_eq!(driver.wait(Duration::from_millis(100)), [both]);
    let none = Action::Follow(BTreeSet::new());
    assert_eq!(
        driver.admin_request(AdminRequest::Drain),
        [none, reply(Ok(()))]
    );
}

#[test]
fn eventual_slot_survives_cluster_exit() {
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Local,
        ..settings(1)
    });
    let start = Action::Start {
        slot: 0,
        token: None,
    };
    assert_eq!(driver.handle(Event::Woke), slice::from_ref(&start));
    driver.served = false;
    assert_eq!(driver.handle(Event::ServerGone), []);
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    driver.served = true;
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    assert!(driver.reconciler.is_published());
    assert_eq!(
        driver.admin_request(AdminRequest::Drain),
        [release(0, Reason::Drain)]
    );
    assert_eq!(driver.handle(Event::Exited(0)), [reply(Ok(()))]);

    // A cordoned node starts none.
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Local,
        ..settings(1)
    });
    driver.served = false;
    driver.handle(Event::Woke);
    driver.admin_request(AdminRequest::Cordon(true));
    driver.served = true;
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    assert_eq!(
        driver.admin_request(AdminRequest::Cordon(false)),
        [reply(Ok(())), start]
    );
}

#[test]
fn cluster_exit_drops_claims() {
    let mut driver = Driver::with_slots(settings(2));
    let lost = [0, 1].map(|slot| release(slot, Reason::Lost));
    driver.served = false;
    assert_eq!(driver.handle(Event::ServerGone), lost);
    for slot in 0..2 {
        driver.handle(Event::Exited(slot));
    }
    assert_eq!(driver.wait(Duration::from_secs(5)), []);
    driver.served = true;
    assert_eq!(claimed(&driver.wait(Duration::from_secs(1))), [0, 1]);
}

#[test]
fn table_reads_are_rate_limited() {
    let mut driver = Driver::with_slots(settings(2));
    let mut polls = 0;
    for _ in 0..1000 {
        driver.now = driver.now + Duration::from_millis(1);
        for event in [Event::Changed, Event::Woke] {
            let mut actions = Vec::new();
            driver.reconciler.step(driver.now, event, &mut actions);
            polls += actions.len();
        }
    }
    assert!((9..=11).contains(&polls), "{polls}");
}

#[test]
fn standby_queues_for_claim_and_yields() {
    let cooldown = Duration::from_secs(5);
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Standby { cooldown },
        ..settings(1)
    });
    let standby_claim = [Action::Claim {
        slot: 0,
        wait: Duration::from_secs(60),
        in_line: true,
    }];
    assert_eq!(driver.handle(Event::Woke), standby_claim);
    let reason = Refused::Unanswered;
    assert_eq!(
        driver.handle(Event::Refused {
            slot: 0,
            why: reason
        }),
        []
    );
    assert_eq!(driver.wait(Duration::from_secs(1)), standby_claim);
    let step_down = AdminRequest::StepDown(3);
    let passive = reply(Err(Refusal::Passive));
    assert_eq!(
        driver.admin_request(step_down.clone()),
        slice::from_ref(&passive)
    );

    let token = 3;
    assert_eq!(driver.grant(0, token).len(), 1);
    assert_eq!(driver.admin_request(AdminRequest::StepDown(2)), [passive]);
    assert_eq!(
        driver.admin_request(step_down),
        [release(0, Reason::StepDown)]
    );
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    let done = true;
    let returned = |token| Event::ClaimReleased {
        slot: 0,
        token,
        done,
    };
    assert_eq!(driver.handle(returned(token)), [reply(Ok(()))]);
    assert_eq!(driver.wait(Duration::from_millis(4_999)), []);
    assert_eq!(driver.wait(Duration::from_millis(1)), standby_claim);

    // Failed work is tried elsewhere. The claim may be lost before its release is confirmed.
    driver.grant(0, 4);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    assert_eq!(driver.handle(Event::Lost { slot: 0, token: 4 }), []);
    driver.handle(returned(4));
    assert_eq!(driver.wait(cooldown), standby_claim);
    // A lost claim is requested again immediately.
    driver.grant(0, 5);
    driver.handle(Event::Lost { slot: 0, token: 5 });
    assert_eq!(driver.handle(Event::Exited(0)), standby_claim);
    assert_eq!(driver.stop(), [Action::End]);
}

#[test]
fn name_is_released_despite_server_exit() {
    let cooldown = Duration::from_secs(5);
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Eventual { cooldown },
        ..settings(1)
    });
    assert_eq!(claimed(&driver.wait(Duration::from_secs(1))), [0]);
    driver.grant(0, 1);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    driver.handle(Event::ServerGone);
    assert_eq!(released_claims(&driver.wait(Duration::from_secs(1))), [0]);
    let (slot, token, done) = (0, 1, true);
    driver.handle(Event::ClaimReleased { slot, token, done });
    assert_eq!(claimed(&driver.wait(Duration::from_secs(6))), [0]);
}

#[test]
fn eventual_singleton_stands_by_beside_a_strong_one() {
    let cooldown = Duration::from_secs(5);
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Eventual { cooldown },
        ..settings(1)
    });
    let set_able = |driver: &mut Driver, able, millis| {
        driver.snapshot.able = able;
        driver.handle(Event::Changed);
        driver.wait(Duration::from_millis(millis))
    };
    assert_eq!(set_able(&mut driver, false, 20_000), []);
    assert_eq!(claimed(&set_able(&mut driver, true, 1_000)), [0]);
    driver.grant(0, 1);
    driver.handle(Event::Started(0));

    assert_eq!(released(&set_able(&mut driver, false, 100)), [0]);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    let (slot, token, done) = (0, 1, true);
    driver.handle(Event::ClaimReleased { slot, token, done });
    assert_eq!(driver.wait(Duration::from_secs(20)), []);

    // The strong singleton moves.
    assert_eq!(set_able(&mut driver, true, 200), []);
    assert_eq!(set_able(&mut driver, false, 20_000), []);
}

#[test]
fn eventual_successor_follows_from_tables() {
    let cooldown = Duration::from_secs(5);
    let others = ["b@h", "c@h"].map(node);
    let mut driver = Driver::new(Settings {
        sharing: Sharing::Eventual { cooldown },
        ..settings(1)
    });
    let claim = [Action::Claim {
        slot: 0,
        wait: Duration::from_secs(5),
        in_line: false,
    }];
    // A node that has just started may not know the holder yet.
    assert_eq!(driver.handle(Event::Woke), []);
    assert_eq!(driver.wait(Duration::from_millis(100)), []);
    driver.snapshot.holders[0] = Some(others[0].clone());
    for other in others.clone() {
        driver
            .snapshot
            .participants
            .insert(other, Participant::default());
    }
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_secs(20)), []);

    // The holder is gone. One of the other two takes over immediately.
    driver.snapshot.participants.remove(&others[0]);
    driver.snapshot.holders[0] = None;
    driver.handle(Event::Changed);
    let emitted = driver.wait(Duration::from_millis(10));
    let view = driver.reconciler.settings.view(&driver.snapshot);
    let theirs = view.turn(&others[1], driver.now, &Moves::default(), false);
    assert_eq!(emitted.len() + theirs.acquire.len(), 1, "{emitted:?}");
    driver.snapshot.participants.remove(&others[1]);
    driver.handle(Event::Changed);
    let emitted = [emitted, driver.wait(Duration::from_millis(10))].concat();
    assert_eq!(emitted, claim);
    assert_eq!(driver.grant(0, 1).len(), 1);

    // Exited work should move, so this node publishes a cordon once the slot is free.
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    let (slot, token, done) = (0, 1, true);
    let mut actions = Vec::new();
    let returned = Event::ClaimReleased { slot, token, done };
    driver.reconciler.step(driver.now, returned, &mut actions);
    assert!(matches!(&actions[..], [Action::Publish(expected)] if expected.cordoned));
    driver.handle(Event::Published(true));
    assert_eq!(driver.wait(Duration::from_millis(4_999)), []);
    assert_eq!(driver.wait(Duration::from_millis(1)), claim);

    // Another node holds the slot after a netsplit, so this one returns to standby immediately.
    driver.grant(0, 2);
    driver.snapshot.holders[0] = Some(others[1].clone());
    let lost = Event::Lost { slot, token: 2 };
    assert_eq!(driver.handle(lost), [release(0, Reason::Lost)]);
    assert_eq!(driver.handle(Event::Exited(0)), []);
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    driver.snapshot.holders[0] = None;
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_millis(10)), claim);
    let end = [Action::Withdraw, Action::End];
    assert_eq!(driver.stop(), end);
}

/// Creates a node that runs the only slot, and a peer with these properties.
fn with_peer(peer: Participant) -> Driver {
    let mut driver = Driver::with_slots(settings(1));
    driver.snapshot.participants.insert(node("b@h"), peer);
    driver.wait(Duration::from_secs(10));
    driver
}

fn relocate(driver: &mut Driver) -> Vec<Action> {
    let mut actions = Vec::new();
    driver.reconciler.relocate(driver.now, 0, &mut actions);
    driver.handle(Event::Published(true));
    actions
}

#[test]
fn failure_handoff_cordons_with_backoff() {
    let mut driver = with_peer(Participant::default());
    let cordoned = Participant {
        cordoned: true,
        ..Participant::default()
    };
    let (slot, reason) = (0, Reason::Rebalance);
    let expected = [Action::Publish(cordoned), Action::Release { slot, reason }];
    assert_eq!(relocate(&mut driver), expected);
    for seconds in [10, 20, 40] {
        driver.wait(Duration::from_secs(seconds - 1));
        assert!(driver.reconciler.participant.cordoned);
        driver.wait(Duration::from_secs(6));
        assert!(!driver.reconciler.participant.cordoned);
        relocate(&mut driver);
    }
}

#[test]
fn changed_cordon_reason_is_published() {
    let mut driver = with_peer(Participant::default());
    let mut published = Vec::new();
    relocate(&mut driver);
    for (is_able, is_cordoned) in [(true, false), (false, false), (false, true)] {
        driver.snapshot.able = is_able;
        driver.handle(Event::Changed);
        let (request, call) = (AdminRequest::Cordon(is_cordoned), 1);
        driver.handle(Event::AdminRequest { request, call });
        driver.wait(Duration::from_secs(1));
        published.extend(driver.reconciler.published_reason.map(|it| it.as_str()));
    }
    assert_eq!(published, ["failing", "unable", "operator"]);
}

#[test]
fn backoff_requires_another_eligible_node() {
    let cordoned = Participant {
        cordoned: true,
        ..Participant::default()
    };
    assert_eq!(relocate(&mut with_peer(cordoned.clone())), []);

    let mut driver = with_peer(Participant::default());
    relocate(&mut driver);
    driver.snapshot.participants.insert(node("b@h"), cordoned);
    driver.handle(Event::Changed);
    driver.wait(Duration::from_secs(1));
    assert!(!driver.reconciler.participant.cordoned);
}

#[test]
fn eager_node_claims_released_slot_immediately() {
    for (is_eager, expected) in [(false, 0), (true, 1)] {
        let mut driver = Driver::new(settings(2));
        if is_eager {
            driver.reconciler = driver.reconciler.eager();
        }
        let peer = node("b@h");
        driver.snapshot.holders = vec![Some(peer.clone()); 2];
        (driver.snapshot.participants).insert(peer, Participant::default());
        assert_eq!(driver.wait(SETTLE.times(2)), []);
        driver.snapshot.holders[1] = None;
        driver.handle(Event::Changed);
        let actions = driver.wait(Duration::from_millis(100));
        assert_eq!(claimed(&actions).len(), expected);
    }
}

#[test]
fn eager_node_waits_for_joins_but_not_for_departures() {
    let draining = Participant {
        draining: true,
        ..Participant::default()
    };
    let cases = [
        (vec![("b@h", draining.clone())], 2),
        (vec![], 2),
        (vec![("b@h", draining), ("c@h", Participant::default())], 0),
    ];
    for (peers, expected) in cases {
        let mut driver = Driver::new(settings(2));
        driver.reconciler = driver.reconciler.eager();
        driver.snapshot.holders = vec![Some(node("b@h")); 2];
        driver.join(Participant::default());
        driver.snapshot.holders = vec![None; 2];
        let participants = &mut driver.snapshot.participants;
        participants.remove(&node("b@h"));
        participants.extend(peers.into_iter().map(|(name, at)| (node(name), at)));
        driver.handle(Event::Changed);
        let actions = driver.wait(Duration::from_millis(100));
        assert_eq!(claimed(&actions).len(), expected);
    }
}

#[test]
fn node_without_voters_is_eager_only_after_a_settled_and_balanced_view() {
    let (balanced, reversed, skewed) = ([0, 1, 2], [2, 1, 0], [0, 0, 0]);
    for (views, expected) in [
        ([balanced, balanced], 3),
        ([balanced, reversed], 0),
        ([skewed, skewed], 0),
    ] {
        let mut driver = Driver::new(settings(3));
        driver.reconciler = driver.reconciler.eager_without_voters();
        let peers = [node("b@h"), node("c@h"), node("d@h")];
        let participants = peers.clone().map(|peer| (peer, Participant::default()));
        driver.snapshot.participants.extend(participants);
        let mut claims = Vec::new();
        for view in views.iter().cycle().take(10) {
            driver.snapshot.holders = view.map(|index| Some(peers[index].clone())).to_vec();
            driver.handle(Event::Changed);
            claims.extend(claimed(&driver.wait(Duration::from_millis(200))));
        }
        driver.snapshot.holders = vec![None; 3];
        let participants = &mut driver.snapshot.participants;
        participants.retain(|node, _| !peers.contains(node));
        driver.handle(Event::Changed);
        claims.extend(claimed(&driver.wait(Duration::from_millis(100))));
        assert_eq!(claims.len(), expected, "{views:?}");
    }
}

#[test]
fn nodes_without_voters_agree_on_a_slot_whichever_releases_they_have_seen() {
    const SLOTS: usize = 6;
    let nodes = ["a@h", "b@h", "c@h"].map(node);
    let mut participants = BTreeMap::from(nodes.clone().map(|it| (it, Participant::default())));
    let leaving = participants.entry(node("d@h")).or_default();
    leaving.draining = true;
    let settings = settings(SLOTS);
    let mut assignees = BTreeMap::new();
    for released in 0..1 << SLOTS {
        let holder = |slot| (released & (1 << slot) == 0).then(|| node("d@h"));
        let snapshot = Snapshot {
            participants: participants.clone(),
            holders: (0..SLOTS).map(holder).collect(),
            ..Snapshot::default()
        };
        for me in &nodes {
            for slot in settings.view(&snapshot).free_slots_of(me, false, true) {
                assert_eq!(*assignees.entry(slot).or_insert(me), me, "{released:b}");
            }
        }
    }
    assert_eq!(assignees.len(), SLOTS);
}

#[test]
fn participant_without_a_supervisor_outlasts_its_restart_limit() {
    for has_peer in [false, true] {
        let mut driver = Driver::with_slots(Settings {
            restarts: (0, Duration::from_secs(5)),
            outlasts_failures: true,
            ..settings(1)
        });
        if has_peer {
            driver.join(Participant::default());
        }
        let actions = driver.handle(Event::Exited(0));
        assert!(actions.contains(&Action::GiveUp));
        let restarts = actions.iter().any(|it| matches!(it, Action::Start { .. }));
        assert_eq!(restarts, !has_peer);
        assert_eq!(driver.reconciler.participant.cordoned, has_peer);
        assert!(!driver.wait(Duration::from_secs(5)).contains(&Action::End));
    }
}

#[test]
fn large_ring_is_read_less_often_and_rebalanced_in_rounds() {
    let mut driver = Driver::new(settings(4096));
    let mut claims = claimed(&driver.wait(SETTLE));
    while let Some(slot) = claims.pop() {
        claims.extend(claimed(&driver.grant(slot, slot as u64 + 1)));
        claims.extend(claimed(&driver.handle(Event::Started(slot))));
    }
    driver.wait(Duration::from_secs(1));
    driver.join(Participant::default());
    assert_eq!(driver.reconciler.moves.under_way.len(), 64);
    assert_eq!(
        driver.reconciler.moves.last, None,
        "no cooldown between rounds"
    );
    driver.handle(Event::Changed);
    let reconciler = &driver.reconciler;
    assert!(reconciler.next_poll.since(reconciler.last_poll) > Duration::from_millis(400));
}

#[test]
fn failed_partition_restarts_under_new_claim() {
    let mut driver = Driver::with_slots(settings(1));
    driver.reconciler = driver.reconciler.supervising();
    let actions = driver.handle(Event::Exited(0));
    assert!(matches!(
        actions[..],
        [Action::ReleaseClaim { token: 1, .. }]
    ));
    driver.handle(Event::ClaimReleased {
        slot: 0,
        token: 1,
        done: true,
    });
    assert_eq!(claimed(&driver.wait(Duration::from_secs(1))), [0]);
}

#[test]
fn graceful_release_escalates_and_is_never_killed() {
    let mut driver = Driver::with_slots(settings(2));
    let slot = driver.join(Participant::default())[0];
    assert_eq!(driver.wait(Duration::from_secs(3600)), []);
    let drained = driver.admin_request(AdminRequest::Drain);
    assert!(drained.contains(&release(slot, Reason::Drain)));
    assert_eq!(driver.wait(Duration::from_secs(3600)), []);
    let stopped = [0, 1].map(|slot| release(slot, Reason::Shutdown));
    assert_eq!(driver.stop(), stopped);
    assert_eq!(driver.admin_request(AdminRequest::Drain), []);
}

#[test]
fn free_slots_wait_for_neither_a_release_nor_changing_pins() {
    let mut driver = Driver::with_slots(settings(4));
    driver.reconciler = driver.reconciler.eager();
    let (gone, slow) = match driver.join(Participant::default())[..] {
        [gone, slow] => (gone, slow),
        ref other => panic!("released {other:?}"),
    };
    let (token, done) = (gone as u64 + 1, true);
    driver.handle(Event::Exited(gone));
    let slot = gone;
    driver.handle(Event::ClaimReleased { slot, token, done });
    // The peer takes no slots after all, and keeps changing its pins.
    let mut claims = Vec::new();
    for round in 0..10 {
        let peer = driver.snapshot.participants.get_mut(&node("b@h")).unwrap();
        (peer.cordoned, peer.pinned) = (true, BTreeSet::from([round]));
        driver.handle(Event::Changed);
        claims.extend(claimed(&driver.wait(Duration::from_millis(100))));
    }
    assert_eq!(claims, [gone]);
    assert!(driver.reconciler.is_optional(slow));
}

#[test]
fn free_slots_do_not_wait_for_members_that_keep_changing() {
    let mut driver = Driver::with_slots(settings(4));
    driver.reconciler = driver.reconciler.eager();
    driver.handle(Event::Lost { slot: 0, token: 1 });
    driver.handle(Event::Exited(0));
    let mut claims = Vec::new();
    for weight in 1..10 {
        let peer = Participant {
            weight,
            cordoned: true,
            ..Participant::default()
        };
        driver.snapshot.participants.insert(node("b@h"), peer);
        driver.handle(Event::Changed);
        claims.extend(claimed(&driver.wait(Duration::from_millis(100))));
    }
    assert_eq!(claims, [0]);
}

#[test]
fn node_gets_no_share_before_it_has_seen_a_leader() {
    let mut driver = Driver::new(settings(4));
    let mut is_cordoned = |led| {
        driver.snapshot.led = led;
        driver.join(Participant::default());
        driver.reconciler.participant.cordoned
    };
    let cordons = [false, true, false].map(&mut is_cordoned);
    assert_eq!(cordons, [true, false, false]);
}

#[test]
fn reclaimed_slot_starts_and_is_released_again() {
    let mut driver = Driver::new(settings(2));
    let end = [Action::Withdraw, Action::End];
    assert_eq!(driver.stop(), end);
    let claims = driver.call(|reconciler, now, actions| reconciler.reclaim(now, 1, actions));
    assert_eq!((claimed(&claims), claims.len()), (vec![1], 1));
    let (slot, token) = (1, Some(5));
    assert_eq!(driver.grant(slot, 5), [Action::Start { slot, token }]);
    let released = driver.handle(Event::Started(slot));
    assert_eq!(released, [release(slot, Reason::Shutdown)]);
    assert_eq!(released_claims(&driver.handle(Event::Exited(slot))), [slot]);
    let (token, done) = (5, true);
    assert_eq!(
        driver.handle(Event::ClaimReleased { slot, token, done }),
        end
    );
}

#[test]
fn unable_node_releases_slots_to_successor() {
    let mut driver = Driver::with_slots(settings(2));
    driver.snapshot.able = false;
    driver.handle(Event::Changed);
    assert_eq!(driver.wait(Duration::from_secs(1)), []);
    assert_eq!(driver.join(Participant::default()), [0, 1]);
    assert!(!driver.reconciler.is_optional(0));
}
