//! Bursts of linearizable reads.

use alloc::vec::Vec;

use super::net::{Net, done, followers, get, put, text};
use super::ownership::reply;
use crate::leadership::group::{Answer, Read};

#[test]
fn burst_of_reads_is_served_on_any_member() {
    let (mut net, leader) = Net::with_leader("abc");
    done(net.call(leader, put("key", "value")));
    for name in [leader, followers(leader)[0]] {
        let calls: Vec<_> = (0..5000)
            .map(|_| net.request(name, get("key", Read::Linear)))
            .collect();
        for call in [calls[0], calls[100], calls[4999]] {
            assert_eq!(text(reply(&mut net, call)).as_deref(), Some("value"));
        }
    }
}

#[test]
fn reads_in_a_burst_see_every_earlier_write() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let mut calls = Vec::new();
    for round in 0..10 {
        let value = alloc::format!("{round}");
        done(net.call(leader, put("key", &value)));
        for _ in 0..100 {
            calls.push((net.request(name, get("key", Read::Linear)), value.clone()));
        }
    }
    for (call, written) in calls {
        assert!(text(reply(&mut net, call)).unwrap() >= written);
    }
}

#[test]
fn reads_recover_after_a_burst_has_timed_out() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    done(net.call(leader, put("key", "value")));
    net.isolate(name);
    let calls: Vec<_> = (0..200)
        .map(|_| net.request(name, get("key", Read::Linear)))
        .collect();
    assert_eq!(reply(&mut net, calls[199]), Answer::NoLeader);
    net.heal();
    let value = text(net.call(name, get("key", Read::Linear)));
    assert_eq!(value.as_deref(), Some("value"));
}
