//! Small membership scenarios for the mutation tests.

use tiebeam_core::{Duration, Kind, Status, Timing};
use tiebeam_sim::{
    Conditions, ConfigHook, Detail, Fault, Lane, Plan, Record, RecordKind, World, node,
};

/// A scenario, run with a seed and an adjustment to every node's configuration. The error describes
/// the failure.
pub(crate) type Scenario = fn(u64, ConfigHook) -> Result<(), String>;

/// All scenarios, by name.
pub(crate) const ALL: [(&str, Scenario); 28] = [
    ("loss", loss),
    ("stalls", stalls),
    ("pauses", pauses),
    ("timely_detection", timely_detection),
    ("death_under_loss", death_under_loss),
    ("stale_death", stale_death),
    ("dead_member_rejoins", dead_member_rejoins),
    ("healed_partition", healed_partition),
    ("missed_change", missed_change),
    ("many_changes", many_changes),
    ("restart", restart),
    ("crash", crash),
    ("cut_off", cut_off),
    ("leave", leave),
    ("cut_link", cut_link),
    ("closed_link", closed_link),
    ("survivor_health", survivor_health),
    ("slow_member", slow_member),
    ("inbound_cut_except_one", inbound_cut_except_one),
    ("inbound_cut_until_timeout", inbound_cut_until_timeout),
    ("long_inbound_cut", long_inbound_cut),
    ("stalled_observer", stalled_observer),
    ("unhealthy_observer", unhealthy_observer),
    ("plain_with_isolated_guardian", plain_with_isolated_guardian),
    ("plain_under_loss", plain_under_loss),
    ("minority", minority),
    ("minority_rejoins", minority_rejoins),
    ("hung_driver", hung_driver),
];

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn settled(mut plan: Plan, configure: ConfigHook) -> World {
    let count = plan.hosts.len();
    plan.configure = Some(configure);
    let mut world = World::new(plan);
    world
        .run_while(secs(120), |world| !world.all_see(count))
        .unwrap();
    world.run_for(secs(20)).unwrap();
    world.forget_records();
    world
}

fn fast(seed: u64, count: usize) -> Plan {
    Plan {
        timing: Timing::fast(),
        ..Plan::measured(seed, count)
    }
}

fn verdict(kind: RecordKind) -> bool {
    matches!(kind, RecordKind::Down | RecordKind::Contested(_))
}

fn none(description: &str, mut records: impl Iterator<Item = Record>) -> Result<(), String> {
    match records.next() {
        None => Ok(()),
        Some(record) => Err(format!("{description}: {record:?}")),
    }
}

/// Returns the verdicts on running members.
fn false_positives(world: &World) -> impl Iterator<Item = Record> {
    world
        .records()
        .iter()
        .copied()
        .filter(|record| verdict(record.kind) && record.running)
}

/// Message loss alone causes no false positives.
pub(crate) fn loss(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        conditions: Conditions::lossy(30),
        ..fast(seed, 48)
    };
    let mut world = settled(plan, configure);
    world.run_for(secs(150)).unwrap();
    none("a verdict on a running member", false_positives(&world))
}

/// Stalled drivers cause no verdicts on other members.
pub(crate) fn stalls(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(Plan::measured(seed, 32), configure);
    for member in 4..10 {
        world.run_for(millis(700)).unwrap();
        let (stalled, awake) = (secs(8), millis(20));
        world
            .apply(Fault::Wedge {
                node: node(member),
                stalled,
                awake,
            })
            .unwrap();
    }
    world.run_for(secs(120)).unwrap();
    none(
        "a verdict on one that never stalled",
        false_positives(&world).filter(|record| !(4..10).contains(&record.subject)),
    )
}

/// A node that resumes after a long pause declares no member dead.
pub(crate) fn pauses(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 16), configure);
    for round in 0..20 {
        world
            .apply(Fault::Pause(
                node(3 + round % 3),
                millis(1500 + 100 * round as u64),
            ))
            .unwrap();
        world.run_for(secs(10)).unwrap();
    }
    none(
        "a verdict on one that never stalled",
        false_positives(&world).filter(|record| !(3..6).contains(&record.subject)),
    )
}

fn death(plan: Plan, configure: ConfigHook, first: Duration, last: Duration) -> Result<(), String> {
    let count = plan.hosts.len();
    let mut world = settled(plan, configure);
    let since = world.now();
    world.apply(Fault::Vanish(node(5))).unwrap();
    world.run_for(secs(60)).unwrap();
    let mut known: Vec<Option<Duration>> = vec![None; count];
    for record in world
        .records()
        .iter()
        .filter(|record| record.subject == 5 && verdict(record.kind))
    {
        known[record.node].get_or_insert(record.at.since(since));
    }
    known.remove(5);
    let known = known
        .into_iter()
        .collect::<Option<Vec<_>>>()
        .ok_or("not all know")?;
    match (known.iter().min(), known.iter().max()) {
        (Some(&one), Some(&all)) if one <= first && all <= last => Ok(()),
        times => Err(format!("first and last known after {times:?}")),
    }
}

/// All members detect a vanished member in time.
pub(crate) fn timely_detection(seed: u64, configure: ConfigHook) -> Result<(), String> {
    death(Plan::measured(seed, 32), configure, secs(13), secs(14))
}

/// All members detect a vanished member in time, despite message loss.
pub(crate) fn death_under_loss(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        conditions: Conditions::lossy(10),
        ..Plan::measured(seed, 32)
    };
    death(plan, configure, secs(14), secs(15))
}

/// After a dead member returns, messages sent while it was down are replayed.
pub(crate) fn stale_death(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 12), configure);
    world.start_recording();
    world.apply(Fault::Pause(node(3), secs(20))).unwrap();
    world.run_for(secs(19)).unwrap();
    let recorded = world.stop_recording();
    world.run_for(secs(90)).unwrap();
    if !world.all_see(12) {
        return Err("it is not back".to_owned());
    }
    world.forget_records();
    for (from, to, bytes) in recorded {
        world.inject(from, to, bytes);
    }
    world.run_for(secs(60)).unwrap();
    match world.counters().suspect {
        0 => none("a verdict on a running member", false_positives(&world)),
        suspect => Err(format!("{suspect} were told of a suspicion")),
    }
}

/// A member that was declared dead rejoins.
pub(crate) fn dead_member_rejoins(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 8), configure);
    world.apply(Fault::Pause(node(3), secs(20))).unwrap();
    world.run_for(secs(60)).unwrap();
    let down = world
        .records()
        .iter()
        .filter(|record| record.subject == 3 && record.kind == RecordKind::Down)
        .count();
    match (down >= 7, world.all_see(8)) {
        (true, true) => Ok(()),
        seen => Err(format!("down, and back: {seen:?}")),
    }
}

/// Two halves that declared each other dead merge automatically.
pub(crate) fn healed_partition(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut plan = fast(seed, 12);
    plan.conditions.tick_timeout = secs(10);
    plan.seeds.truncate(1);
    let mut world = settled(plan, configure);
    world
        .apply(Fault::Split((6..12).map(node).collect()))
        .unwrap();
    world.run_for(secs(90)).unwrap();
    // Keep the seed node cut off, because nodes dial it for other reasons.
    world.apply(Fault::HealAll).unwrap();
    for other in 6..12 {
        world.apply(Fault::Cut(node(0), node(other))).unwrap();
    }
    world.run_for(secs(40)).unwrap();
    let view = world.view(&node(7)).unwrap();
    let seen = view
        .iter()
        .filter(|member| member.status == Status::Alive)
        .count();
    if seen >= 11 {
        Ok(())
    } else {
        Err(format!("n7 sees {seen} of 12"))
    }
}

/// A member that missed an update receives it later.
pub(crate) fn missed_change(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 16), configure);
    datagrams(&mut world);
    block_inbound(&mut world, 16, 9, None);
    world
        .apply(Fault::Broadcast(node(3), vec![0, 0, 0, 0, 0, 0, 0, 42]))
        .unwrap();
    world.run_for(millis(900)).unwrap();
    world.apply(Fault::HealAll).unwrap();
    world.run_for(secs(120)).unwrap();
    let received = world
        .records()
        .iter()
        .any(|record| record.node == 9 && record.kind == RecordKind::Broadcast(42));
    if received {
        Ok(())
    } else {
        Err("n9 never heard of it".to_owned())
    }
}

/// Gossip alone, without push-pull syncs, delivers updates to all members despite message loss.
pub(crate) fn many_changes(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        conditions: Conditions::lossy(30),
        timing: Timing {
            sync_interval: secs(100_000),
            ..Timing::fast()
        },
        ..Plan::measured(seed, 48)
    };
    let mut world = settled(plan, configure);
    let mut missed = 0;
    for number in 1..=150_u64 {
        world
            .apply(Fault::SetMetadata(node(3), number.to_be_bytes().to_vec()))
            .unwrap();
        world.run_for(millis(1500)).unwrap();
        for host in 0..48 {
            let view = world.view(&node(host)).unwrap();
            let known = view
                .iter()
                .any(|record| record.node == node(3) && *record.metadata == number.to_be_bytes());
            missed += usize::from(!known);
        }
    }
    if missed <= 3 {
        Ok(())
    } else {
        Err(format!("{missed} of 7200 missed"))
    }
}

/// A restart is reported as one down and one up.
pub(crate) fn restart(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 8), configure);
    world.apply(Fault::Restart(node(3))).unwrap();
    world.run_for(secs(30)).unwrap();
    for other in (0..8).filter(|&other| other != 3) {
        let mut kinds = notices(&world, other, 3);
        kinds.retain(|kind| matches!(kind, RecordKind::Up | RecordKind::Down));
        if kinds != [RecordKind::Down, RecordKind::Up] {
            return Err(format!("n{other} reported {kinds:?}"));
        }
    }
    Ok(())
}

/// A crashed member is declared dead immediately, without a suspicion, because its host refuses
/// connections.
pub(crate) fn crash(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(Plan::measured(seed, 8), configure);
    world.apply(Fault::Crash(node(3))).unwrap();
    world.run_for(millis(100)).unwrap();
    check_notices(&world, 3, &[RecordKind::Down])
}

/// A member disconnected by a partition stays suspect for the full timeout, because its host does
/// not respond.
pub(crate) fn cut_off(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        detail: Detail::Full,
        ..Plan::measured(seed, 8)
    };
    let mut world = settled(plan, configure);
    world.apply(Fault::Split([node(3)].into())).unwrap();
    for other in (0..8).filter(|&other| other != 3) {
        world
            .apply(Fault::Disconnect(node(3), node(other)))
            .unwrap();
    }
    world.run_for(secs(3)).unwrap();
    check_notices(&world, 3, &[RecordKind::Suspect])
}

/// Checks the notices that the other seven hosts received about `subject`.
fn check_notices(world: &World, subject: usize, expected: &[RecordKind]) -> Result<(), String> {
    for other in (0..8).filter(|&other| other != subject) {
        let kinds = notices(world, other, subject);
        if kinds != expected {
            return Err(format!("n{other} reported {kinds:?}"));
        }
    }
    Ok(())
}

/// Returns the notices that one host received about another.
fn notices(world: &World, node: usize, subject: usize) -> Vec<RecordKind> {
    let records = world.records().iter();
    let matching = records.filter(|record| record.node == node && record.subject == subject);
    matching.map(|record| record.kind).collect()
}

/// A member that leaves is reported as left, once.
pub(crate) fn leave(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 8), configure);
    world.apply(Fault::Leave(node(3))).unwrap();
    world.run_for(millis(100)).unwrap();
    check_notices(&world, 3, &[RecordKind::Left])
}

/// A broken link between two members causes no suspicion.
pub(crate) fn cut_link(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        detail: Detail::Full,
        ..fast(seed, 8)
    };
    let mut world = settled(plan, configure);
    world.apply(Fault::Cut(node(3), node(5))).unwrap();
    world.run_for(secs(60)).unwrap();
    none(
        "a suspicion",
        world
            .records()
            .iter()
            .copied()
            .filter(|record| record.kind == RecordKind::Suspect),
    )
}

/// A closed connection between two running members causes no verdict.
pub(crate) fn closed_link(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 8), configure);
    for round in 0..10 {
        world
            .apply(Fault::Disconnect(node(round % 8), node((round + 3) % 8)))
            .unwrap();
        world.run_for(secs(5)).unwrap();
    }
    none("a verdict on a running member", false_positives(&world))
}

/// Members that detect a death stay healthy themselves.
pub(crate) fn survivor_health(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(Plan::measured(seed, 16), configure);
    world.apply(Fault::Vanish(node(5))).unwrap();
    for _ in 0..20 {
        world.run_for(secs(1)).unwrap();
        for host in (0..16).filter(|&host| host != 5) {
            let multiplier = world.health(&node(host)).unwrap().multiplier;
            if multiplier > 2 {
                return Err(format!("n{host} has {multiplier}"));
            }
        }
    }
    Ok(())
}

/// A member that misses most incoming messages degrades its local health, and raises few
/// suspicions.
pub(crate) fn slow_member(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(Plan::measured(seed, 16), configure);
    datagrams(&mut world);
    let before = world.metrics(&node(5)).unwrap().suspicions;
    for _ in 0..40 {
        block_inbound(&mut world, 16, 5, None);
        world.run_for(millis(2000)).unwrap();
        world.apply(Fault::HealAll).unwrap();
        world.run_for(millis(500)).unwrap();
    }
    let raised = world.metrics(&node(5)).unwrap().suspicions - before;
    if raised <= 20 {
        Ok(())
    } else {
        Err(format!("{raised} suspicions"))
    }
}

/// Switches to datagrams. A connection would deliver blocked messages once the partition heals.
fn datagrams(world: &mut World) {
    world
        .apply(Fault::SetConditions(Conditions {
            lane: Lane::Datagram,
            ..Conditions::lan()
        }))
        .unwrap();
}

/// Blocks traffic to `target` from all members except `spared`. Its outgoing messages still arrive.
fn block_inbound(world: &mut World, count: usize, target: usize, spared: Option<usize>) {
    for other in (0..count).filter(|&other| other != target && Some(other) != spared) {
        world
            .apply(Fault::CutOneWay {
                from: node(other),
                to: node(target),
            })
            .unwrap();
    }
}

/// Waits until `host` suspects a member, and returns the first suspect.
fn suspect_of(world: &mut World, host: usize) -> Result<usize, String> {
    let suspect = |world: &World| {
        world
            .records()
            .iter()
            .find(|record| record.node == host && record.kind == RecordKind::Suspect)
            .map(|record| record.subject)
    };
    world
        .run_while(secs(10), |world| suspect(world).is_none())
        .unwrap();
    suspect(world).ok_or_else(|| "it suspects nobody".to_owned())
}

/// One member of a large cluster receives nothing for `span`, but keeps sending.
fn inbound_cut(seed: u64, configure: ConfigHook, span: Duration) -> Result<(), String> {
    let mut world = settled(Plan::measured(seed, 96), configure);
    block_inbound(&mut world, 96, 9, None);
    // Over a connection it would receive all messages later.
    datagrams(&mut world);
    world.run_for(span).unwrap();
    world.apply(Fault::HealAll).unwrap();
    world.run_for(secs(60)).unwrap();
    none(
        "a verdict on a running member",
        false_positives(&world).filter(|record| record.subject != 9),
    )
}

/// A member receives nothing for longer than the minimum suspicion timeout, but no other member
/// confirms its suspicions.
pub(crate) fn long_inbound_cut(seed: u64, configure: ConfigHook) -> Result<(), String> {
    inbound_cut(seed, configure, secs(13))
}

/// A member briefly receives nothing, and suspects a peer. It can then receive only from that peer,
/// which has no reason to contact it. Its last-chance probe gets a reply.
pub(crate) fn inbound_cut_except_one(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        detail: Detail::Full,
        ..Plan::measured(seed, 48)
    };
    let mut world = settled(plan, configure);
    datagrams(&mut world);
    block_inbound(&mut world, 48, 9, None);
    let suspect = suspect_of(&mut world, 9)?;
    // Wait until the others have received the refutation and stopped gossiping it.
    world.run_for(secs(4)).unwrap();
    world.apply(Fault::HealAll).unwrap();
    block_inbound(&mut world, 48, 9, Some(suspect));
    world.run_for(secs(50)).unwrap();
    none(
        "a verdict on the suspect",
        false_positives(&world).filter(|record| record.subject == suspect),
    )
}

/// A member that receives nothing suspects a peer, and can reach it again just before the suspicion
/// expires.
pub(crate) fn inbound_cut_until_timeout(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut plan = Plan {
        detail: Detail::Full,
        ..Plan::measured(seed, 64)
    };
    // Keep the connections open: a reconnect would clear the suspicion without the last-chance
    // probe.
    plan.conditions.tick_timeout = secs(600);
    let mut world = settled(plan, configure);
    datagrams(&mut world);
    block_inbound(&mut world, 64, 9, None);
    let suspect = suspect_of(&mut world, 9)?;
    world.apply(Fault::Cut(node(9), node(suspect))).unwrap();
    // An unconfirmed suspicion lasts 6 × 4 × log10(64) periods, and the last probe is sent 1.5
    // periods before it expires.
    world.run_for(millis(43_347 - 1_800)).unwrap();
    world.apply(Fault::Heal(node(9), node(suspect))).unwrap();
    world.run_for(secs(10)).unwrap();
    none(
        "a verdict on the suspect",
        false_positives(&world).filter(|record| record.subject == suspect && record.node == 9),
    )
}

/// A stalled node does not suspect peers because of messages that it missed while stalled.
pub(crate) fn stalled_observer(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 16), configure);
    let before = world.metrics(&node(3)).unwrap().suspicions;
    for _ in 0..20 {
        world.apply(Fault::Pause(node(3), millis(700))).unwrap();
        world.run_for(secs(5)).unwrap();
    }
    let raised = world.metrics(&node(3)).unwrap().suspicions - before;
    if raised <= 1 {
        Ok(())
    } else {
        Err(format!("{raised} suspicions"))
    }
}

/// A node that stalls repeatedly evicts no member, not even a dead one.
pub(crate) fn unhealthy_observer(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(fast(seed, 12), configure);
    let (stalled, awake) = (millis(600), millis(300));
    world
        .apply(Fault::Wedge {
            node: node(3),
            stalled,
            awake,
        })
        .unwrap();
    world.run_for(secs(5)).unwrap();
    world.apply(Fault::Vanish(node(5))).unwrap();
    world.run_for(secs(20)).unwrap();
    none(
        "it evicts",
        world
            .records()
            .iter()
            .copied()
            .filter(|record| record.node == 3 && record.kind == RecordKind::Evicts),
    )
}

fn mixed(seed: u64) -> Plan {
    let mut plan = fast(seed, 6);
    plan.hosts[5].kind = Kind::Plain;
    plan
}

/// Each guardian in turn loses the plain node, and receives no corrections from the other
/// guardians.
pub(crate) fn plain_with_isolated_guardian(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(mixed(seed), configure);
    for host in 0..5 {
        block_inbound(&mut world, 5, host, None);
        world.apply(Fault::Disconnect(node(5), node(host))).unwrap();
        world.apply(Fault::Cut(node(5), node(host))).unwrap();
        world.run_for(secs(8)).unwrap();
        world.apply(Fault::HealAll).unwrap();
        world.run_for(secs(30)).unwrap();
    }
    none(
        "it is declared dead",
        false_positives(&world)
            .filter(|record| record.subject == 5 && record.kind == RecordKind::Down),
    )
}

/// Probes to the plain node and its replies are lost.
pub(crate) fn plain_under_loss(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(mixed(seed), configure);
    world
        .apply(Fault::SetConditions(Conditions::lossy(30)))
        .unwrap();
    world.run_for(secs(200)).unwrap();
    none("a verdict on a running member", false_positives(&world))
}

/// A partitioned minority of three in seven evicts no member.
pub(crate) fn minority(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut world = settled(
        Plan {
            samples: true,
            ..fast(seed, 7)
        },
        configure,
    );
    world
        .apply(Fault::Split((0..3).map(node).collect()))
        .unwrap();
    world.run_for(secs(30)).unwrap();
    let by_minority = |record: &Record| record.node < 3 && record.kind == RecordKind::Evicts;
    none(
        "the minority evicts",
        world.records().iter().copied().filter(by_minority),
    )
}

/// Two of five members are partitioned, and return before their net tick timeout. OTP's `global`
/// then also closes the connections among the other three, which must never declare each other
/// dead.
pub(crate) fn minority_rejoins(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let plan = Plan {
        samples: true,
        ..fast(seed, 5)
    };
    let mut world = settled(plan, configure);
    for _ in 0..10 {
        world.apply(Fault::Split(vec![node(0), node(1)])).unwrap();
        world.run_for(secs(8)).unwrap();
        world.apply(Fault::HealAll).unwrap();
        for _ in 0..4 {
            world.run_for(millis(100)).unwrap();
            for (record, other) in [(2, 3), (2, 4), (3, 4)] {
                world
                    .apply(Fault::Disconnect(node(record), node(other)))
                    .unwrap();
            }
        }
        world.run_for(secs(20)).unwrap();
    }
    none(
        "a verdict within the majority",
        false_positives(&world).filter(|record| record.node >= 2 && record.subject >= 2),
    )
}

/// A driver hangs, while its node's connections carry their usual traffic.
pub(crate) fn hung_driver(seed: u64, configure: ConfigHook) -> Result<(), String> {
    let mut plan = Plan {
        samples: true,
        ..Plan::measured(seed, 8)
    };
    plan.conditions.tick = secs(1);
    let mut world = settled(plan, configure);
    let (stalled, awake) = (secs(3600), secs(1));
    world
        .apply(Fault::Wedge {
            node: node(3),
            stalled,
            awake,
        })
        .unwrap();
    world.run_for(secs(60)).unwrap();
    none(
        "it is evicted",
        world
            .records()
            .iter()
            .copied()
            .filter(|record| record.kind == RecordKind::Evicts),
    )
}
