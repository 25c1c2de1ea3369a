//! Network partitions and healing.

use tiebeam_core::{Duration, NodeName};

use super::{
    Figure, Size, detection, false_positives, median, millis, percentile, run, seconds, secs,
    seeds, settled, verdict,
};
use crate::record::RecordKind;
use crate::{Burst, Conditions, Fault, Plan, node};

pub(super) fn halves(size: Size) -> Vec<Figure> {
    let line = |span: u64, percent: u64| {
        let count = size.select(32, 64);
        let runs = size.select(2, 10);
        let results = seeds(runs, |seed| {
            let plan = Plan {
                conditions: Conditions::lossy(percent),
                ..Plan::measured(seed, count)
            };
            let mut world = settled(plan);
            let side: Vec<NodeName> = (0..count / 2).map(node).collect();
            run(world.apply(Fault::Split(side)));
            run(world.run_for(secs(span)));
            let verdicts = world
                .records()
                .iter()
                .filter(|record| verdict(record.kind))
                .count();
            let evicted = world
                .records()
                .iter()
                .filter(|record| record.kind == RecordKind::Evicts)
                .count();
            run(world.apply(Fault::HealAll));
            let elapsed = run(world.run_while(secs(180), |world| {
                !world.all_see(count) || world.check_agreement().is_err()
            }));
            (verdicts, evicted, elapsed)
        });
        let verdicts: usize = results.iter().map(|result| result.0).sum();
        let evicted: usize = results.iter().map(|result| result.1).sum();
        let elapsed: Option<Vec<Duration>> = results.iter().map(|result| result.2).collect();
        let p50 = elapsed.as_ref().map(|all| seconds(median(all)));
        let max = elapsed.as_ref().map(|all| seconds(percentile(all, 100)));
        let merged = p50.is_some_and(|p50| p50 <= 35.0) && max.is_some_and(|max| max <= 60.0);
        Figure {
            number: 21,
            setting: format!(
                "halves of {count} cut off for {span} s, {percent} % loss, {runs} runs"
            ),
            pass: match span {
                3 => "0 verdicts".to_owned(),
                _ => "merged p50 ≤ 35, max ≤ 60 s; no half evicts the other".to_owned(),
            },
            measured: format!(
                "{verdicts} verdicts, {evicted} evictions, merged p50 {p50:.2?}, max {max:.2?} s"
            ),
            holds: match span {
                3 => verdicts == 0,
                _ => merged && evicted == 0,
            },
        }
    };
    let spans = size.select(vec![3, 30], vec![3, 30, 300]);
    let percents = size.select(vec![5], vec![0, 5]);
    spans
        .iter()
        .flat_map(|&span| percents.iter().map(move |&percent| line(span, percent)))
        .collect()
}

pub(super) fn isolated(size: Size) -> Vec<Figure> {
    let results = seeds(size.select(4, 20), |seed| {
        let mut world = settled(Plan::measured(seed, 16));
        run(world.apply(Fault::Split(vec![node(7)])));
        run(world.run_for(secs(60)));
        let minority = world.health(&node(7)).is_some_and(|health| health.minority);
        let evicts = |record: &&crate::Record| {
            record.node == 7 && matches!(record.kind, RecordKind::Evicts | RecordKind::EvictsAt)
        };
        let evicted = world.records().iter().filter(evicts).count();
        run(world.apply(Fault::HealAll));
        let elapsed = run(world.run_while(secs(120), |world| {
            !world.all_see(16) || world.check_agreement().is_err()
        }));
        (minority, evicted, elapsed)
    });
    let minority = results.iter().filter(|result| result.0).count();
    let evicted: usize = results.iter().map(|result| result.1).sum();
    let elapsed: Option<Vec<Duration>> = results.iter().map(|result| result.2).collect();
    let max = elapsed.map(|all| seconds(percentile(&all, 100)));
    vec![Figure {
        number: 22,
        setting: format!("one of 16 cut off for a minute, {} runs", results.len()),
        pass: "it reports a minority, evicts no member, and rejoins ≤ 35 s".to_owned(),
        measured: format!("{minority} reported, {evicted} evictions, {max:.2?} s"),
        holds: minority == results.len() && evicted == 0 && max.is_some_and(|max| max <= 35.0),
    }]
}

pub(super) fn one_way(size: Size) -> Vec<Figure> {
    let runs = size.select(4, 20);
    let link = seeds(runs, |seed| {
        let mut world = settled(Plan::measured(seed, 32));
        run(world.apply(Fault::CutOneWay {
            from: node(3),
            to: node(9),
        }));
        run(world.run_for(secs(600)));
        let other = |record: &&crate::Record| verdict(record.kind) && record.running;
        world.records().iter().filter(other).count()
    });
    let false_positives: usize = link.iter().sum();
    let normal: Vec<Duration> = seeds(runs, |seed| detection::kill(Plan::measured(seed, 32)).first)
        .into_iter()
        .flatten()
        .collect();
    let normal = seconds(median(&normal));
    let blocked = seeds(runs, |seed| {
        let mut world = settled(Plan::measured(seed, 32));
        let since = world.now();
        for other in (0..32).filter(|&other| other != 7) {
            run(world.apply(Fault::CutOneWay {
                from: node(other),
                to: node(7),
            }));
        }
        run(world.run_for(secs(60)));
        let survivors: Vec<usize> = (0..32).filter(|&host| host != 7).collect();
        let (first, _) = super::known(&world, 7, since, &survivors);
        let is_relevant = |record: &&crate::Record| {
            verdict(record.kind) && record.subject != 7 && record.node != 7
        };
        (first, world.records().iter().filter(is_relevant).count())
    });
    let first: Option<Vec<Duration>> = blocked.iter().map(|result| result.0).collect();
    let first = first.map(|all| seconds(median(&all)));
    let others: usize = blocked.iter().map(|result| result.1).sum();
    vec![
        Figure {
            number: 23,
            setting: format!("a one-way cut between two of 32 for ten minutes, {runs} runs"),
            pass: "0 verdicts".to_owned(),
            measured: format!("{false_positives}"),
            holds: false_positives == 0,
        },
        Figure {
            number: 23,
            setting: format!("one of 32 can send and cannot receive, {runs} runs"),
            pass: format!("detection p50 ≤ 1.5 × {normal:.2} s; 0 verdicts among the others"),
            measured: format!("{first:.2?} s; {others}"),
            holds: first.is_some_and(|first| first <= 1.5 * normal) && others == 0,
        },
    ]
}

pub(super) fn bursts(size: Size) -> Vec<Figure> {
    let runs = size.select(1, 5);
    let span = size.select(secs(300), secs(3600));
    let gilbert = seeds(runs, |seed| {
        let plan = Plan {
            conditions: Conditions {
                burst: Some(Burst {
                    good: secs(9),
                    bad: secs(1),
                    loss: 900,
                }),
                ..Conditions::lan()
            },
            ..Plan::measured(seed, 64)
        };
        let mut world = settled(plan);
        run(world.run_for(span));
        (false_positives(&world, |_| false), world.counters().lost)
    });
    let racks = seeds(runs, |seed| {
        let mut world = settled(Plan::measured(seed, 64));
        let rack: Vec<NodeName> = (16..24).map(node).collect();
        let outages = super::seconds(span) as u64 / 10;
        for _ in 0..outages {
            run(world.apply(Fault::Split(rack.clone())));
            run(world.run_for(secs(1)));
            run(world.apply(Fault::HealAll));
            run(world.run_for(millis(9000)));
        }
        false_positives(&world, |_| false)
    });
    let false_positives: usize = gilbert.iter().map(|result| result.0).sum();
    let lost: u64 = gilbert.iter().map(|result| result.1).sum();
    let racks: usize = racks.iter().sum();
    vec![
        Figure {
            number: 24,
            setting: format!(
                "each link of 64 nodes loses 90 % for 1 s in 10, {} s × {runs}",
                seconds(span)
            ),
            pass: "0 verdicts".to_owned(),
            measured: format!("{false_positives} ({lost} lost)"),
            holds: false_positives == 0 && lost > 0,
        },
        Figure {
            number: 24,
            setting: format!(
                "8 of 64 are cut off for 1 s in 10, {} s × {runs}",
                seconds(span)
            ),
            pass: "0 verdicts".to_owned(),
            measured: format!("{racks}"),
            holds: racks == 0,
        },
    ]
}
