//! Every new Raft group starts its tokens from the clock.

use super::super::{Report, Voters};
use super::net::{Net, Recorded, acquire, done, followers, named_voters, node, put};
use super::stray::announcement;
use crate::raft::engine::consensus::{Consensus, RequestId};
use crate::raft::fsm::Command as Instruction;
use crate::raft::group::protocol::codec;
use crate::raft::group::protocol::message::{Details, Message};

const EPOCH: u64 = 1 << 50;

fn start(net: &mut Net, voters: &Voters) {
    for name in "abc".chars() {
        net.start_with(name, voters.clone(), |group| {
            group.set_wall_clock(crate::Instant::ZERO, EPOCH);
        });
    }
}

#[test]
fn tokens_rise_across_restarts_without_disks() {
    for (voters, max_voters) in [
        (Voters::Expect(3), None),
        (named_voters("abc"), None),
        (Voters::Expect(3), Some(5)),
    ] {
        let mut net = Net::new(1);
        net.max_voters = max_voters;
        net.diskless.extend("abc".chars());
        for _ in 0..3 {
            net.seen.clear();
            let started_at = EPOCH + net.now.as_micros();
            start(&mut net, &voters);
            // These wait for the first leader.
            let calls = [acquire("l", "p"), put("k", "v")].map(|it| net.request('c', it));
            let tokens = calls.map(|call| done(net.until("it is done", |net| net.reply_to(call))));
            let terms = net.seen.iter().filter_map(|(_, _, output)| match output {
                Recorded::Report(Report::Lease { term, until }) => until.map(|_| *term),
                _ => None,
            });
            let lifetime = started_at..=EPOCH + net.now.as_micros();
            for token in terms.chain(tokens) {
                assert!(lifetime.contains(&token), "{token}, {voters:?}");
            }
            "abc".chars().for_each(|name| net.crash(name));
            net.pass(100);
        }
    }
}

#[test]
fn restart_from_disks_does_not_advance_the_tokens() {
    let mut net = Net::new(1);
    start(&mut net, &Voters::Expect(3));
    let before = done(net.call('a', put("k", "v")));
    "abc".chars().for_each(|name| net.crash(name));
    net.pass(10_000);
    start(&mut net, &Voters::Expect(3));
    let after = done(net.call('a', put("k", "w")));
    assert!((before + 1..before + 10).contains(&after));
}

#[test]
fn first_advance_is_made_up_for_if_a_leader_has_skipped_it() {
    let mut net = Net::new(1);
    start(&mut net, &Voters::Expect(3));
    let leader = net.until("there is a leader", Net::leader);
    net.pass(1_000);

    // A leader of release `e005deb` is told which tokens to exceed.
    let [follower, _] = followers(leader);
    let record = net.group(leader).state.record().unwrap().clone();
    let mut old = announcement(net.group(leader).cx.member, record, Details::default());
    old.acknowledged = false;
    net.with_group(follower, |group, _| {
        group.on_announce(&node(leader), old);
        let (_, bytes) = group.cx.ready.messages.pop().unwrap();
        let Message::Announce(reply) = codec::decode(&bytes).unwrap().message else {
            panic!("the reply is no announcement");
        };
        assert!(reply.details.former_tokens.revision.0 >= EPOCH);
    });

    // A current leader finds that out by itself.
    net.with_group(leader, |group, now| {
        let command = Instruction::advance(1).encode().unwrap();
        let me = group.state.member_mut().unwrap();
        me.engine.propose(now, RequestId(0), command).unwrap();
    });
    net.pass(2_000);
    assert!(done(net.call(follower, acquire("l", "p"))) > EPOCH);
}
