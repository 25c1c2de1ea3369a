//! CLI commands leak nothing on the target node, and do not interfere with each other.

use std::net::TcpListener;
use std::thread;

use super::{Host, Running, Watch, assert_fails, assert_pong, assert_prints, stdout};

const BEAM: &str = "beam@127.0.0.1";
const RUST: &str = "rust@127.0.0.1";

/// A Rust node, which serves epmd, and a BEAM node.
fn nodes(host: &Host) -> (Running, Running) {
    (host.node(RUST, &[]), host.beam(BEAM))
}

fn ping(host: &Host, node: &str) {
    assert_pong(&host.tiebeam(&["ping", node, "--cookie", "secret"]));
}

/// Monitoring may poll every few seconds for months, and a BEAM never frees node name atoms.
#[test]
#[ignore = "full tier"]
fn commands_reuse_node_name_atoms() {
    let host = Host::new();
    let _nodes = nodes(&host);
    let atoms = || -> u32 {
        let rpc_args = ["rpc", BEAM, "erlang", "system_info", "[atom_count]"];
        let output = host.tiebeam(&[&rpc_args[..], &["--cookie", "secret"]].concat());
        stdout(&output).trim().parse().unwrap()
    };
    // The first command loads code.
    atoms();
    let before = atoms();
    for _ in 0..80 {
        ping(&host, BEAM);
    }
    let growth = atoms() - before;
    assert!(growth <= 32, "{growth} atoms after 80 commands");
}

/// Commands share a small pool of node names, and a node allows one connection per name.
#[test]
fn concurrent_commands_do_not_conflict() {
    let host = Host::new();
    let _nodes = nodes(&host);
    let watches = [(); 4].map(|()| Watch::start(&host, &[RUST]));
    for watch in &watches {
        watch.until("alive rust@127.0.0.1 (rust)");
    }
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for node in [RUST, BEAM].iter().cycle().take(8) {
                    ping(&host, node);
                }
            });
        }
    });
    for mut watch in watches {
        assert!(watch.running.try_wait().unwrap().is_none(), "a watch ended");
    }
}

/// The node closes a connection that is idle for its tick time, which the user need not know.
#[test]
fn command_outlasts_tick_timeout() {
    let host = Host::new();
    let _node = host.node(RUST, &["--fixture", "--net-ticktime", "2"]);
    let sleep = ["rpc", RUST, "fixture", "sleep", "[3500]"];
    assert_prints(
        &host.tiebeam(&[&sleep[..], &["--cookie", "secret"]].concat()),
        "ok",
    );
}

#[test]
fn handshake_times_out_after_setup_time() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("{RUST}={}", silent.local_addr().unwrap());
    let ping = ["ping", RUST, "--cookie", "secret", "--address", &address];
    let times = ["--net-setuptime", "1", "--timeout", "60"];
    let output = Host::new().tiebeam(&[&ping[..], &times].concat());
    assert_fails(&output, &["no status within 1.0 s"]);
}
