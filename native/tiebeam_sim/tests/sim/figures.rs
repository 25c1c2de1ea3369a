//! The figures of `README.md`, with few seeds and small clusters.

use tiebeam_sim::figures::{self, Size};

fn check(number: u32) {
    let (_, measure) = figures::ALL
        .into_iter()
        .find(|figure| figure.0 == number)
        .expect("a figure has this number");
    let lines = measure(Size::Short);
    assert!(!lines.is_empty(), "figure {number} measured nothing");
    let table: String = lines.iter().map(|line| format!("{line}\n")).collect();
    assert!(lines.iter().all(|line| line.holds), "\n{table}");
}

macro_rules! figures {
    ($($name:ident: $number:expr,)*) => {
        $(
            #[test]
            #[ignore = "full tier"]
            fn $name() {
                check($number);
            }
        )*

        #[test]
        fn every_figure_is_tested() {
            let tested = [$($number),*];
            assert!(figures::ALL.iter().map(|figure| figure.0).eq(tested));
        }
    };
}

figures! {
    figure_1_probe_failure_rate_matches_theory: 1,
    figure_2_crash_among_50_is_detected: 2,
    figure_3_crash_among_200_is_detected: 3,
    figure_4_crash_among_1000_is_detected: 4,
    figure_5_first_suspicion_is_timely: 5,
    figure_6_fast_profile_detects_crash: 6,
    figure_7_loss_causes_no_verdicts: 7,
    figure_8_fast_profile_tolerates_loss: 8,
    figure_9_refuted_suspicion_leaves_no_trace: 9,
    figure_10_stale_death_is_ignored: 10,
    figure_11_missed_refutation_heals: 11,
    figure_12_stalls_spare_healthy_members: 12,
    figure_13_repeated_stalls_cause_few_verdicts: 13,
    figure_14_hung_driver_is_detected: 14,
    figure_15_join_of_200_converges: 15,
    figure_16_join_of_1000_converges: 16,
    figure_17_join_survives_late_seed_and_loss: 17,
    figure_18_leave_propagates: 18,
    figure_19_restart_emits_down_then_up: 19,
    figure_20_full_restart_converges: 20,
    figure_21_even_partition_heals: 21,
    figure_22_isolated_member_rejoins: 22,
    figure_23_one_way_cuts_spare_healthy_members: 23,
    figure_24_burst_loss_causes_no_verdicts: 24,
    figure_25_mass_failure_is_detected: 25,
    figure_26_flapping_causes_bounded_verdicts: 26,
    figure_27_duplicate_name_is_reported: 27,
    figure_28_duplicates_and_delays_are_harmless: 28,
    figure_29_corrupt_messages_are_harmless: 29,
    figure_30_messages_respect_size_limits: 30,
    figure_31_metadata_propagates: 31,
    figure_32_broadcasts_reach_members_once: 32,
    figure_34_maximum_incarnation_is_harmless: 34,
    figure_35_idle_cost_is_bounded: 35,
    figure_36_cost_under_loss_is_bounded: 36,
    figure_37_frozen_plain_node_is_detected: 37,
    figure_38_busy_plain_node_stays_alive: 38,
    figure_40_unsafe_evictions_are_refused: 40,
}
