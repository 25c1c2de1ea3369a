//! False positives: no running member may be declared dead.

use tiebeam_core::{Status, Timing};

use super::{Figure, Size, false_positives, run, secs, seeds, settled};
use crate::record::RecordKind;
use crate::{Conditions, Detail, Fault, Plan, Record, node};

fn lossy(number: u32, size: Size, timing: &Timing, percent: u64) -> Figure {
    let (span, runs) = size.select((secs(600), 1), (secs(3600), 3));
    let results = seeds(runs, |seed| {
        let plan = Plan {
            conditions: Conditions::lossy(percent),
            timing: timing.clone(),
            ..Plan::measured(seed, 64)
        };
        let mut world = settled(plan);
        run(world.run_for(span));
        let bytes: u64 = (0..64).map(|host| world.traffic(host).1).sum();
        let counters = world.counters();
        (
            false_positives(&world, |_| false),
            bytes,
            counters.suspect,
            counters.core.refutations,
        )
    });
    let hours = 64.0 * super::seconds(span) / 3600.0 * runs as f64;
    let false_positives: usize = results.iter().map(|result| result.0).sum();
    let bytes: u64 = results.iter().map(|result| result.1).sum();
    let suspect: u64 = results.iter().map(|result| result.2).sum();
    let refutations: u64 = results.iter().map(|result| result.3).sum();
    Figure {
        number,
        setting: format!(
            "only {percent} % loss, 64 nodes, period {} s, {hours:.0} node-hours",
            super::seconds(timing.probe_interval)
        ),
        pass: "0 verdicts".to_owned(),
        measured: format!(
            "{false_positives} ({suspect} suspicions reported, {refutations} refuted, {:.0} \
             B/s/node)",
            bytes as f64 / hours / 3600.0
        ),
        holds: false_positives == 0 && (percent < 10 || refutations > 0),
    }
}

pub(super) fn loss(size: Size) -> Vec<Figure> {
    let percents = size.select(vec![10, 30], vec![1, 5, 10, 20, 30]);
    let line = |percent| lossy(7, size, &Timing::lan(), percent);
    percents.into_iter().map(line).collect()
}

pub(super) fn loss_fast(size: Size) -> Vec<Figure> {
    let percents = size.select(vec![10], vec![1, 5, 10]);
    let line = |percent| lossy(8, size, &Timing::fast(), percent);
    percents.into_iter().map(line).collect()
}

/// A refuted suspicion causes no further notices, even when its timeout would have expired.
pub(super) fn no_trace(size: Size) -> Vec<Figure> {
    let results = seeds(size.select(8, 40), |seed| {
        let plan = Plan {
            detail: Detail::Full,
            ..Plan::measured(seed, 8)
        };
        let mut world = settled(plan);
        let incarnation = |world: &crate::World| {
            world
                .view(&node(3))
                .into_iter()
                .flatten()
                .find(|member| member.node == node(3))
                .map(|me| me.incarnation)
        };
        let before = incarnation(&world);
        run(world.apply(Fault::Pause(node(3), secs(3))));
        run(world.run_for(secs(10)));
        let suspected = world
            .records()
            .iter()
            .any(|record| record.subject == 3 && record.kind == RecordKind::Suspect);
        let grown = incarnation(&world)
            .zip(before)
            .map(|(after, before)| after - before);
        world.forget_records();
        // More than six times the minimum suspicion timeout.
        run(world.run_for(secs(60)));
        let trace = world
            .records()
            .iter()
            .filter(|record| !matches!(record.kind, RecordKind::Health(_)));
        let quiet =
            trace.count() == 0 && incarnation(&world).zip(before).map(|(a, b)| a - b) == grown;
        (suspected, quiet, grown == Some(1))
    });
    let suspected = results.iter().filter(|result| result.0).count();
    let traces = results.iter().filter(|result| !result.1).count();
    let once = results.iter().filter(|result| result.0 && result.2).count();
    vec![Figure {
        number: 9,
        setting: format!(
            "one of 8 is suspected and refutes it, {} runs",
            results.len()
        ),
        pass: "incarnation + 1, and no notices for a minute".to_owned(),
        measured: format!(
            "{suspected} suspected, {once} incremented once, {traces} with later notices"
        ),
        holds: suspected >= results.len() / 2 && traces == 0 && once == suspected,
    }]
}

/// After a dead member returns, replays every message that was sent while it was down.
pub(super) fn stale_dead(size: Size) -> Vec<Figure> {
    let results = seeds(size.select(2, 10), |seed| {
        let mut world = settled(Plan::measured(seed, 16));
        world.start_recording();
        run(world.apply(Fault::Pause(node(3), secs(40))));
        run(world.run_for(secs(39)));
        let recorded = world.stop_recording();
        let dead = world
            .records()
            .iter()
            .filter(|record| record.subject == 3 && super::verdict(record.kind))
            .count();
        run(world.run_for(secs(120)));
        let recovered = world.all_see(16);
        world.forget_records();
        let before = world.counters().core.refutations;
        for (from, to, bytes) in recorded {
            world.inject(from, to, bytes);
        }
        run(world.run_for(secs(120)));
        (
            dead,
            recovered,
            false_positives(&world, |_| false),
            world.counters().core.refutations - before,
        )
    });
    let dead = results.iter().all(|result| result.0 >= 15);
    let recovered = results.iter().all(|result| result.1);
    let false_positives: usize = results.iter().map(|result| result.2).sum();
    let refutations = results.iter().map(|result| result.3).max().unwrap_or(0);
    vec![Figure {
        number: 10,
        setting: format!(
            "messages from an earlier death are replayed, 16 nodes, {} runs",
            results.len()
        ),
        pass: "0 verdicts; at most one refutation".to_owned(),
        measured: format!("{false_positives} verdicts, at most {refutations} refutations"),
        holds: dead && recovered && false_positives == 0 && refutations <= 1,
    }]
}

/// One member receives a suspicion but not its refutation, and cannot reach the suspect.
pub(super) fn missed_refutation(size: Size) -> Vec<Figure> {
    let results = seeds(size.select(4, 20), |seed| {
        let mut world = settled(Plan::measured(seed, 32));
        run(world.apply(Fault::Cut(node(3), node(9))));
        run(world.apply(Fault::Pause(node(3), millis_until_suspected())));
        run(world.run_for(millis_until_suspected()));
        // Block traffic to node 9 while the refutation spreads.
        for other in (0..32).filter(|&other| other != 9) {
            run(world.apply(Fault::CutOneWay {
                from: node(other),
                to: node(9),
            }));
        }
        run(world.run_for(secs(3)));
        run(world.apply(Fault::HealAll));
        run(world.apply(Fault::Cut(node(3), node(9))));
        run(world.run_for(secs(35)));
        let at_others =
            |record: &&Record| super::verdict(record.kind) && record.running && record.node != 9;
        let at_others = world.records().iter().filter(at_others).count();
        let view = world.view(&node(9)).unwrap_or_default();
        let held = view.into_iter().find(|member| member.node == node(3));
        (
            at_others,
            held.is_some_and(|member| member.status == Status::Alive),
        )
    });
    let at_others: usize = results.iter().map(|result| result.0).sum();
    let healed = results.iter().filter(|result| result.1).count();
    vec![Figure {
        number: 11,
        setting: format!(
            "one of 32 misses a refutation and cannot reach the suspect, {} runs",
            results.len()
        ),
        pass: "0 verdicts at the others; converged after 35 s".to_owned(),
        measured: format!("{at_others} verdicts, {healed} converged"),
        holds: at_others == 0 && healed == results.len(),
    }]
}

fn millis_until_suspected() -> tiebeam_core::Duration {
    super::millis(4500)
}
