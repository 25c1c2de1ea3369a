//! The programs with which a developer replays a failed seed.

use std::process::Command;

#[test]
fn each_program_runs_seeds() {
    for (program, summary) in [
        (env!("CARGO_BIN_EXE_tiebeam_sim"), "2 of 2 seeds passed"),
        (env!("CARGO_BIN_EXE_raft"), "2 of 2 seeds passed"),
        (env!("CARGO_BIN_EXE_ownership"), "2 seeds, 0 violations"),
        (env!("CARGO_BIN_EXE_platform"), "2 seeds, 0 violations"),
        (env!("CARGO_BIN_EXE_ring"), "2 seeds, 0 violations"),
    ] {
        let output = Command::new(program).args(["--seeds", "2"]).output();
        let output = output.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{program}: {text}");
        assert_eq!(text.lines().last(), Some(summary), "{program}");
    }
}
