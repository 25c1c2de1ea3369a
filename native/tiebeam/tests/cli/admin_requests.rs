//! Admin requests to a node's rings and pools.

use std::time::Instant;

use super::{Host, TIMEOUT, call, stdout, succeeds};

/// A node that is shutting down has no time to drain its rings sequentially.
#[test]
fn stuck_ring_does_not_block_drain() {
    let host = Host::new();
    let a = "a@127.0.0.1";
    let _a = host.node(a, &["--fixture", "--voters", a]);
    // `sink` never replies, and `echo` sends an invalid reply.
    for (ring, process) in [("late", "sink"), ("odd", "echo")] {
        let whereis = format!("[{process}]");
        let pid = succeeds(&host, &["rpc", a, "erlang", "whereis", &whereis]);
        let pid = stdout(&pid).trim().to_owned();
        let join = format!("{{join, default, {{tiebeam, ring, {ring}}}, {pid}, #{{}}}}");
        let join = tiebeam_node::Term::parse(&join).unwrap();
        assert!(call(&host, a, &join).is_atom("ok"));
        if process == "sink" {
            let join_args = format!("[users, 4, {pid}]");
            succeeds(&host, &["rpc", a, "fixture", "take_part", &join_args]);
        }
    }
    let drain = ["drain", a, "--timeout", "3", "--cookie", "secret"];
    let drained = host.tiebeam(&drain);
    assert_eq!(drained.status.code(), Some(1), "{drained:?}");
    assert_eq!(stdout(&drained), format!("ring users on {a}: ok\n"));
    let stderr = String::from_utf8_lossy(&drained.stderr);
    for ring in ["late", "odd"] {
        assert!(
            stderr.contains(&format!("ring {ring} on {a}: ")),
            "{stderr}"
        );
    }
}

#[test]
fn drain_lists_singletons_and_stepdown_stops_them() {
    let host = Host::new();
    let a = "a@127.0.0.1";
    let _a = host.node(a, &["--fixture", "--voters", a]);
    let sink = succeeds(&host, &["rpc", a, "erlang", "whereis", "[sink]"]);
    for name in ["stand_by", "stand_by_eventually"] {
        let arguments = format!("[{name}, {}]", stdout(&sink).trim());
        succeeds(&host, &["rpc", a, "fixture", name, &arguments]);
        let (start, line) = (Instant::now(), format!("singleton {name} on {a}: stays"));
        while !stdout(&host.tiebeam(&["drain", a, "--cookie", "secret"])).contains(&line) {
            assert!(start.elapsed() < 3 * TIMEOUT, "{name} is not listed");
        }
        let output = succeeds(&host, &["stepdown", a, "--singleton", name]);
        assert_eq!(
            stdout(&output),
            format!("singleton {name} on {a}: stepped down\n")
        );
    }
}
