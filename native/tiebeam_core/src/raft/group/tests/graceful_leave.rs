//! How soon a node that leaves frees its names, and stops.

use super::super::{Command, Report, Row, Timing, Voters};
use super::net::{Net, Recorded, acquire, done, followers, named_voters, pid, put};
use crate::raft::fsm::Kind;

#[derive(Debug, Clone, Copy)]
enum Setting {
    Named,
    NamedWithoutDisks,
    Count,
    Range,
}

/// Runs a test on three voters of each kind, with the name of their leader.
fn for_each_group(test: impl Fn(&dyn Fn() -> (Net, char), Setting)) {
    use Setting::{Count, Named, NamedWithoutDisks, Range};
    for setting in [Named, NamedWithoutDisks, Count, Range] {
        for timing in [Timing::LAN, Timing::WAN] {
            test(&|| start(setting, timing), setting);
        }
    }
}

fn start(setting: Setting, timing: Timing) -> (Net, char) {
    let mut net = Net::new(1);
    net.timing = timing;
    let voters = match setting {
        Setting::Named => named_voters("abc"),
        Setting::NamedWithoutDisks => {
            net.diskless.extend("abc".chars());
            named_voters("abc")
        }
        Setting::Count => Voters::Expect(3),
        Setting::Range => {
            net.max_voters = Some(3);
            Voters::Expect(1)
        }
    };
    for name in "abc".chars() {
        net.start(name, voters.clone());
        if matches!(setting, Setting::Range) {
            net.pass(5_000);
        }
    }
    net.pass(90_000);
    let leader = net.until("there is a leader", Net::leader);
    (net, leader)
}

fn register() -> Command {
    let mut command = acquire("x", "p");
    if let Command::Acquire { kind, .. } = &mut command {
        *kind = Kind::Name;
    }
    command
}

/// Waits until a leaving node has stopped, and disconnects it.
fn await_stop(net: &mut Net, name: char) {
    net.until("it has left", |net| {
        net.group(name).is_stopped().then_some(())
    });
    net.pass(1);
    net.crash(name);
}

#[test]
fn leader_frees_its_names_after_the_grace_period_like_a_follower() {
    for_each_group(|start, setting| {
        for (is_leader, holder_exits) in [(false, false), (true, false), (true, true)] {
            let (mut net, leader) = start();
            let [follower, observer] = followers(leader);
            let name = if is_leader { leader } else { follower };
            done(net.call(name, register()));
            let since = net.now;
            net.with_group(name, |group, now| {
                group.leave(now);
                if holder_exits {
                    group.exited(now, &pid("p"));
                }
            });
            await_stop(&mut net, name);
            let freed_at = net.until("the name is free", |net| {
                net.seen.iter().find_map(|(at, node, output)| {
                    let is_freed =
                        matches!(output, Recorded::Report(Report::Row(Row::Freed { .. })));
                    (*node == observer && is_freed).then_some(*at)
                })
            });
            let grace = match holder_exits {
                true => 0,
                false => net.timing.session.as_micros() / 8,
            };
            let waited = freed_at.since(since).as_micros();
            let heartbeat = net.timing.heartbeat.as_micros();
            let context = (setting, is_leader, holder_exits, waited);
            assert!((grace..grace + heartbeat).contains(&waited), "{context:?}");
        }
    });
}

#[test]
fn name_does_not_delay_a_leader_without_a_quorum() {
    for_each_group(|start, setting| {
        for fail in [Net::crash, Net::pause] {
            let [with_name, limit] = [true, false].map(|has_name| {
                let (mut net, leader) = start();
                done(net.call(leader, if has_name { register() } else { put("x", "") }));
                for name in followers(leader) {
                    fail(&mut net, name);
                }
                let since = net.now;
                net.with_group(leader, |group, now| group.leave(now));
                await_stop(&mut net, leader);
                let tolerance = if has_name {
                    0
                } else {
                    net.timing.heartbeat.as_micros()
                };
                net.now.since(since).as_micros() + tolerance
            });
            assert!(with_name <= limit, "{setting:?}: {with_name:?}, {limit:?}");
        }
    });
}
