//! The embedded epmd and `ERL_EPMD_ADDRESS`.

use std::net::TcpStream;
use std::process::Command;

use crate::skip::can_bind;
use crate::{Host, Running};

fn node(host: &Host, name: &str, addresses: &str) -> Command {
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command
        .args(["node", "--name", name, "--cookie", "secret"])
        .env("ERL_EPMD_ADDRESS", addresses);
    command
}

#[test]
fn epmd_binds_only_listed_addresses_and_loopback() {
    if !can_bind([127, 0, 0, 2]) || !can_bind([127, 0, 0, 3]) {
        return;
    }
    let host = Host::new();
    let _node = Running::start(node(&host, "a@127.0.0.2", "127.0.0.3"));
    let accepts = |ip| TcpStream::connect((ip, host.epmd)).is_ok();
    assert!(accepts("127.0.0.1") && accepts("127.0.0.3"));
    assert!(!accepts("127.0.0.2"));
}

#[test]
fn invalid_epmd_address_fails_startup() {
    let output = node(&Host::new(), "a@127.0.0.1", "lo").output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(stderr.contains("\"lo\" in ERL_EPMD_ADDRESS"), "{stderr}");
}
