//! A stalled node must not cause verdicts on others, and gets a verdict itself only after a long
//! stall.

use tiebeam_core::Duration;

use super::{
    Figure, Size, detection, false_positives, median, millis, run, seconds, secs, seeds, settled,
    verdict,
};
use crate::{Fault, Plan, World, node};

struct Stalls {
    verdicts_on_others: usize,
    all: usize,
    stalled: u64,
}

/// The drivers of `count` of the `nodes` stall for `stalled` in every `stalled + awake`, out of
/// phase.
fn stall(
    seed: u64,
    nodes: usize,
    count: usize,
    stalled: Duration,
    awake: Duration,
    span: Duration,
) -> Stalls {
    let mut world = settled(Plan::measured(seed, nodes));
    // Skip the seed nodes, because all nodes also contact them for other reasons.
    let members: Vec<usize> = (2..2 + count).collect();
    for &member in &members {
        run(world.run_for(Duration::from_micros(stalled.as_micros() / count as u64)));
        run(world.apply(Fault::Wedge {
            node: node(member),
            stalled,
            awake,
        }));
    }
    run(world.run_for(span));
    let all = world
        .records()
        .iter()
        .filter(|record| verdict(record.kind))
        .count();
    Stalls {
        verdicts_on_others: false_positives(&world, |subject| members.contains(&subject)),
        all,
        stalled: world.counters().stalled,
    }
}

pub(super) fn many(size: Size) -> Vec<Figure> {
    let counts = size.select(vec![16], vec![1, 4, 16, 32]);
    let spans = size.select(
        vec![(2000, 250), (8000, 4)],
        vec![(2000, 250), (8000, 4), (8000, 250), (16000, 1000)],
    );
    let runs = size.select(1, 5);
    let mut lines = Vec::new();
    for (stalled, awake) in spans {
        for &count in &counts {
            let span = size.select(secs(60), secs(120));
            let results = seeds(runs, |seed| {
                stall(seed, 128, count, millis(stalled), millis(awake), span)
            });
            let verdicts_on_others: usize =
                results.iter().map(|result| result.verdicts_on_others).sum();
            let all: usize = results.iter().map(|result| result.all).sum();
            let noticed: u64 = results.iter().map(|result| result.stalled).sum();
            let short = stalled <= 2000;
            lines.push(Figure {
                number: 12,
                setting: format!(
                    "{count} of 128 stall {} s, run {} s, repeatedly, {} s × {runs}",
                    stalled as f64 / 1e3,
                    awake as f64 / 1e3,
                    seconds(span)
                ),
                pass: match short {
                    true => "0 verdicts in total".to_owned(),
                    false => "0 verdicts on the others".to_owned(),
                },
                measured: format!(
                    "{verdicts_on_others} on others, {all} in total ({noticed} stalls noticed)"
                ),
                holds: verdicts_on_others == 0 && (!short || all == 0) && noticed > 0,
            });
        }
    }
    lines
}

pub(super) fn single_stall(size: Size) -> Vec<Figure> {
    let span = size.select(secs(120), secs(600));
    let results = seeds(size.select(1, 5), |seed| {
        stall(seed, 64, 1, secs(8), millis(250), span)
    });
    let max = results.iter().map(|result| result.all).max().unwrap_or(0);
    vec![Figure {
        number: 13,
        setting: format!(
            "one of 64 stalls 8 s, runs 0.25 s, for {} s × {}",
            seconds(span),
            results.len()
        ),
        pass: "≤ 5 verdicts per run".to_owned(),
        measured: format!("at most {max}"),
        holds: max <= 5,
    }]
}

/// A permanently hung driver with a responsive kernel is detected like a vanished host.
pub(super) fn wedged(size: Size) -> Vec<Figure> {
    let runs = size.select(10, 60);
    let vanished = seeds(runs, |seed| detection::kill(Plan::measured(seed, 50)).first);
    let hung = seeds(runs, |seed| {
        let mut world = settled(Plan::measured(seed, 50));
        run(world.run_for(millis(seed * 137 % 3000)));
        let victim = 2 + seed as usize % 48;
        let fault = Fault::Wedge {
            node: node(victim),
            stalled: secs(3600),
            awake: secs(1),
        };
        let kill = detection::observe(&mut world, victim, fault);
        (kill.first, kill.suspected)
    });
    let first: Option<Vec<Duration>> = hung.iter().map(|result| result.0).collect();
    let vanished: Vec<Duration> = vanished.into_iter().flatten().collect();
    let suspected = hung.iter().filter_map(|result| result.1).max().map(seconds);
    let first = first.map(|all| seconds(median(&all)));
    let normal = seconds(median(&vanished));
    vec![Figure {
        number: 14,
        setting: format!("the driver of one of 50 hangs, its kernel responds, {runs} runs"),
        pass: format!("detection p50 ≤ 1.3 × {normal:.2} s"),
        measured: format!("{first:.2?} s, first suspicion at most {suspected:.2?} s"),
        holds: first.is_some_and(|first| first <= 1.3 * normal),
    }]
}

/// A member alternates between reachable and unreachable every five seconds.
pub(super) fn flapping(size: Size) -> Vec<Figure> {
    let flaps = size.select(12, 60);
    let results = seeds(size.select(1, 5), |seed| {
        let mut world = settled(Plan::measured(seed, 50));
        for _ in 0..flaps {
            run(world.apply(Fault::Pause(node(7), secs(5))));
            run(world.run_for(secs(10)));
        }
        let max = (0..50)
            .map(|other| events(&world, other, 7))
            .max()
            .unwrap_or(0);
        (max, world.check_growth())
    });
    let max = results.iter().map(|result| result.0).max().unwrap_or(0);
    let growth = results.iter().find_map(|result| result.1.clone().err());
    vec![Figure {
        number: 26,
        setting: format!("one of 50 stalls 5 s, runs 5 s, {flaps} times"),
        pass: format!("≤ {flaps} verdicts per member; ≤ one incarnation for each suspicion"),
        measured: format!(
            "at most {max}; {}",
            growth
                .as_ref()
                .map_or("yes".to_owned(), ToString::to_string)
        ),
        holds: max <= flaps && growth.is_none(),
    }]
}

fn events(world: &World, node: usize, subject: usize) -> usize {
    let seen = world
        .records()
        .iter()
        .filter(|record| record.node == node && record.subject == subject && verdict(record.kind));
    seen.count()
}
