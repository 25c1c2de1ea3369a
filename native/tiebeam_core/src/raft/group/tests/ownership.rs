//! Retained claims, fenced and bulk writes, and stalls of nodes and disks.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::net::{
    Net, Recorded, acquire, done, followers, get, holder, pid, put, release, text, wait_for,
};
use crate::call_id::CallId;
use crate::diagnostic::Diagnostic;
#[cfg(feature = "mutants")]
use crate::raft::Mutation;
use crate::raft::fsm::{Kind, Limit, MAX_STORE_BYTES};
use crate::raft::group::{
    Answer, Command, Fence, Read, Report, Request, RequestOptions, Retention,
};
use crate::time::Duration;

/// Runs a scenario on three voters, and checks that it fails with the mutation.
macro_rules! scenario {
    ($name:ident, $mutation:ident) => {
        mod $name {
            use super::*;

            #[test]
            fn holds() {
                let (net, leader) = Net::with_leader("abc");
                $name(net, leader);
            }

            #[test]
            #[cfg(feature = "mutants")]
            #[should_panic(expected = "assertion")]
            fn catches_its_mutant() {
                let (mut net, leader) = Net::with_leader("abc");
                for name in net.names() {
                    net.with_group(name, |group, _| group.switch_off(Mutation::$mutation));
                }
                $name(net, leader);
            }
        }
    };
}

scenario!(pause_of_a_quorum_only_suspends_claims, LapseDestroys);
scenario!(stalled_leader_expires_no_session, StallCounted);
scenario!(claim_is_lost_after_another_owner, ResumeAfterOtherOwner);
scenario!(fenced_write_ends_with_its_session, UnfencedWrite);
scenario!(release_waits_for_fenced_writes, ReleaseOvertakesWrite);
scenario!(bulk_writes_are_paced_and_leave_capacity, UnpacedBulk);
scenario!(parts_yield_to_small_writes_and_leave_half, UnpacedBulk);
scenario!(stalled_disk_gives_up_work_and_recovers, StalledDiskIgnored);

pub(super) fn submit(
    net: &mut Net,
    name: char,
    command: Command,
    options: RequestOptions,
) -> CallId {
    let timeout = Duration::from_secs(1);
    net.submit(name, Request { command, timeout }, options)
}

pub(super) fn reply(net: &mut Net, call: CallId) -> Answer {
    net.until("the call has a reply", |net| net.reply_to(call))
}

/// Sets the value of a claim to `{Pid, []}`, as the drivers do.
fn on_node(name: char, mut command: Command) -> Command {
    if let Command::Acquire { value, .. } = &mut command {
        let prefix = [131, 104, 2, 88, 119, 3, name as u8, b'@', b'h'];
        *value = [&prefix[..], &[0; 12], &[106]].concat().into();
    }
    command
}

pub(super) fn retain(net: &mut Net, name: char, claim: &str, retention: Retention) -> u64 {
    let options = RequestOptions::default().retained(retention);
    let call = submit(net, name, on_node(name, acquire(claim, "p")), options);
    done(reply(net, call))
}

fn fenced(claim: &str, token: u64) -> RequestOptions {
    RequestOptions::default().fenced(Fence::new(Kind::Lock, claim.into(), token))
}

/// What the holders of a claim on a node were notified of.
pub(super) fn events(net: &Net, name: char, claim: &str) -> Vec<(&'static str, u64)> {
    let event = |seen: &Recorded| match seen {
        Recorded::Claim(event) if event.name == claim.as_bytes() => {
            Some((event.status.as_str(), event.token))
        }
        Recorded::Report(Report::Lost(lost)) if lost.name == claim.as_bytes() => {
            Some(("lost", lost.token))
        }
        _ => None,
    };
    net.outputs(name).filter_map(event).collect()
}

fn logs(net: &Net, name: char) -> Vec<&'static str> {
    let event = |seen: &Recorded| match seen {
        Recorded::Log(log) => Some(Diagnostic::event(log)),
        _ => None,
    };
    net.outputs(name).filter_map(event).collect()
}

pub(super) fn covers(net: &Net, name: char, token: u64) -> bool {
    net.group(name).session_lease().covers(token, net.now)
}

/// Isolates a node until its session has expired.
pub(super) fn expire(net: &mut Net, name: char) {
    net.isolate(name);
    net.pass(5000);
}

pub(super) fn heal(net: &mut Net) {
    net.heal();
    net.pass(2000);
}

fn pause_of_a_quorum_only_suspends_claims(mut net: Net, _leader: char) {
    let tokens = ['a', 'b', 'c'].map(|name| {
        (
            name,
            retain(&mut net, name, &format!("{name}"), Retention::Session),
        )
    });
    let lock = done(net.call('a', acquire("lock", "p")));
    let pauses = [
        ("abc", 3000),
        ("ab", 5000),
        ("bc", 5000),
        ("ac", 50_000),
        ("abc", 600_000),
    ];
    for (paused, millis) in pauses {
        paused.chars().for_each(|name| net.pause(name));
        net.pass(millis);
        assert!(
            tokens
                .iter()
                .all(|&(name, token)| !covers(&net, name, token))
        );
        paused.chars().for_each(|name| net.thaw(name));
        net.pass(1000);
        assert!(
            tokens
                .iter()
                .all(|&(name, token)| covers(&net, name, token))
        );
    }
    for (name, token) in tokens {
        assert_eq!(
            events(&net, name, &format!("{name}")),
            [("suspended", token), ("resumed", token)].repeat(pauses.len())
        );
        assert_eq!(
            logs(&net, name),
            ["lease_expired", "lease_confirmed"].repeat(pauses.len())
        );
    }
    assert_eq!(events(&net, 'a', "lock"), [("lost", lock)]);
}

fn stalled_leader_expires_no_session(mut net: Net, leader: char) {
    let token = retain(&mut net, leader, "x", Retention::Session);
    "abc".chars().for_each(|name| net.pause(name));
    net.pass(10_000);
    // The leader timestamps this command before any timer makes it step down.
    net.request(leader, put("k", "v"));
    net.pass(10);
    "abc".chars().for_each(|name| net.thaw(name));
    net.pass(2000);
    assert!(covers(&net, leader, token));
}

#[test]
fn reacquired_claim_is_released_by_first_token() {
    let (mut net, name) = Net::with_leader("abc");
    let first = retain(&mut net, name, "x", Retention::Reacquire);
    let other = retain(&mut net, name, "y", Retention::Session);
    expire(&mut net, name);
    heal(&mut net);
    let second = events(&net, name, "x")[1].1;
    assert_eq!(
        events(&net, name, "x"),
        [("suspended", first), ("resumed", second)]
    );
    assert!(covers(&net, name, second) && !covers(&net, name, first));
    assert_eq!(
        events(&net, name, "y"),
        [("suspended", other), ("lost", other)]
    );
    done(net.call(name, release("x", first)));
    assert_eq!(net.call(name, holder("x")), Answer::Holder(None));
}

/// The survivor's log lacks the entries that gave its claims to another node.
#[test]
fn suspended_claims_are_lost_in_a_forced_group() {
    for retention in [Retention::Session, Retention::Reacquire] {
        let (mut net, leader) = Net::with_leader("abc");
        let [survivor, other] = followers(leader);
        let stale = retain(&mut net, survivor, "x", retention);
        expire(&mut net, survivor);
        let latest = retain(&mut net, leader, "x", retention);
        net.crash(leader);
        net.crash(other);
        done(net.call(survivor, Command::ForceNewGroup));
        net.pass(10_000);
        assert_eq!(
            events(&net, survivor, "x"),
            [("suspended", stale), ("lost", stale)]
        );
        assert!(!covers(&net, survivor, stale));
        assert!(retain(&mut net, survivor, "x", retention) > latest);
    }
}

#[test]
fn claim_abandoned_during_recovery_is_released() {
    for (micros, exits) in (0..60_000)
        .step_by(500)
        .zip([true, false].into_iter().cycle())
    {
        let (mut net, leader) = Net::with_leader("abc");
        let [name, _] = followers(leader);
        let token = retain(&mut net, name, "x", Retention::Reacquire);
        expire(&mut net, name);
        net.heal();
        let at = net.now + Duration::from_micros(micros);
        net.until("it is time", |net| (net.now >= at).then_some(()));
        if exits {
            net.with_group(name, |group, now| group.exited(now, &pid("p")));
        } else {
            net.request_with_timeout(name, release("x", token), Duration::ZERO);
        }
        net.pass(1000);
        assert_eq!(
            net.call(name, holder("x")),
            Answer::Holder(None),
            "at {micros}"
        );
    }
}

fn claim_is_lost_after_another_owner(mut net: Net, leader: char) {
    let [name, _] = followers(leader);
    let token = retain(&mut net, name, "x", Retention::Reacquire);
    expire(&mut net, name);
    let other = done(net.call(leader, acquire("x", "q")));
    done(net.call(leader, release("x", other)));
    heal(&mut net);
    assert_eq!(
        events(&net, name, "x"),
        [("suspended", token), ("lost", token)]
    );
    assert_eq!(net.call(name, holder("x")), Answer::Holder(None));
}

#[test]
fn suspension_ends_after_grace_period() {
    let (mut net, name) = Net::with_leader("abc");
    let token = retain(&mut net, name, "x", Retention::Reacquire);
    followers(name)
        .into_iter()
        .for_each(|other| net.pause(other));
    net.pass(65_000);
    followers(name)
        .into_iter()
        .for_each(|other| net.thaw(other));
    net.pass(2000);
    assert_eq!(
        events(&net, name, "x"),
        [("suspended", token), ("lost", token)]
    );
    assert_eq!(net.call(name, holder("x")), Answer::Holder(None));
}

#[test]
fn placed_work_outlasts_any_outage() {
    let (mut net, name) = Net::with_leader("abc");
    let mut singleton = on_node(name, acquire("x", "p"));
    if let Command::Acquire { kind, .. } = &mut singleton {
        *kind = Kind::Singleton;
    }
    let options = RequestOptions::default().retained(Retention::Reacquire);
    let call = submit(&mut net, name, singleton, options);
    done(reply(&mut net, call));
    retain(&mut net, name, "reservation", Retention::Session);
    let others = followers(name);
    others.into_iter().for_each(|other| net.pause(other));
    net.pass(180_000);
    others.into_iter().for_each(|other| net.thaw(other));
    net.pass(2000);
    for claim in ["x", "reservation"] {
        let events = events(&net, name, claim).into_iter();
        let statuses: Vec<_> = events.map(|(status, _)| status).collect();
        assert_eq!(statuses, ["suspended", "resumed"], "{claim}");
    }
}

#[test]
fn holder_learns_of_successor_from_the_first_peer_it_reaches() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let token = retain(&mut net, name, "x", Retention::Reacquire);
    expire(&mut net, name);
    done(net.call(leader, on_node(leader, wait_for("x", "q"))));
    net.pass(100);
    assert_eq!(events(&net, name, "x"), [("suspended", token)]);
    net.heal();
    net.partition(name, leader);
    net.pass(1000);
    assert_eq!(
        events(&net, name, "x"),
        [("suspended", token), ("lost", token)]
    );
}

#[test]
fn notice_from_another_branch_orphans_no_claim() {
    for has_lease in [true, false] {
        let (mut net, leader) = Net::with_leader("abc");
        let [name, _] = followers(leader);
        let token = retain(&mut net, name, "x", Retention::Reacquire);
        let session = net.group(name).session_lease().session;
        // A pause of the quorum ends the lease, but not the session.
        let others = followers(name);
        if !has_lease {
            others.into_iter().for_each(|other| net.pause(other));
            net.pass(5000);
        }
        net.with_group(name, |group, _| {
            group.client.on_superseded(&mut group.cx, session, token);
        });
        if !has_lease {
            others.into_iter().for_each(|other| net.thaw(other));
        }
        net.pass(5000);
        let is_lost = events(&net, name, "x").contains(&("lost", token));
        let is_free = net.call(leader, holder("x")) == Answer::Holder(None);
        assert_eq!((is_lost, is_free), (!has_lease, !has_lease));
    }
}

#[test]
fn isolated_holder_learns_of_successor() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let acquired = retain(&mut net, name, "x", Retention::Reacquire);
    let free = retain(&mut net, name, "y", Retention::Reacquire);
    net.partition(name, leader);
    done(net.call(leader, on_node(leader, wait_for("x", "q"))));
    net.pass(10);
    assert_eq!(
        events(&net, name, "x"),
        [("suspended", acquired), ("lost", acquired)]
    );
    assert_eq!(events(&net, name, "y"), [("suspended", free)]);
}

fn fenced_write_ends_with_its_session(mut net: Net, leader: char) {
    let [name, _] = followers(leader);
    let token = retain(&mut net, name, "x", Retention::Reacquire);
    net.cut.insert((name, leader));
    let call = submit(&mut net, name, put("k", "v"), fenced("x", token));
    assert_eq!(reply(&mut net, call), Answer::NotHeld);
    heal(&mut net);
    let call = submit(&mut net, name, put("k", "v"), fenced("x", token));
    assert_eq!(reply(&mut net, call), Answer::NotHeld);
    assert_eq!(text(net.call(name, get("k", Read::Linear))), None);
}

fn release_waits_for_fenced_writes(mut net: Net, leader: char) {
    let [name, _] = followers(leader);
    for (claim, exits) in [("x", false), ("y", true)] {
        let token = retain(&mut net, name, claim, Retention::Reacquire);
        net.cut.insert((name, leader));
        submit(&mut net, name, put("k", claim), fenced(claim, token));
        net.heal();
        if exits {
            net.with_group(name, |group, now| group.exited(now, &pid("p")));
        } else {
            net.request(name, release(claim, token));
        }
        let late = submit(&mut net, name, put("k", "late"), fenced(claim, token));
        assert_eq!(net.reply_to(late), Some(Answer::NotHeld));
        done(net.call(leader, wait_for(claim, "q")));
        assert_eq!(
            text(net.call(leader, get("k", Read::Local))).as_deref(),
            Some(claim)
        );
    }
}

fn bulk_writes_are_paced_and_leave_capacity(mut net: Net, leader: char) {
    net.delay = Duration::from_millis(40);
    let value = "v".repeat(100_000);
    let mut replies = vec![];
    for round in 0..3 {
        let calls: Vec<CallId> = (0..200)
            .map(|n| {
                let write = put(&format!("bulk/{round}/{n}"), &value);
                submit(
                    &mut net,
                    leader,
                    write,
                    RequestOptions::default().bulk("bulk/"),
                )
            })
            .collect();
        done(net.call(leader, put("application", &value)));
        assert_eq!(net.reply_to(calls[10]), None);
        net.pass(10_000);
        replies.extend(calls.into_iter().map(|call| net.reply_to(call).unwrap()));
    }
    replies.retain(|reply| !matches!(reply, Answer::Done(_)));
    assert_eq!(replies, vec![Answer::Full(Limit::Store); 15]);
    let used = net
        .group(leader)
        .cx
        .copy
        .machine
        .store()
        .bytes_under(b"bulk/");
    assert!(used <= MAX_STORE_BYTES / 8 * 7);
}

fn parts_yield_to_small_writes_and_leave_half(mut net: Net, leader: char) {
    net.delay = Duration::from_millis(40);
    let value = "v".repeat(100_000);
    let mut write = |key: &str, following| {
        let options = RequestOptions::default().bulk("bulk/");
        let write = put(&format!("bulk/{key}"), &value);
        submit(&mut net, leader, write, options.followed_by(following))
    };
    let too_large = write("too large", MAX_STORE_BYTES / 2);
    let parts: Vec<CallId> = (0..20).map(|n| write(&format!("{n}"), 1 << 20)).collect();
    let small = write("small", 0);
    net.pass(200);
    done(net.reply_to(small).unwrap());
    assert_eq!(net.reply_to(parts[19]), None);
    net.pass(10_000);
    done(net.reply_to(parts[19]).unwrap());
    assert_eq!(net.reply_to(too_large), Some(Answer::Full(Limit::Store)));
    for (following, fits) in [(MAX_STORE_BYTES / 8 * 7, true), (MAX_STORE_BYTES, false)] {
        let options = RequestOptions::default().bulk("bulk/").filling(true);
        let write = put("bulk/last", &value);
        let call = submit(&mut net, leader, write, options.followed_by(following));
        assert_eq!(matches!(reply(&mut net, call), Answer::Done(_)), fits);
    }
}

fn stalled_disk_gives_up_work_and_recovers(mut net: Net, leader: char) {
    let [follower, healthy] = followers(leader);
    for (name, claim) in [(follower, "x"), (leader, "y")] {
        let token = retain(&mut net, name, claim, Retention::Reacquire);
        net.slow.insert(name, Duration::from_secs(20));
        let standby = net.request_with_timeout(
            healthy,
            on_node(healthy, wait_for(claim, "q")),
            Duration::from_secs(20),
        );
        for _ in 0..150 {
            net.request(name, put("k", "v"));
            net.request(healthy, put("k", "v"));
            net.pass(100);
        }
        assert!(!net.is_ready(name) && net.group(name).is_disk_stalled());
        done(net.reply_to(standby).unwrap());
        assert_eq!(events(&net, name, claim).last(), Some(&("lost", token)));
        net.slow.clear();
        net.pass(10_000);
        assert!(net.is_ready(name) && !net.group(name).is_disk_stalled());
        done(net.call(name, put("k", "v")));
        let mut logs = logs(&net, name);
        logs.retain(|event| event.starts_with("disk"));
        assert_eq!(logs, ["disk_stalled", "disk_recovered"]);
    }
}

#[test]
fn follower_with_stalled_disk_has_time_to_hand_off_under_steady_writes() {
    for interval in [2, 20, 100] {
        let (mut net, leader) = Net::with_leader("abc");
        let [follower, healthy] = followers(leader);
        let token = retain(&mut net, follower, "x", Retention::Session);
        net.slow.insert(follower, Duration::from_secs(20));
        for _ in 0..5_500 / interval {
            net.request(healthy, put("k", "v"));
            net.pass(interval);
        }
        assert!(net.group(follower).is_disk_stalled());
        assert_eq!(events(&net, follower, "x"), []);
        done(net.call(follower, put("state", "v")));
        done(net.call(follower, release("x", token)));
    }
}

#[test]
fn starting_node_lags_until_it_has_applied_the_log() {
    for keeps_disk in [true, false] {
        let (mut net, leader) = Net::with_leader("abc");
        let [name, _] = followers(leader);
        net.crash(name);
        if !keeps_disk {
            net.wipe(name);
        }
        let value = "v".repeat(50_000);
        let writes = (0..50).map(|_| done(net.call(leader, put("k", &value))));
        let last = writes.max().unwrap();

        net.restart(name);
        let lags = |net: &Net| net.group(name).is_lagging();
        net.until("it has joined", |net| lags(net).then_some(()));
        net.until("it has caught up", |net| (!lags(net)).then_some(()));
        assert!(net.group(name).cx.copy.revision().0 >= last);
        net.isolate(name);
        net.pass(5_000);
        assert!(!lags(&net));
    }
}

#[test]
fn restarted_driver_lags_only_without_claims() {
    let (mut net, leader) = Net::with_leader("abc");
    let [holder, idle] = followers(leader);
    retain(&mut net, holder, "x", Retention::Reacquire);
    net.pass(200);
    for name in [holder, idle] {
        net.restart_driver(name);
        net.until("it has resumed", |net| net.group(name).state.group());
        let group = net.group(name);
        assert!(group.state.member().unwrap().is_catching_up);
        assert_eq!(group.is_lagging(), name == idle);
    }
}

#[test]
fn stall_of_all_disks_only_suspends_claims() {
    let (mut net, _) = Net::with_leader("abc");
    let token = retain(&mut net, 'a', "x", Retention::Session);
    net.slow
        .extend("abc".chars().map(|name| (name, Duration::from_secs(20))));
    net.pass(15_000);
    assert!(
        "abc"
            .chars()
            .all(|name| !net.is_ready(name) && !net.group(name).is_disk_stalled())
    );
    net.slow.clear();
    net.pass(15_000);
    assert_eq!(
        events(&net, 'a', "x"),
        [("suspended", token), ("resumed", token)]
    );
}
