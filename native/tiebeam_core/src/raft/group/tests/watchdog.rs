//! What the core and a driver's watchdog tell each other.

use alloc::vec::Vec;

use super::net::{Net, Recorded, acquire, acquire_for, done, followers, holder, release};
use super::ownership::{covers, events, expire, heal, retain};
use crate::raft::group::{Answer, ClaimLease, Expiry, Retention};

/// The latest lease that a node's watchdog was given for a claim.
fn lease(net: &Net, name: char, claim: &str) -> Option<ClaimLease> {
    let update = |seen: &Recorded| match seen {
        Recorded::Lease(update) if update.name == claim.as_bytes() => Some(update.lease.clone()),
        _ => None,
    };
    net.outputs(name).filter_map(update).last().flatten()
}

fn report_expiry(net: &mut Net, name: char) {
    net.pass(1);
    net.with_group(name, |group, now| {
        group.lease_expired(now, Expiry::Session(now));
    });
}

#[test]
fn lease_lasts_from_grant_to_release() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', acquire("lock", "p")));
    let granted = lease(&net, 'a', "lock").unwrap();
    assert_eq!(
        (granted.token, granted.until, granted.suspends),
        (token, None, false)
    );
    done(net.call('a', release("lock", token)));
    assert_eq!(lease(&net, 'a', "lock"), None);

    done(net.call('a', acquire_for("timed", "p", 1000)));
    assert!(lease(&net, 'a', "timed").unwrap().until.is_some());
    net.pass(1000);
    assert_eq!(lease(&net, 'a', "timed"), None);
}

#[test]
fn lease_of_a_reacquired_claim_has_its_new_token() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let first = retain(&mut net, name, "kept", Retention::Reacquire);
    retain(&mut net, name, "restored", Retention::Restore);
    expire(&mut net, name);
    assert!(lease(&net, name, "kept").unwrap().suspends);
    assert_eq!(lease(&net, name, "restored"), None);
    heal(&mut net);
    assert!(lease(&net, name, "kept").unwrap().token > first);
    assert!(!lease(&net, name, "restored").unwrap().suspends);
}

#[test]
fn reported_expiry_holds_although_the_lease_was_renewed() {
    let (mut net, _) = Net::with_leader("abc");
    let kept = retain(&mut net, 'a', "kept", Retention::Reacquire);
    let lock = done(net.call('a', acquire("lock", "p")));
    report_expiry(&mut net, 'a');
    assert!(covers(&net, 'a', kept));
    assert_eq!(
        events(&net, 'a', "kept"),
        [("suspended", kept), ("resumed", kept)]
    );
    assert_eq!(events(&net, 'a', "lock"), [("lost", lock)]);
    net.pass(2000);
    assert_eq!(net.call('b', holder("lock")), Answer::Holder(None));
}

#[test]
fn reported_expiry_spares_later_grants() {
    let (mut net, _) = Net::with_leader("abc");
    let mut before = None;
    net.with_group('a', |_, now| before = Some(now));
    done(net.call('a', acquire("lock", "p")));
    net.with_group('a', |group, now| {
        group.lease_expired(now, Expiry::Session(before.unwrap()));
    });
    assert_eq!(events(&net, 'a', "lock"), Vec::new());
}

#[test]
fn reported_ttl_ends_only_that_claim() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', acquire_for("timed", "p", 60_000)));
    done(net.call('a', acquire("other", "p")));
    net.with_group('a', |group, now| {
        group.lease_expired(now, Expiry::Claim(token))
    });
    assert_eq!(events(&net, 'a', "timed"), [("lost", token)]);
    assert_eq!(events(&net, 'a', "other"), Vec::new());
    net.pass(100);
    assert_eq!(net.call('a', holder("timed")), Answer::Holder(None));
}

#[test]
fn ttls_end_in_order_of_their_deadlines() {
    let (mut net, _) = Net::with_leader("abc");
    let claims = [("last", 6000), ("first", 2000), ("second", 4000)];
    for (name, ttl) in claims {
        done(net.call('a', acquire_for(name, "p", ttl)));
    }
    for expected in [[true, false, true], [true, false, false], [false; 3]] {
        net.pass(2000);
        assert_eq!(
            claims.map(|(name, _)| lease(&net, 'a', name).is_some()),
            expected
        );
    }
}

#[test]
fn reported_ttl_spares_the_next_grant() {
    let (mut net, _) = Net::with_leader("abc");
    let first = done(net.call('a', acquire_for("timed", "p", 60_000)));
    done(net.call('a', release("timed", first)));
    done(net.call('a', acquire_for("timed", "p", 60_000)));
    net.with_group('a', |group, now| {
        group.lease_expired(now, Expiry::Claim(first))
    });
    assert_eq!(events(&net, 'a', "timed"), Vec::new());
}
