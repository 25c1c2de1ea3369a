//! Edge cases: duplicate names, malformed input and extreme values.

use tiebeam_core::{
    Config, Duration, Instant, MAX_METADATA_BYTES, NodeName, Random, Status, Timing,
};

use super::{Figure, Size, false_positives, millis, run, seconds, secs, seeds, settled};
use crate::record::RecordKind;
use crate::{Conditions, ConfigHook, Fault, Lane, Plan, World, node};

/// Two hosts use the same node name, and each is connected to some of the other nodes.
pub(super) fn collision(size: Size) -> Vec<Figure> {
    let results = seeds(size.select(4, 20), |seed| {
        let mut plan = Plan::measured(seed, 9);
        plan.hosts[8].name = node(5);
        plan.seeds = (0..4).map(node).collect();
        for duplicate in [5, 8] {
            plan.hosts[duplicate].starts = Some(Instant::from_millis(60_000));
        }
        let mut world = World::new(plan);
        run(world.run_for(secs(59)));
        world.forget_records();
        run(world.run_for(secs(300)));
        let conflicts = world
            .records()
            .iter()
            .filter(|record| record.kind == RecordKind::Conflict)
            .count();
        let others = false_positives(&world, |subject| subject == 5 || subject == 8);
        // Names are unique within a view, and nodes connected to the incumbent keep it in theirs.
        let retained = (0..8).filter(|&host| host != 5).all(|host| {
            let view = world.view(&node(host)).unwrap_or_default();
            view.windows(2).all(|pair| pair[0].node < pair[1].node) && view.len() == 8
        });
        let flaps = (0..5).map(|host| {
            let history = world
                .records()
                .iter()
                .filter(|record| record.node == host && record.subject == 5);
            history
                .filter(|record| record.kind == RecordKind::Down)
                .count()
        });
        (conflicts, others, retained, flaps.max().unwrap_or(0))
    });
    let passed = results.iter().filter(|result| result.2).count();
    let conflicts = results.iter().filter(|result| result.0 > 0).count();
    let others: usize = results.iter().map(|result| result.1).sum();
    let downs = results.iter().map(|result| result.3).max().unwrap_or(0);
    vec![Figure {
        number: 27,
        setting: format!(
            "two hosts with one name start at once, beside 7 others, 300 s × {}",
            results.len()
        ),
        pass: "views complete; conflict reported in 90 % of runs (otherwise all reject one host); \
               0 verdicts on others; ≤ 3 downs of the name per member"
            .to_owned(),
        measured: format!(
            "{passed} complete, {conflicts} reported, {others} others, ≤ {downs} downs"
        ),
        holds: passed == results.len()
            && conflicts * 10 >= results.len() * 9
            && others == 0
            && downs <= 3,
    }]
}

/// Messages are duplicated, reordered and delayed.
pub(super) fn duplicates(size: Size) -> Vec<Figure> {
    let line = |max_extra_delay: Duration, delayed: u64| {
        let span = size.select(secs(200), secs(1800));
        let results = seeds(size.select(2, 10), |seed| {
            let plan = Plan {
                conditions: Conditions {
                    lane: Lane::Datagram,
                    duplicate: 150,
                    delay_rate: delayed,
                    max_extra_delay,
                    ..Conditions::lan()
                },
                ..Plan::measured(seed, 32)
            };
            let mut world = settled(plan);
            run(world.run_for(span));
            let false_positives = false_positives(&world, |_| false);
            let converged = world.check_agreement().is_ok();
            let since = world.now();
            run(world.apply(Fault::Vanish(node(9))));
            run(world.run_for(secs(60)));
            let survivors: Vec<usize> = (0..32).filter(|&host| host != 9).collect();
            (
                false_positives,
                converged,
                super::known(&world, 9, since, &survivors).1,
                world.counters().duplicated,
            )
        });
        let false_positives: usize = results.iter().map(|result| result.0).sum();
        let converged = results.iter().filter(|result| result.1).count();
        let last = results
            .iter()
            .map(|result| result.2)
            .collect::<Option<Vec<_>>>();
        let last = last.and_then(|all| all.into_iter().max()).map(seconds);
        let duplicated: u64 = results.iter().map(|result| result.3).sum();
        Figure {
            number: 28,
            setting: format!(
                "15 % duplicated, {} % up to {} s late, 32 nodes, {} s × {}",
                delayed / 10,
                seconds(max_extra_delay),
                seconds(span),
                results.len()
            ),
            pass: "0 verdicts, views agree; a later failure is detected by all ≤ 20 s".to_owned(),
            measured: format!(
                "{false_positives}; {converged} agree; {last:.2?} s ({duplicated} duplicated)"
            ),
            holds: false_positives == 0
                && converged == results.len()
                && last.is_some_and(|last| last <= 20.0)
                && duplicated > 0,
        }
    };
    vec![line(millis(120), 1000), line(secs(2), 50)]
}

/// A connected node sends corrupted, truncated or random messages.
pub(super) fn hostile(size: Size) -> Vec<Figure> {
    let rounds = size.select(50_000, 1_000_000);
    let mut world = settled(Plan::measured(1, 8));
    world.start_recording();
    run(world.apply(Fault::Pause(node(7), secs(20))));
    run(world.run_for(secs(60)));
    let real = world.stop_recording();
    run(world.run_for(secs(60)));
    world.forget_records();
    let mut random = Random::from_seed(1);
    for round in 0..rounds {
        let mut bytes = match random.below(4) {
            0 => (0..random.below(200))
                .map(|_| random.bits() as u8)
                .collect(),
            _ => real[random.below(real.len() as u64) as usize].2.clone(),
        };
        let position = random.below(bytes.len().max(1) as u64) as usize;
        match (random.below(3), bytes.get_mut(position)) {
            (0, Some(byte)) => *byte = random.bits() as u8,
            (1, _) => bytes.truncate(position),
            _ => bytes.push(random.bits() as u8),
        }
        world.inject(0, 1, bytes);
        if round % 100 == 0 {
            run(world.run_for(millis(10)));
        }
    }
    run(world.run_for(secs(1)));
    let ignored = world.counters().ignored;
    let alive = world.view(&node(1)).is_some_and(|view| view.len() >= 8);
    vec![Figure {
        number: 29,
        setting: format!(
            "{rounds} corrupted, truncated or random messages, from one of 8 to another"
        ),
        pass: "no panic; most are counted as ignored; the view is intact".to_owned(),
        measured: format!("{ignored} ignored; {alive}"),
        holds: ignored > rounds / 2 && alive,
    }]
}

/// Nodes have long names and maximum-size metadata.
pub(super) fn message_limit(size: Size) -> Vec<Figure> {
    let count = size.select(60, 300);
    let mut plan = Plan::measured(1, count);
    for (number, host) in plan.hosts.iter_mut().enumerate() {
        let text = format!(
            "n{number}{}@sim",
            "x".repeat(240 - number.to_string().len())
        );
        host.name = NodeName::parse(&text).expect("it is of the form name@host");
    }
    plan.seeds = vec![plan.hosts[0].name.clone()];
    plan.configure = Some(ConfigHook::new(|config: &mut Config| {
        config.metadata = vec![7; MAX_METADATA_BYTES]
    }));
    let names: Vec<NodeName> = plan.hosts.iter().map(|host| host.name.clone()).collect();
    let mut world = World::new(plan);
    let elapsed = run(world.run_while(secs(120), |world| !world.all_see(count)));
    run(world.run_for(secs(20)));
    world.forget_records();
    for name in names.iter().skip(5).take(10) {
        run(world.apply(Fault::Pause(name.clone(), secs(8))));
        run(world.apply(Fault::Broadcast(names[3].clone(), vec![1; 500])));
    }
    run(world.run_for(secs(20)));
    let (largest, small) = (world.counters().largest, world.counters().largest_datagram);
    let (max, datagram) = (
        tiebeam_core::MAX_MESSAGE_BYTES,
        tiebeam_core::MAX_DATAGRAM_BYTES,
    );
    vec![Figure {
        number: 30,
        setting: format!("{count} members with names of 245 characters and 512 bytes of metadata"),
        pass: format!(
            "all find each other; no ping, ack or gossip above {datagram} bytes, no message above \
             {max}"
        ),
        measured: format!(
            "{:.2?} s; {small} and {largest} bytes",
            elapsed.map(seconds)
        ),
        holds: elapsed.is_some()
            && largest <= max as u64
            && small <= datagram as u64
            && small > 600,
    }]
}

/// Incarnations start at their maximum value.
pub(super) fn extremes(_: Size) -> Vec<Figure> {
    let mut plan = Plan {
        timing: Timing::fast(),
        ..Plan::measured(1, 8)
    };
    plan.configure = Some(ConfigHook::new(|config: &mut Config| {
        config.incarnation = u64::MAX
    }));
    let mut world = settled(plan);
    run(world.apply(Fault::Pause(node(3), secs(2))));
    run(world.run_for(secs(60)));
    run(world.apply(Fault::Pause(node(3), secs(20))));
    run(world.apply(Fault::SetMetadata(node(4), vec![1])));
    run(world.run_for(secs(200)));
    run(world.apply(Fault::Restart(node(3))));
    run(world.run_for(secs(60)));
    let others = (0..8).filter(|&host| host != 3).all(|host| {
        let view = world.view(&node(host)).unwrap_or_default();
        let alive = |member: &&tiebeam_core::Member| {
            member.status == Status::Alive && member.node != node(3)
        };
        view.iter().filter(alive).count() == 7
    });
    vec![Figure {
        number: 34,
        setting: "8 nodes with the maximum incarnation; one is suspected, dies, restarts"
            .to_owned(),
        pass: "no panic; the others see each other as alive".to_owned(),
        measured: format!("{others}"),
        holds: others,
    }]
}
