//! Many random worlds. A failure names its seed and the command that replays it.

use tiebeam_sim::{Plan, World};

#[test]
fn invariants_hold_for_few_seeds() {
    let (violation, counters) = tiebeam_sim::run_seeds(crate::seed::first(), 16);
    assert_eq!(violation, [""; 0]);
    assert!(counters.core.deaths > 0, "{counters:#?}");
}

/// The events that the properties cover must occur, or the runs are vacuous.
#[test]
#[ignore = "full tier"]
fn invariants_hold_in_eventful_runs() {
    let (violation, counters) = tiebeam_sim::run_seeds(crate::seed::first(), 256);
    assert!(
        violation.is_empty(),
        "{} broke:\n{}",
        violation.len(),
        violation.join("\n")
    );
    let core = counters.core;
    for (description, count) in [
        ("up", counters.up),
        ("down", counters.down),
        ("left", counters.left),
        ("refreshed", counters.refreshed),
        ("suspect", counters.suspect),
        ("recovered", counters.recovered),
        ("updated", counters.updated),
        ("contested", counters.contested),
        ("stalled", counters.stalled),
        ("broadcasts", counters.broadcasts),
        ("refused", counters.refused),
        ("ignored", counters.ignored),
        ("evictions", counters.evictions),
        ("evictions elsewhere", counters.evictions_elsewhere),
        ("observed", counters.observed),
        ("sampled", counters.sampled),
        ("gone", counters.host_refusals),
        ("reachable", counters.reachable),
        ("lost", counters.lost),
        ("cut", counters.cut),
        ("duplicated", counters.duplicated),
        ("probes", core.probes),
        ("probes that failed", core.probes_failed),
        ("indirect probes", core.indirect),
        ("suspicions", core.suspicions),
        ("refutations", core.refutations),
        ("deaths", core.deaths),
        ("syncs", core.syncs),
        ("syncs of equal tables", core.syncs_equal),
    ] {
        assert!(
            count >= 50,
            "only {count} times {description} in all worlds: {counters:#?}"
        );
    }
}

#[test]
fn seed_determines_run() {
    let run = |seed| {
        let mut world = World::new(Plan::random(seed));
        let outcome = world.run();
        (outcome, world.transcript().to_owned(), world.counters())
    };
    for seed in 0..8 {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
    assert_ne!(run(7).1, run(8).1);
}
