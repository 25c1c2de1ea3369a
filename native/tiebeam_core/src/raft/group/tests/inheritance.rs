//! A session that continues in a new core.

use alloc::vec::Vec;

use super::net::{Net, acquire, done, followers, get, holder, pid, put, text};
use super::ownership::{covers, events, retain};
use crate::raft::group::{Answer, Read, Retention};

fn token_of(net: &mut Net, name: char, claim: &str) -> Option<u64> {
    match net.call(name, holder(claim)) {
        Answer::Holder(holding) => holding.map(|holding| holding.token),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn retained_claims_continue_and_locks_are_released() {
    for (is_leader, loses_data) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut net, leader) = Net::with_leader("abc");
        let [follower, other] = followers(leader);
        let name = if is_leader { leader } else { follower };
        // The replayed log contains an earlier owner, and an earlier grant to this session.
        for node in [other, name] {
            retain(&mut net, node, "kept", Retention::Reacquire);
            net.with_group(node, |group, now| group.exited(now, &pid("p")));
            net.pass(200);
        }
        let token = retain(&mut net, name, "kept", Retention::Reacquire);
        done(net.call(name, acquire("lock", "q")));
        done(net.call(name, put("key", "before")));
        net.pass(200);

        net.ephemeral.extend(loses_data.then_some(name));
        let forfeited = net.restart_driver(name);
        let names: Vec<&[u8]> = forfeited.iter().map(|lost| &lost.name[..]).collect();
        assert_eq!(names, [b"lock"]);
        let read = net.call(name, get("key", Read::AtLeast(0)));
        assert_eq!(text(read).as_deref(), Some("before"));
        net.pass(10_000);

        assert_eq!(events(&net, name, "kept"), []);
        assert!(covers(&net, name, token));
        assert_eq!(token_of(&mut net, other, "kept"), Some(token));
        assert_eq!(token_of(&mut net, other, "lock"), None);
        done(net.call(name, put("key", "value")));
        net.with_group(name, |group, now| group.exited(now, &pid("p")));
        net.pass(200);
        assert_eq!(token_of(&mut net, other, "kept"), None);
    }
}

#[test]
fn inherited_claim_is_lost_to_a_later_owner() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let token = retain(&mut net, name, "claim", Retention::Reacquire);
    net.pass(200);
    net.isolate(name);
    assert_eq!(net.restart_driver(name), []);
    net.pass(5000);
    retain(&mut net, leader, "claim", Retention::Reacquire);
    net.heal();
    net.pass(3000);
    let expected = [("suspended", token), ("lost", token)];
    assert_eq!(events(&net, name, "claim"), expected);
}

#[test]
fn inherited_claim_is_lost_with_its_raft_group() {
    let (mut net, name) = Net::with_leader("a");
    let token = retain(&mut net, name, "claim", Retention::Reacquire);
    net.pass(200);
    net.diskless.insert(name);
    assert_eq!(net.restart_driver(name), []);
    net.pass(1000);
    assert_eq!(events(&net, name, "claim"), [("lost", token)]);
}
