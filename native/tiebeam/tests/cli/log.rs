//! Required and forbidden entries in a node's log.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use super::ports::free_port;
use super::{Host, Running, TIMEOUT, assert_fails, await_members};

/// A temporary directory, removed on drop.
struct TempDir(tempfile::TempDir);

impl TempDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }
}

/// Waits for the first log line that contains `text`.
fn await_line(log: &Path, text: &str) -> String {
    await_line_after(log, "", text)
}

/// Waits for the first log line that contains `text`, after the first occurrence of `earlier`.
fn await_line_after(log: &Path, earlier: &str, text: &str) -> String {
    let start = Instant::now();
    loop {
        let log = fs::read_to_string(log).unwrap();
        let (_, rest) = log.split_once(earlier).unwrap_or_default();
        if let Some(line) = rest.lines().find(|line| line.contains(text)) {
            return line.to_owned();
        }
        assert!(start.elapsed() < TIMEOUT, "{log}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A restarted node's first hello carries the incarnation at which it was declared dead. This is
/// expected, so peers must not warn about it.
#[test]
fn restart_hello_logs_no_warning() {
    let (host, dir) = (Host::new(), TempDir::new());
    let (a, b, log) = ("a@127.0.0.1", "b@127.0.0.1", dir.0.path().join("log"));
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command
        .args(["node", "--name", a, "--cookie", "secret"])
        .env("RUST_LOG", "debug")
        .stderr(File::create(&log).unwrap());
    let _a = Running::start(command);
    let first = host.node(b, &["--join", a]);
    await_members(&host, a, &[(a, "alive"), (b, "alive")]);
    drop(first);
    await_members(&host, a, &[(a, "alive"), (b, "dead")]);
    let _second = host.node(b, &["--join", a]);
    let line = await_line(&log, "older than the sender's known state");
    assert!(line.contains(" DEBUG "), "{line}");
}

#[test]
#[ignore = "full tier"]
fn mixed_short_and_long_names_log_one_warning() {
    let (host, dir) = (Host::new(), TempDir::new());
    let log = dir.0.path().join("log");
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command
        .args(["node", "--name", "a@127.0.0.1", "--cookie", "secret"])
        .args(["--discover", "static:b@localhost,c@localhost?interval=1"])
        .args(["--discover", "static:d@localhost?interval=1"])
        .env("RUST_LOG", "tiebeam_node::discovery=debug")
        .stderr(File::create(&log).unwrap());
    let _a = Running::start(command);
    for peer in ["b", "c", "d"] {
        let repeated = format!("failed to connect: node name mismatch: '{peer}@localhost'");
        await_line_after(&log, " WARN ", &repeated);
    }
    let log = fs::read_to_string(log).unwrap();
    assert_eq!(log.matches(" WARN ").count(), 1, "{log}");
}

#[test]
fn untidy_env_file_gets_cookie_warning() {
    let host = Host::new();
    for filter in ["warning", "\"warn\"", "warn\r", "wran"] {
        let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
        command
            .args(["ping", "a@127.0.0.1"])
            .env("TIEBEAM_COOKIE", "marked\n")
            .env("RUST_LOG", filter);
        let log = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(log.contains(r"cookie ends with whitespace ('\n')"), "{log}");
        assert!(!log.contains("marked"), "{log}");
    }
}

/// Checks the trace log while secrets are used and rejected.
#[test]
fn log_omits_secrets() {
    let (host, dir) = (Host::new(), TempDir::new());
    let account = dir.0.path().display();
    dir.write("token", "marked-token");
    dir.write("namespace", "prod");
    dir.write("ca.crt", "marked-ca");
    let secret = dir.write("secret", "marked-gossip\n");
    // Both ports belong to this test. The second one never responds.
    let gossip = std::iter::repeat_with(free_port)
        .find(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .unwrap();
    let api = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let dead_port = api.local_addr().unwrap().port();
    let gossip = format!("gossip:{gossip}?interface=127.0.0.1&secret-file={secret}");
    let search = format!(
        "k8s-api:app=a?interval=1&server=https://127.0.0.1:{dead_port}&service-account={account}"
    );
    let log = dir.0.path().join("log");
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command
        .args(["node", "--name", "a@127.0.0.1"])
        .args(["--discover", &gossip, "--discover", &search])
        .env("TIEBEAM_COOKIE", "marked-cookie")
        .env("RUST_LOG", "trace")
        .stderr(File::create(&log).unwrap());
    let mut node = Running::start(command);
    let ping = ["ping", "a@127.0.0.1", "--cookie", "marked-other"];
    assert_fails(&host.tiebeam(&ping), &["cookie"]);
    let ping = ["ping", "a@127.0.0.1", "--cookie", "marked-cookie"];
    assert!(host.tiebeam(&ping).status.success());
    await_line(&log, "kubernetes api");
    node.signal("-TERM");
    assert_eq!(node.wait(), Some(0));
    drop(api);
    let log = fs::read_to_string(&log).unwrap();
    assert!(log.contains(" DEBUG ") && log.contains("the node has stopped"));
    for line in log.lines() {
        assert!(!line.contains("marked"), "{line}");
    }
}

/// A peer's cluster name is untrusted, and must be escaped in the log.
#[test]
fn remote_text_cannot_forge_log_lines() {
    let host = Host::new();
    let mut a = host.node("a@127.0.0.1", &[]);
    let forged = "blue\n2026-01-01T00:00:00Z ERROR all is lost\u{1b}[2J";
    let _b = host.node(
        "b@127.0.0.1",
        &["--join", "a@127.0.0.1", "--cluster-id", forged],
    );
    let line = a.stderr_line();
    assert!(line.contains("is in another cluster"), "{line}");
    assert!(
        line.contains("blue") && line.contains("all is lost"),
        "{line}"
    );
    assert!(!line.contains('\u{1b}'), "{line}");
}

/// On Linux, 127.0.0.2 is a second address of this host.
#[test]
#[cfg(target_os = "linux")]
fn refusal_at_another_address_suggests_loopback() {
    let (host, port) = (Host::new(), free_port().to_string());
    let _a = host.node("a@127.0.0.1", &["--port", &port]);
    let ping = ["ping", "a@127.0.0.2", "--cookie", "secret"];
    for lookup in [&[][..], &["--common-port", &port]] {
        let output = host.tiebeam(&[&ping[..], lookup].concat());
        assert_fails(&output, &["listens only on loopback"]);
    }
}
