//! Platform simulations of ordinary accidents.

use tiebeam_sim::platform::run_accident_seeds;

fn check_seeds(count: u64) {
    let (violations, _) = run_accident_seeds(0, count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn rules_hold_for_few_seeds() {
    check_seeds(42);
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    check_seeds(400);
}
