//! Running as a service: systemd notifications and JSON logs.
#![cfg(unix)]

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use super::{Host, Running, TIMEOUT};

fn node(host: &Host, name: &str, cookie: &str, args: &[&str]) -> std::process::Command {
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(["node", "--name", name, "--cookie", cookie]);
    command.args(args);
    command
}

fn next(socket: &UnixDatagram) -> String {
    let mut state = [0; 64];
    let length = socket.recv(&mut state).unwrap();
    String::from_utf8(state[..length].to_vec()).unwrap()
}

fn assert_notified(socket: &UnixDatagram, address: &str) {
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let host = Host::new();
    let mut command = node(&host, "a@127.0.0.1", "secret", &[]);
    command.env("NOTIFY_SOCKET", address);
    let mut node = Running::start(command);
    assert_eq!(next(socket), "READY=1");
    let short_timeout = Duration::from_millis(50);
    socket.set_read_timeout(Some(short_timeout)).unwrap();
    assert!(socket.recv(&mut [0; 64]).is_err(), "it does not stop yet");
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    node.signal("-TERM");
    assert_eq!(next(socket), "STOPPING=1");
    assert_eq!(node.wait(), Some(0));
    assert_eq!(node.stderr(), "");
}

#[test]
fn systemd_receives_ready_and_stopping() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    assert_notified(&socket, path.to_str().unwrap());
}

#[cfg(target_os = "linux")]
#[test]
fn notify_socket_may_be_abstract() {
    use std::os::linux::net::SocketAddrExt;
    let name = format!("tiebeam-notify-{}", std::process::id());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    let socket = UnixDatagram::bind_addr(&address).unwrap();
    assert_notified(&socket, &format!("@{name}"));
}

#[test]
fn missing_service_manager_is_ignored() {
    let host = Host::new();
    let mut command = node(&host, "a@127.0.0.1", "secret", &[]);
    command.env("NOTIFY_SOCKET", "/nonexistent/notify");
    let line = Running::start(command).stderr_line();
    assert!(line.contains("/nonexistent/notify"), "{line}");
}

/// This includes the fatal error on exit.
#[test]
fn logs_are_written_as_json() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &[]);
    let json = |line: &str| -> serde_json::Value {
        serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
    };
    let join = ["--join", "a@127.0.0.1", "--log-format", "json"];
    let line = Running::start(node(&host, "b@127.0.0.1", "other", &join)).stderr_line();
    assert_eq!(json(&line)["level"], "WARN");
    assert!(line.contains("cookie"), "{line}");
    let conflict = node(&host, "a@127.0.0.1", "secret", &join[2..]).output();
    let conflict = conflict.unwrap();
    assert_eq!(conflict.status.code(), Some(1));
    let line = json(std::str::from_utf8(&conflict.stderr).unwrap());
    assert_eq!(line["level"], "ERROR");
    let message = line["fields"]["message"].as_str().unwrap();
    assert!(message.contains("already registered"), "{message}");
}
