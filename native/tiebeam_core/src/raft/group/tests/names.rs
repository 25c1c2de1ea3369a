//! Strong names, which outlive a lost lease unless another process holds them meanwhile.

use super::net::{Net, Recorded, acquire, done, followers, holder, pid, release};
use super::ownership::{events, expire, heal, reply, submit};
use crate::raft::fsm::Kind;
use crate::raft::group::{Answer, Command, Report, RequestOptions, Retention, Row, Timing};
use crate::time::Duration;

pub(super) fn of_name(mut command: Command) -> Command {
    if let Command::Acquire { kind, .. }
    | Command::Release { kind, .. }
    | Command::Holder { kind, .. } = &mut command
    {
        *kind = Kind::Name;
    }
    command
}

fn register(net: &mut Net, node: char, retention: Retention) -> Answer {
    let options = RequestOptions::default().retained(retention);
    let call = submit(net, node, of_name(acquire("x", "p")), options);
    reply(net, call)
}

/// The token that a driver's table shows for the name.
fn listed(net: &Net, node: char) -> Option<u64> {
    net.outputs(node).fold(None, |listed, seen| match seen {
        Recorded::Report(Report::Row(Row::Claimed { claim, .. })) => Some(claim.token),
        Recorded::Report(Report::Row(Row::Freed { .. }) | Report::Lost(_)) => None,
        _ => listed,
    })
}

fn lose_quorum(net: &mut Net, node: char, millis: u64) {
    let others = followers(node);
    others.into_iter().for_each(|other| net.pause(other));
    net.pass(millis);
    others.into_iter().for_each(|other| net.thaw(other));
    net.pass(3000);
}

#[test]
fn name_outlives_any_loss_of_quorum() {
    for (retention, notice) in [
        (Retention::Reacquire, "suspended"),
        (Retention::Restore, "lost"),
    ] {
        let (mut net, node) = Net::with_leader("abc");
        let token = done(register(&mut net, node, retention));
        lose_quorum(&mut net, node, 100_000);
        let resumed = listed(&net, node).expect("the name");
        assert_eq!(
            events(&net, node, "x"),
            [(notice, token), ("resumed", resumed)]
        );
    }
}

#[test]
fn lost_name_is_restored_in_a_new_session() {
    let (mut net, leader) = Net::with_leader("abc");
    let [node, _] = followers(leader);
    let token = done(register(&mut net, node, Retention::Restore));
    expire(&mut net, node);
    assert_eq!(listed(&net, node), None);
    heal(&mut net);
    let resumed = listed(&net, node).expect("the name");
    assert!(resumed > token);
    assert_eq!(
        events(&net, node, "x"),
        [("lost", token), ("resumed", resumed)]
    );
}

#[test]
fn lost_name_stays_lost_after_another_holder() {
    let (mut net, leader) = Net::with_leader("abc");
    let [node, _] = followers(leader);
    let token = done(register(&mut net, node, Retention::Restore));
    expire(&mut net, node);
    let other = done(net.call(leader, of_name(acquire("x", "q"))));
    done(net.call(leader, of_name(release("x", other))));
    heal(&mut net);
    assert_eq!(events(&net, node, "x"), [("lost", token)]);
    assert_eq!(net.call(node, of_name(holder("x"))), Answer::Holder(None));
}

#[test]
fn release_without_a_token_affects_only_a_lost_name() {
    let (mut net, leader) = Net::with_leader("abc");
    let [node, _] = followers(leader);
    let token = done(register(&mut net, node, Retention::Restore));
    assert_eq!(net.call(node, of_name(release("x", 0))), Answer::NotHeld);
    expire(&mut net, node);
    net.request_with_timeout(node, of_name(release("x", 0)), Duration::ZERO);
    heal(&mut net);
    assert_eq!(events(&net, node, "x"), [("lost", token)]);
    assert_eq!(net.call(node, of_name(holder("x"))), Answer::Holder(None));
}

#[test]
fn holder_can_change_its_retention() {
    let (mut net, leader) = Net::with_leader("abc");
    let [node, _] = followers(leader);
    let token = done(register(&mut net, node, Retention::Restore));
    let again = register(&mut net, node, Retention::Reacquire);
    assert!(matches!(again, Answer::Held { .. }), "{again:?}");
    expire(&mut net, node);
    assert_eq!(events(&net, node, "x"), [("suspended", token)]);
}

#[test]
fn leaving_node_waits_only_for_holders_that_run() {
    let grace = Timing::LAN.session.as_micros() / 8;
    for (exits_before, exits_after) in [(true, false), (false, true), (false, false)] {
        let (mut net, leader) = Net::with_leader("abc");
        let [node, _] = followers(leader);
        done(register(&mut net, node, Retention::Restore));
        net.with_group(node, |group, now| {
            if exits_before {
                group.exited(now, &pid("p"));
            }
            group.leave(now);
            if exits_after {
                group.exited(now, &pid("p"));
            }
        });
        let start = net.now;
        net.until("the leave", |net| {
            let is_stop = |seen| matches!(seen, &Recorded::Report(Report::Stopped(_)));
            net.outputs(node).any(is_stop).then_some(())
        });
        let waited = net.now.since(start).as_micros() >= grace;
        assert_eq!(waited, !exits_before && !exits_after);
        assert_eq!(net.call(leader, of_name(holder("x"))), Answer::Holder(None));
    }
}
