//! Every new Raft group starts its tokens from the clock.

use super::super::{Report, Voters};
use super::net::{Net, Recorded, acquire, done, named_voters, put};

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
