//! Which other voters a restarted voter waits for.

use super::net::{Net, followers};

#[test]
fn restarted_voter_waits_only_for_a_voter_that_its_leader_is_known_to_reach() {
    for is_third_down in [false, true] {
        let (mut net, leader) = Net::with_leader("abc");
        let [restarted, third] = followers(leader);
        net.pass(2_000);
        match is_third_down {
            true => net.crash(third),
            false => net.partition(restarted, third),
        }
        net.crash(restarted);
        net.restart(restarted);
        net.pass(2_000);
        assert_eq!(net.leader(), Some(leader));
        assert_eq!(net.is_ready(restarted), is_third_down);
    }
}
