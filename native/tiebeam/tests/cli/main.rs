//! End-to-end tests of the CLI: stdout, stderr and exit codes.
//!
//! Each test has its own epmd port, on which its first node serves epmd.

mod admin_requests;
mod clients;
mod container;
mod environment;
mod epmd;
mod kv_input;
mod log;
mod pipeline;
#[path = "../../../tiebeam_node/tests/ports/mod.rs"]
mod ports;
mod rpc;
mod service;
#[path = "../../../tiebeam_node/tests/skip/mod.rs"]
mod skip;
mod status;
mod voters;

use std::io::{BufRead, BufReader, Read};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::ports::free_port;

/// Timeout for operations that complete immediately on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A set of nodes that share an epmd port.
struct Host {
    epmd: u16,
}

impl Host {
    fn new() -> Self {
        Self { epmd: free_port() }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // The CLI would warn of the variables that replay other tests.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("TIEBEAM_") {
                command.env_remove(name);
            }
        }
        command
            .env("ERL_EPMD_PORT", self.epmd.to_string())
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs the CLI to completion.
    fn tiebeam(&self, args: &[&str]) -> Output {
        self.command(env!("CARGO_BIN_EXE_tiebeam"))
            .args(args)
            .output()
            .unwrap()
    }

    /// Starts a node and waits until it is ready.
    fn node(&self, name: &str, args: &[&str]) -> Running {
        let mut command = self.command(env!("CARGO_BIN_EXE_tiebeam"));
        command
            .args(["node", "--name", name, "--cookie", "secret"])
            .args(args)
            .env("TIEBEAM_DATA_DIR", ":memory:");
        Running::start(command)
    }

    /// Starts a BEAM node and waits until it is ready.
    fn beam(&self, name: &str) -> Running {
        let mut command = self.command("erl");
        let ready = "io:format(\"ready ~s~n\", [node()])";
        command
            .args(["-noinput", "-start_epmd", "false", "-name", name])
            .args(["-setcookie", "secret", "-eval", ready]);
        Running::start(command)
    }

    /// Reruns the CLI until it prints `expected`. Panics on timeout.
    fn until(&self, args: &[&str], expected: &str) {
        let start = Instant::now();
        loop {
            let output = self.tiebeam(args);
            if stdout(&output).trim_end() == expected {
                return;
            }
            assert!(
                start.elapsed() < TIMEOUT,
                "{args:?} prints {output:?}, not {expected}"
            );
        }
    }
}

/// A child process, killed on drop.
struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
    /// The first line of stdout.
    ready: String,
}

impl Running {
    fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let read = stdout.read_line(&mut line);
            sender.send(read.map(|_| (line, stdout)))
        });
        let read = receiver.recv_timeout(TIMEOUT);
        let Ok(Ok((ready, stdout))) = read else {
            let _ = child.kill();
            panic!("{command:?} is not ready: {read:?}");
        };
        let mut running = Self {
            child,
            stdout,
            ready,
        };
        if !running.ready.starts_with("ready ") {
            let stderr = running.stderr();
            panic!("{command:?} prints {:?} and {stderr}", running.ready);
        }
        running
    }

    /// Sends a signal. Waits for `-STOP` to take effect, because other threads keep running until
    /// one has received it.
    fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        let status = Command::new("kill").args([signal, &pid]).status();
        assert!(status.unwrap().success());
        let is_stopped = || {
            let state = Command::new("ps").args(["-ostat=", "-p", &pid]).output();
            state.unwrap().stdout.contains(&b'T')
        };
        let start = Instant::now();
        while signal == "-STOP" && !is_stopped() {
            assert!(start.elapsed() < TIMEOUT, "the program does not stop");
        }
    }

    /// Waits for the process to exit and returns its exit code.
    fn wait(&mut self) -> Option<i32> {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            assert!(start.elapsed() < TIMEOUT, "the program does not end");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills the process if it is still running, and returns its stderr without stall warnings.
    fn stderr(&mut self) -> String {
        let _ = self.child.kill();
        let mut text = String::new();
        let mut stderr = self.child.stderr.take().unwrap();
        stderr.read_to_string(&mut text).unwrap();
        let lines = text.split_inclusive('\n');
        lines.filter(|line| !is_stall_warning(line)).collect()
    }

    /// Returns the first line of stderr that is not a stall warning.
    fn stderr_line(&mut self) -> String {
        let stderr = BufReader::new(self.child.stderr.take().unwrap());
        let mut lines = stderr.lines().map(Result::unwrap);
        let line = lines.find(|line| !is_stall_warning(line));
        line.unwrap_or_default()
    }
}

/// Whether the line is a stall warning, which any node may log under load.
fn is_stall_warning(line: &str) -> bool {
    line.contains("node stalled for")
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

/// Asserts a runtime failure.
#[track_caller]
fn assert_fails(output: &Output, parts: &[&str]) {
    assert_ends(output, 1, parts);
}

/// Asserts a usage error, where nothing was attempted.
#[track_caller]
fn assert_usage_error(output: &Output, parts: &[&str]) {
    assert_ends(output, 2, parts);
}

/// Asserts the exit code, one line on stderr, an empty stdout and no panic.
#[track_caller]
fn assert_ends(output: &Output, code: i32, parts: &[&str]) {
    let stderr = std::str::from_utf8(&output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert_eq!(stdout(output), "");
    assert!(stderr.starts_with("tiebeam: "), "{stderr}");
    assert_eq!(stderr.trim_end().lines().count(), 1, "{stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    for part in parts {
        assert!(stderr.contains(part), "no {part:?} in {stderr}");
    }
}

#[track_caller]
fn assert_prints(output: &Output, line: &str) {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(stdout(output), format!("{line}\n"));
    assert!(output.stderr.is_empty(), "{output:?}");
}

// ---- node

#[test]
fn node_prints_address_and_stops_gracefully() {
    for signal in ["-TERM", "-INT"] {
        let host = Host::new();
        let mut node = host.node("a@127.0.0.1", &[]);
        let words: Vec<&str> = node.ready.trim_end().split(' ').collect();
        let ["ready", "a@127.0.0.1", port, pid] = words[..] else {
            panic!("{:?}", node.ready);
        };
        let port: u16 = port.strip_prefix("port=").unwrap().parse().unwrap();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert_eq!(pid, format!("pid={}", node.child.id()));
        node.signal(signal);
        assert_eq!(node.wait(), Some(0));
        let mut rest = String::new();
        node.stdout.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "");
        assert_eq!(node.stderr(), "");
    }
}

#[test]
fn node_binds_configured_address() {
    let host = Host::new();
    let port = free_port();
    let node = host.node("a@127.0.0.1", &["--port", &port.to_string()]);
    assert!(
        node.ready.contains(&format!("port={port} ")),
        "{}",
        node.ready
    );
}

#[test]
fn join_retries_late_peers() {
    let host = Host::new();
    let _first = host.node("a@127.0.0.1", &["--join", "b@127.0.0.1"]);
    let _second = host.node("b@127.0.0.1", &[]);
    host.until(
        &[
            "rpc",
            "b@127.0.0.1",
            "erlang",
            "nodes",
            "--cookie",
            "secret",
        ],
        "['a@127.0.0.1']",
    );
}

#[test]
fn join_list_may_include_self() {
    let host = Host::new();
    let join = ["--join", "a@127.0.0.1", "--join", "b@127.0.0.1"];
    let _nodes = ["a@127.0.0.1", "b@127.0.0.1"].map(|name| host.node(name, &join));
    let both = [("a@127.0.0.1", "alive"), ("b@127.0.0.1", "alive")];
    await_members(&host, "a@127.0.0.1", &both);
}

#[test]
fn discover_option_finds_peers() {
    let host = Host::new();
    let _first = host.node(
        "a@127.0.0.1",
        &["--discover", "static:b@127.0.0.1?interval=1"],
    );
    let _second = host.node("b@127.0.0.1", &[]);
    let _third = host.node(
        "c@127.0.0.1",
        &["--discover", "epmd:127.0.0.1?name=a*&interval=1"],
    );
    let nodes = ["rpc", "a@127.0.0.1", "erlang", "nodes"];
    host.until(
        &[&nodes[..], &["--cookie", "secret"]].concat(),
        "['b@127.0.0.1','c@127.0.0.1']",
    );
}

#[test]
fn invalid_discovery_spec_prints_hint() {
    let host = Host::new();
    for (spec, expected) in [
        (
            "mdns:app",
            "use static, epmd, hosts, dns, srv, k8s, k8s-api or gossip",
        ),
        (
            "gossip?secret-file=/nonexistent",
            "failed to read the secret file /nonexistent",
        ),
    ] {
        let node = ["node", "--name", "a@127.0.0.1", "--cookie", "secret"];
        let output = host.tiebeam(&[&node[..], &["--discover", spec]].concat());
        assert!(!output.status.success());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(expected), "{stderr}");
    }
}

#[test]
fn hidden_node_is_unlisted() {
    let host = Host::new();
    let _first = host.node("a@127.0.0.1", &[]);
    let _second = host.node("b@127.0.0.1", &["--hidden", "--join", "a@127.0.0.1"]);
    let nodes = ["rpc", "a@127.0.0.1", "erlang", "nodes", "[hidden]"];
    // The CLI's own node is also hidden.
    let start = Instant::now();
    loop {
        let output = host.tiebeam(&[&nodes[..], &["--cookie", "secret"]].concat());
        if stdout(&output).contains("'b@127.0.0.1'") {
            break;
        }
        assert!(start.elapsed() < TIMEOUT, "{output:?}");
    }
    let output = host.tiebeam(&[&nodes[..4], &["--cookie", "secret"]].concat());
    assert_prints(&output, "[]");
}

#[test]
fn node_runs_without_epmd() {
    let host = Host::new();
    let port = free_port().to_string();
    let _node = host.node("a@127.0.0.1", &["--epmd", "none", "--port", &port]);
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, host.epmd)).is_err());
}

#[test]
fn nodes_connect_by_port_without_epmd() {
    let host = Host::new();
    let port = free_port().to_string();
    let _node = host.node("a@127.0.0.1", &["--common-port", &port]);
    let ping = |args: &[&str]| {
        host.tiebeam(&[&["ping", "a@127.0.0.1", "--cookie", "secret"], args].concat())
    };
    let address = format!("a@127.0.0.1=127.0.0.1:{port}");
    for found in [["--common-port", &port], ["--address", &address]] {
        assert_pong(&ping(&found));
    }
    assert_fails(&ping(&[]), &["failed to reach epmd"]);
    let malformed = ping(&["--address", "a@127.0.0.1=9100"]);
    let stderr = String::from_utf8_lossy(&malformed.stderr);
    assert!(
        stderr.contains("expected IP:PORT, such as 127.0.0.1:9100 or [::1]:9100"),
        "{stderr}"
    );
    assert_eq!(malformed.status.code(), Some(2));
}

#[test]
fn cookie_mismatch_logs_peer_name() {
    let host = Host::new();
    let _first = host.node("a@127.0.0.1", &[]);
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args([
        "node",
        "--name",
        "b@127.0.0.1",
        "--cookie",
        "other",
        "--join",
        "a@127.0.0.1",
    ]);
    let line = Running::start(command).stderr_line();
    assert!(line.contains("WARN"), "{line}");
    assert!(line.contains("a@127.0.0.1"), "{line}");
    assert!(line.contains("cookie"), "{line}");
}

#[test]
fn fixture_call_stops_node() {
    let host = Host::new();
    let mut node = host.node("a@127.0.0.1", &["--fixture"]);
    let output = host.tiebeam(&[
        "rpc",
        "a@127.0.0.1",
        "fixture",
        "stop",
        "--cookie",
        "secret",
    ]);
    assert_prints(&output, "ok");
    assert_eq!(node.wait(), Some(0));
}

#[test]
fn startup_failure_reports_reason() {
    let host = Host::new();
    let _first = host.node("a@127.0.0.1", &[]);
    let node = |name, args: &[&str]| {
        host.tiebeam(&[&["node", "--cookie", "secret", "--name", name], args].concat())
    };
    assert_fails(
        &node("a@127.0.0.1", &[]),
        &["'a'", "already registered", "another name"],
    );
    assert_usage_error(&node("a", &[]), &["'a'", "alive@host"]);
    assert_usage_error(&node("a b@127.0.0.1", &[]), &["offset 1", "letters"]);
    let join = ["--join", "b@short"];
    assert_usage_error(&node("c@127.0.0.1", &join), &["b@short", "-name", "-sname"]);
    let tls = ["--tls-ca", "/nonexistent/ca.pem"];
    assert_usage_error(&node("c@127.0.0.1", &tls), &["/nonexistent/ca.pem"]);
    let occupied = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = occupied.local_addr().unwrap().port().to_string();
    assert_fails(
        &node("c@127.0.0.1", &["--port", &port]),
        &[&port, "in use", "another port"],
    );
    assert_fails(
        &node("c@127.0.0.1", &["--epmd", "serve"]),
        &["epmd", &host.epmd.to_string(), "ERL_EPMD_PORT"],
    );
    let empty_host = Host::new();
    let client = ["node", "--name", "a@127.0.0.1", "--cookie", "c"];
    assert_fails(
        &empty_host.tiebeam(&[&client[..], &["--epmd", "client"]].concat()),
        &[
            "failed to reach epmd",
            &empty_host.epmd.to_string(),
            "epmd -daemon",
        ],
    );
}

#[test]
fn missing_cookie_prints_hint() {
    let host = Host::new();
    let name = ["node", "--name", "a@127.0.0.1"];
    let missing = Directory::new();
    let file = missing.0.to_str().unwrap();
    assert_usage_error(
        &host.tiebeam(&[&name[..], &["--cookie-file", file]].concat()),
        &[file, "No such file"],
    );
    assert_usage_error(
        &host.tiebeam(&[&name[..], &["--cookie", ""]].concat()),
        &["cookie", "empty"],
    );
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command
        .args(name)
        .env("HOME", file)
        .env_remove("XDG_CONFIG_HOME");
    let output = command.output().unwrap();
    assert_usage_error(&output, &[".erlang.cookie", "--cookie"]);
}

// ---- ping and rpc

/// Asserts output such as `pong (1.2 ms)`.
#[track_caller]
fn assert_pong(output: &Output) {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let time = stdout(output)
        .strip_prefix("pong (")
        .and_then(|rest| rest.strip_suffix(" ms)\n"));
    let milliseconds: f64 = time.expect("pong (T ms)").parse().unwrap();
    assert!(milliseconds > 0.0 && milliseconds < 5_000.0);
}

#[test]
fn ping_reaches_node() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &[]);
    assert_pong(&host.tiebeam(&["ping", "a@127.0.0.1", "--cookie", "secret"]));
}

/// Every command that prints data supports `--json`.
#[test]
fn commands_support_json_output() {
    let host = Host::new();
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(["node", "--name", "a@127.0.0.1", "--cookie", "secret"]);
    command.args(["--http", "127.0.0.1:0", "--json"]);
    let mut a = Json::start(command);
    let ready = a.next();
    assert_eq!(ready["node"], "a@127.0.0.1");
    assert_eq!(ready["pid"], a.child.id());
    assert!(ready["port"].as_u64() > Some(0), "{ready}");
    let http = ready["http"].as_str().unwrap();
    assert!(http.starts_with("http://127.0.0.1:"), "{ready}");

    let json = |args: &[&str]| -> serde_json::Value {
        let output = host.tiebeam(&[args, &["--json", "--cookie", "secret"]].concat());
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let pong = json(&["ping", "a@127.0.0.1"]);
    assert_eq!(pong["node"], "a@127.0.0.1");
    assert!(pong["round_trip"].as_u64() > Some(0), "{pong}");
    let value = json(&["rpc", "a@127.0.0.1", "erlang", "node"]);
    assert_eq!(value, serde_json::json!({"value": "'a@127.0.0.1'"}));

    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(["watch", "a@127.0.0.1", "--cookie", "secret", "--json"]);
    let event = Json::start(command).next();
    assert!(event["seconds"].is_f64(), "{event}");
    let fields = ["event", "node", "details"].map(|key| event[key].as_str().unwrap());
    assert_eq!(fields, ["alive", "a@127.0.0.1", "(rust)"]);
}

/// A child process that prints JSON lines, killed on drop.
struct Json {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Json {
    fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            let lines = stdout.lines().map_while(Result::ok);
            lines.into_iter().try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    #[track_caller]
    fn next(&mut self) -> serde_json::Value {
        let line = self.lines.recv_timeout(TIMEOUT).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
    }
}

impl Drop for Json {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn completions_cover_commands_and_options() {
    for shell in ["bash", "zsh", "fish"] {
        let output = Host::new().tiebeam(&["completions", shell]);
        assert!(output.status.success(), "{output:?}");
        let script = stdout(&output);
        assert!(script.contains("stepdown") && script.contains("data-dir"));
    }
}

#[test]
fn ping_reaches_short_name() {
    let host = Host::new();
    let _node = host.node("a@localhost", &[]);
    assert_pong(&host.tiebeam(&["ping", "a@localhost", "--cookie", "secret"]));
}

#[test]
fn failed_ping_reports_reason() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &[]);
    let ping = |node, cookie| host.tiebeam(&["ping", node, "--cookie", cookie]);
    assert_fails(
        &ping("a@127.0.0.1", "other"),
        &["a@127.0.0.1", "cookie mismatch", "the same cookie"],
    );
    assert_fails(
        &ping("nobody@127.0.0.1", "secret"),
        &["'nobody'", "start 'nobody@127.0.0.1'"],
    );
    assert_fails(
        &ping("a@host.invalid", "secret"),
        &["host.invalid", "failed to resolve host"],
    );
    assert_usage_error(&ping("a", "secret"), &["'a'", "alive@host"]);
    let empty_host = Host::new();
    assert_fails(
        &empty_host.tiebeam(&["ping", "a@127.0.0.1", "--cookie", "secret"]),
        &["failed to reach epmd", "ERL_EPMD_PORT"],
    );
}

#[test]
fn ping_of_hung_node_times_out() {
    let host = Host::new();
    let node = host.node("a@127.0.0.1", &[]);
    // Freeze a node that does not serve epmd, or the lookup would hang too.
    let hanging = host.node("b@127.0.0.1", &[]);
    hanging.signal("-STOP");
    let output = host.tiebeam(&[
        "ping",
        "b@127.0.0.1",
        "--timeout",
        "1",
        "--cookie",
        "secret",
    ]);
    assert_fails(&output, &["no reply within 1s"]);
    drop(node);
}

#[test]
fn rpc_prints_erlang_syntax() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &["--fixture"]);
    let rpc = |module, function, args| {
        let call = ["rpc", "a@127.0.0.1", module, function, args];
        host.tiebeam(&[&call[..], &["--cookie", "secret"]].concat())
    };
    assert_prints(&rpc("erlang", "node", "[]"), "'a@127.0.0.1'");
    assert_prints(
        &rpc("fixture", "add", "[1, 16#ffffffffffffffff]"),
        "18446744073709551616",
    );
    let request = "[echo, #{a => <<\"b\">>, \"c\" => [1.5, {'X'}|y]}, 5000]";
    assert_prints(
        &rpc("fixture", "call", request),
        "#{a => <<\"b\">>,\"c\" => [1.5,{'X'}|y]}",
    );
}

#[test]
fn failed_rpc_reports_reason() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &["--fixture"]);
    let rpc_within = |seconds, module, function, args| {
        let call = ["rpc", "a@127.0.0.1", module, function, args];
        host.tiebeam(&[&call[..], &["--cookie", "secret", "--timeout", seconds]].concat())
    };
    let rpc = |module, function, args| rpc_within("20", module, function, args);
    assert_usage_error(&rpc("fixture", "add", "[1, 2"), &["offset 5", "end of"]);
    assert_usage_error(&rpc("fixture", "add", "{1, 2}"), &["list", "'[{1,2}]'"]);
    assert_fails(
        &rpc("fixture", "add", "[1, a]"),
        &["badarith", "{fixture,add,2,[]}"],
    );
    assert_fails(
        &rpc("fixture", "add", "[1]"),
        &["undef", "{fixture,add,[1],[]}"],
    );
    assert_fails(&rpc("fixture", "throw", "[ball]"), &["threw ball"]);
    assert_fails(&rpc("fixture", "exit", "[{bye, 1}]"), &["exited: {bye,1}"]);
    let slow = rpc_within("1", "fixture", "sleep", "[60000]");
    assert_fails(&slow, &["no reply within 1s"]);
}

#[test]
fn commands_reach_beam_node() {
    let host = Host::new();
    let _epmd = host.node("epmd@127.0.0.1", &[]);
    let _beam = host.beam("beam@127.0.0.1");
    let cookie = ["--cookie", "secret"];
    assert_pong(&host.tiebeam(&[&["ping", "beam@127.0.0.1"][..], &cookie].concat()));
    let rpc = |module, function, args| {
        let call = ["rpc", "beam@127.0.0.1", module, function, args];
        host.tiebeam(&[&call[..], &cookie].concat())
    };
    assert_prints(&rpc("lists", "reverse", "[\"abc\"]"), "\"cba\"");
    // The function's output is forwarded to the CLI, which prints it.
    let output = rpc("io", "format", "[\"hello ~p~n\", [[x]]]");
    assert_prints(&output, "hello [x]\nok");
    // The caller was a hidden node, and has disconnected.
    assert_prints(&rpc("erlang", "nodes", "[]"), "[]");
    assert_fails(
        &rpc("lists", "nope", "[]"),
        &["undef", "{lists,nope,[],[]}"],
    );
    assert_fails(
        &host.tiebeam(&["ping", "beam@127.0.0.1", "--cookie", "other"]),
        &["cookie mismatch"],
    );
}

// ---- the cluster

/// Parses the JSON member list, omitting fields that vary between runs.
fn members(output: &Output) -> Vec<(String, String, String)> {
    let Ok(serde_json::Value::Array(members)) = serde_json::from_slice(&output.stdout) else {
        return Vec::new();
    };
    let text = |member: &serde_json::Value, key| member[key].as_str().unwrap().to_owned();
    members
        .iter()
        .map(|member| {
            assert!(member["creation"].is_u64() && member["incarnation"].is_u64());
            (
                text(member, "node"),
                text(member, "kind"),
                text(member, "status"),
            )
        })
        .collect()
}

/// Waits until `node` lists exactly these Rust nodes, with these statuses.
#[track_caller]
fn await_members(host: &Host, node: &str, expected: &[(&str, &str)]) {
    let expected: Vec<_> = expected
        .iter()
        .map(|(node, status)| ((*node).into(), "rust".into(), (*status).into()))
        .collect();
    let start = Instant::now();
    loop {
        let output = host.tiebeam(&["members", node, "--json", "--cookie", "secret"]);
        let members = members(&output);
        if members == expected {
            return;
        }
        assert!(
            start.elapsed() < TIMEOUT,
            "{members:?}, not {expected:?}: {output:?}"
        );
    }
}

#[test]
fn members_tracks_joins_leaves_and_crashes() {
    let host = Host::new();
    let fast = ["--profile", "fast", "--join"];
    let _a = host.node("a@127.0.0.1", &fast[..2]);
    let mut b = host.node("b@127.0.0.1", &[&fast[..], &["a@127.0.0.1"]].concat());
    let c = host.node("c@127.0.0.1", &[&fast[..], &["b@127.0.0.1"]].concat());
    let all = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    for node in all {
        await_members(&host, node, &all.map(|node| (node, "alive")));
    }
    let table = host.tiebeam(&["members", "a@127.0.0.1", "--cookie", "secret"]);
    let words: Vec<Vec<&str>> = stdout(&table)
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(
        words[0],
        [
            "NODE",
            "KIND",
            "STATUS",
            "ROUND",
            "TRIP",
            "CREATION",
            "INCARNATION",
            "METADATA"
        ]
    );
    assert_eq!(words[1][..3], ["a@127.0.0.1", "rust", "alive"]);
    assert_eq!(words.len(), 4);

    b.signal("-TERM");
    assert_eq!(b.wait(), Some(0));
    c.signal("-KILL");
    let after_leave = [(all[0], "alive"), (all[1], "left"), (all[2], "dead")];
    await_members(&host, all[0], &after_leave);
}

/// `tiebeam watch`, line by line.
struct Watch {
    running: Child,
    lines: mpsc::Receiver<String>,
}

impl Watch {
    fn start(host: &Host, args: &[&str]) -> Self {
        let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
        command.arg("watch").args(args).args(["--cookie", "secret"]);
        let mut running = command.spawn().unwrap();
        let stdout = BufReader::new(running.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self { running, lines }
    }

    /// Waits for this line, ignoring its timestamp.
    #[track_caller]
    fn until(&self, expected: &str) {
        self.until_one_of(&[expected]);
    }

    /// Waits for an event with this prefix.
    #[track_caller]
    fn until_begin(&self, expected: &str) {
        loop {
            let line = self.lines.recv_timeout(TIMEOUT);
            let line = line.unwrap_or_else(|_| panic!("never printed: {expected}"));
            let (_, event) = line.trim_start().split_once(' ').unwrap();
            if event.starts_with(expected) {
                return;
            }
        }
    }

    #[track_caller]
    fn until_one_of(&self, expected: &[&str]) {
        let mut others = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(TIMEOUT) {
            let (_, event) = line.trim_start().split_once(' ').unwrap();
            if expected.contains(&event) {
                return;
            }
            others.push(line);
        }
        panic!("no {expected:?} among {others:?}");
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.running.kill();
        let _ = self.running.wait();
    }
}

#[test]
fn watch_prints_members_and_events() {
    let host = Host::new();
    let mut a = host.node("a@127.0.0.1", &["--profile", "fast"]);
    let watch = Watch::start(&host, &["a@127.0.0.1"]);
    watch.until("alive a@127.0.0.1 (rust)");
    let join = ["--profile", "fast", "--join", "a@127.0.0.1"];
    let b = host.node(
        "b@127.0.0.1",
        &[&join[..], &["--metadata", "zone 1"]].concat(),
    );
    watch.until("up b@127.0.0.1 (rust)");
    let table = host.tiebeam(&["members", "a@127.0.0.1", "--cookie", "secret"]);
    assert!(stdout(&table).contains("  zone 1\n"), "{table:?}");
    let mut counted = Watch::start(&host, &["a@127.0.0.1", "--count", "1"]);
    counted.until("alive b@127.0.0.1 (rust)");
    b.signal("-TERM");
    // Exactly one event. Under load, it may be an unrelated one.
    assert!(counted.lines.recv_timeout(TIMEOUT).is_ok(), "no event");
    assert!(counted.running.wait().unwrap().success());
    assert_eq!(counted.lines.iter().count(), 0);
    watch.until("left b@127.0.0.1 (rust)");

    // The watch exits when its member does.
    a.signal("-TERM");
    watch.until("left a@127.0.0.1 (rust)");
    assert_eq!(a.wait(), Some(0));
    let mut watch = watch;
    let mut stderr = String::new();
    let status = watch.running.wait().unwrap();
    let pipe = watch.running.stderr.as_mut().unwrap();
    pipe.read_to_string(&mut stderr).unwrap();
    assert_eq!(status.code(), Some(1));
    assert!(stderr.contains("a@127.0.0.1"), "{stderr}");
}

#[test]
fn watch_rejects_non_member() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &["--no-cluster"]);
    assert_fails(
        &host.tiebeam(&["watch", "a@127.0.0.1", "--cookie", "secret"]),
        &["a@127.0.0.1 is not a cluster member"],
    );
}

/// Freezes a node of this kind. The survivors must declare it dead, disconnect from it alone, and
/// see it return when it thaws. The simulator checks the detection time, in virtual time.
#[track_caller]
fn assert_frozen_is_dead(host: &Host, survivors: [&str; 2], frozen: (&str, &Running), kind: &str) {
    let (name, node) = frozen;
    let [alive, up, down] =
        ["alive", "up", "down"].map(|status| format!("{status} {name} ({kind})"));
    let watches = survivors.map(|survivor| Watch::start(host, &[survivor]));
    for watch in &watches {
        watch.until_one_of(&[&alive, &up]);
    }
    // Both are connected to it, so both have to reach a verdict.
    let pairs = [(survivors[0], survivors[1]), (survivors[1], survivors[0])];
    let connected = |extra: &str| {
        for (survivor, other) in pairs {
            let rpc_args = ["rpc", survivor, "erlang", "nodes", "--cookie", "secret"];
            host.until(&rpc_args, &format!("['{other}'{extra}]"));
        }
    };
    connected(&format!(",'{name}'"));
    node.signal("-STOP");
    for watch in &watches {
        watch.until(&down);
    }
    connected("");
    node.signal("-CONT");
    for watch in &watches {
        watch.until(&up);
    }
}

#[test]
fn frozen_rust_node_dies_and_rejoins() {
    let host = Host::new();
    let join = ["--profile", "fast", "--join", "a@127.0.0.1"];
    let _a = host.node("a@127.0.0.1", &join[..2]);
    let _b = host.node("b@127.0.0.1", &join);
    let c = host.node("c@127.0.0.1", &join);
    let survivors = ["a@127.0.0.1", "b@127.0.0.1"];
    assert_frozen_is_dead(&host, survivors, ("c@127.0.0.1", &c), "rust");
}

#[test]
fn frozen_plain_node_dies_and_rejoins() {
    let host = Host::new();
    let join = ["--profile", "fast", "--join", "a@127.0.0.1"];
    let _a = host.node("a@127.0.0.1", &join[..2]);
    let _b = host.node("b@127.0.0.1", &join);
    let plain = host.beam("p@127.0.0.1");
    let survivors = ["a@127.0.0.1", "b@127.0.0.1"];
    for survivor in survivors {
        let node = format!("['{survivor}']");
        let connect = ["rpc", "p@127.0.0.1", "net_kernel", "connect_node", &node];
        host.until(&[&connect[..], &["--cookie", "secret"]].concat(), "true");
    }
    assert_frozen_is_dead(&host, survivors, ("p@127.0.0.1", &plain), "plain");
}

/// Calls a member over distribution, as a plain node would.
fn call(host: &Host, member: &str, request: &tiebeam_node::Term) -> tiebeam_node::Term {
    use tiebeam_node::{Config, Cookie, EpmdMode, Node};
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let config = Config::new("asker@127.0.0.1", Cookie::new("secret"))
            .hidden(true)
            .listen(Ipv4Addr::LOCALHOST.into())
            .epmd(EpmdMode::LookUpOnly, host.epmd);
        let node = Node::start(config).await.unwrap();
        let reply = node.call_term(("tiebeam", member), request.clone(), TIMEOUT);
        let reply = reply.await.unwrap();
        node.stop().await;
        reply
    })
}

#[test]
fn registrations_disappear_with_killed_node() {
    let host = Host::new();
    let fast = ["--profile", "fast", "--join", "a@127.0.0.1"];
    let a = "a@127.0.0.1";
    let _a = host.node(a, &fast[..2]);
    let b = host.node("b@127.0.0.1", &fast);
    for node in [a, "b@127.0.0.1"] {
        let alive = [(a, "alive"), ("b@127.0.0.1", "alive")];
        await_members(&host, node, &alive);
    }
    let cookie = ["--cookie", "secret"];
    let whereis = ["rpc", "b@127.0.0.1", "erlang", "whereis", "[tiebeam]"];
    let pid = host.tiebeam(&[&whereis[..], &cookie].concat());
    let pid = stdout(&pid).trim().to_owned();
    for request in [
        format!("{{register, default, <<\"db\">>, {pid}, #{{zone => 1}}}}"),
        format!("{{register, other, hidden, {pid}}}"),
        format!("{{join, default, workers, {pid}}}"),
        format!("{{join, other, hidden, {pid}}}"),
        format!("{{join, default, {{tiebeam, own}}, {pid}}}"),
    ] {
        let request = tiebeam_node::Term::parse(&request).unwrap();
        assert!(call(&host, "b@127.0.0.1", &request).is_atom("ok"));
    }

    let json = |name: &str, meta: &str| {
        format!(r#"[{{"name":"{name}","node":"b@127.0.0.1","pid":"{pid}","meta":"{meta}"}}]"#)
    };
    let names = [&["names", a, "--json"][..], &cookie].concat();
    let groups = [&["groups", a, "--json"][..], &cookie].concat();
    let db = json(r#"<<\"db\">>"#, "#{zone => 1}");
    let hidden = json("hidden", "nil").replace("[{", r#",{"scope":"other","#);
    host.until(&names, &(db.trim_end_matches(']').to_owned() + &hidden));
    host.until(&[&names[..], &["--scope", "default"]].concat(), &db);
    let workers = json("workers", "nil");
    host.until(
        &groups,
        &(workers.trim_end_matches(']').to_owned() + &hidden),
    );
    let other = [&groups[..], &["--scope", "other"]].concat();
    host.until(&other, &json("hidden", "nil"));
    let other = [&names[..], &["--scope", "other"]].concat();
    host.until(&other, &json("hidden", "nil"));
    let table = host.tiebeam(&[&["names", a][..], &cookie].concat());
    let mut lines = stdout(&table).lines().map(str::split_whitespace);
    let heads = ["NAME", "NODE", "PID", "METADATA", "SCOPE"];
    assert!(lines.next().unwrap().eq(heads));
    let row = [
        "<<\"db\">>",
        "b@127.0.0.1",
        &pid,
        "#{zone",
        "=>",
        "1}",
        "default",
    ];
    assert!(lines.next().unwrap().eq(row), "{table:?}");
    let row = ["hidden", "b@127.0.0.1", &pid, "nil", "other"];
    assert!(lines.next().unwrap().eq(row), "{table:?}");

    b.signal("-KILL");
    host.until(&names, "[]");
    host.until(&groups, "[]");
    let output = host.tiebeam(&["names", "b@127.0.0.1", "--cookie", "secret"]);
    assert_fails(&output, &["b@127.0.0.1"]);
}

/// A node without Tiebeam can register through any member, which then monitors the process.
#[test]
fn plain_node_registration_replicates() {
    let host = Host::new();
    let fast = ["--profile", "fast", "--join", "a@127.0.0.1"];
    let (a, b, p) = ("a@127.0.0.1", "b@127.0.0.1", "p@127.0.0.1");
    let _a = host.node(a, &fast[..2]);
    let _b = host.node(b, &fast);
    let plain = host.beam(p);
    for node in [a, b] {
        await_members(&host, node, &[(a, "alive"), (b, "alive")]);
    }
    let cookie = ["--cookie", "secret"];
    let rpc = |module: &str, function: &str, args: &str| {
        let output = host.tiebeam(&[&["rpc", p, module, function, args][..], &cookie].concat());
        assert!(output.stderr.is_empty(), "{output:?}");
        stdout(&output).trim().to_owned()
    };
    let call = |member: &str, request: String| {
        let args = format!("[{{tiebeam, '{member}'}}, {request}]");
        rpc("gen_server", "call", &args)
    };
    let pid = rpc("erlang", "whereis", "[init]");
    let registered = call(a, format!("{{register, default, <<\"db\">>, {pid}}}"));
    assert_eq!(registered, "ok");
    let names = [&["names", b, "--json"][..], &cookie].concat();
    let name = r#"<<\"db\">>"#;
    host.until(
        &names,
        &format!(r#"[{{"name":"{name}","node":"{p}","pid":"{pid}","meta":"nil"}}]"#),
    );
    let whereis = || "{whereis, default, <<\"db\">>}".to_owned();
    assert_eq!(call(b, whereis()), pid);
    let other = rpc("erlang", "whereis", "[kernel_sup]");
    let conflict = call(b, format!("{{register, default, <<\"db\">>, {other}}}"));
    assert_eq!(conflict, format!("{{error,{{taken,{pid}}}}}"));
    let foreign = host.tiebeam(&[
        "rpc",
        a,
        "erlang",
        "whereis",
        "[tiebeam]",
        "--cookie",
        "secret",
    ]);
    let foreign = stdout(&foreign).trim();
    let refused = call(b, format!("{{register, default, other, {foreign}}}"));
    assert!(refused.starts_with("{error,{invalid,"), "{refused}");
    let long = "x".repeat(2000);
    let refused = call(a, format!("{{register, default, <<\"{long}\">>, {pid}}}"));
    assert!(refused.contains("the limit is 1024"), "{refused}");

    // The plain node's `global` names are visible on all connected nodes.
    assert_eq!(
        rpc("global", "register_name", &format!("[counter, {pid}]")),
        "yes"
    );
    let args = format!("[{{tiebeam, '{b}'}}, {{whereis, global, counter}}]");
    let whereis = ["rpc", p, "gen_server", "call", args.as_str()];
    host.until(&[&whereis[..], &cookie].concat(), &pid);

    plain.signal("-KILL");
    host.until(&names, "[]");
}

/// A temporary directory, removed on drop.
struct Directory(
    std::path::PathBuf,
    #[expect(dead_code, reason = "a guard")] tempfile::TempDir,
);

impl Directory {
    fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        Self(parent.path().join("data"), parent)
    }
}

/// Starts three voters with data directories.
fn voters(host: &Host, directory: &Directory) -> Vec<Running> {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let start = |name: &&str| {
        let data = directory.0.join(name);
        let mut args = vec!["--voters", "a@127.0.0.1,b@127.0.0.1,c@127.0.0.1"];
        args.extend(["--data-dir", data.to_str().unwrap()]);
        for other in names.iter().filter(|other| *other != name) {
            args.extend(["--join", other]);
        }
        host.node(name, &args)
    };
    names.iter().map(start).collect()
}

/// Waits for a leader other than `except`, and returns it.
fn await_leader(host: &Host, node: &str, except: Option<&str>) -> String {
    let start = Instant::now();
    loop {
        let output = host.tiebeam(&["leader", node, "--json", "--cookie", "secret"]);
        let leadership: serde_json::Value = serde_json::from_str(stdout(&output)).unwrap();
        match leadership["leader"].as_str() {
            Some(leader) if Some(leader) != except => {
                assert!(leadership["term"].as_u64().unwrap() > 0, "{leadership}");
                return leader.to_owned();
            }
            _ => assert!(start.elapsed() < 3 * TIMEOUT, "no leader: {leadership}"),
        }
    }
}

/// Retries the command until it succeeds, because an election may be in progress.
fn succeeds(host: &Host, args: &[&str]) -> Output {
    let start = Instant::now();
    loop {
        let output = host.tiebeam(&[args, &["--cookie", "secret"]].concat());
        if output.status.success() {
            return output;
        }
        assert!(start.elapsed() < 3 * TIMEOUT, "{args:?}: {output:?}");
    }
}

#[test]
fn keys_survive_failover_and_restart() {
    let (host, directory) = (Host::new(), Directory::new());
    // Serves epmd, and outlives the others.
    let _epmd = host.node("epmd@127.0.0.1", &["--no-cluster"]);
    let mut nodes = voters(&host, &directory);
    let [a, b, c] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let leader = await_leader(&host, a, None);
    let watch = Watch::start(&host, &[b]);
    watch.until_begin("leader ");
    let put = succeeds(&host, &["kv", a, "put", "user:1", "Alice"]);
    let revision: u64 = stdout(&put).trim().parse().unwrap();
    succeeds(&host, &["kv", b, "put", "user:2", "{bob, 7}", "--term"]);
    assert_eq!(
        stdout(&succeeds(&host, &["kv", c, "get", "user:1"])),
        "Alice"
    );
    let list = succeeds(&host, &["kv", b, "list", "user:", "--json"]);
    let rows: serde_json::Value = serde_json::from_str(stdout(&list)).unwrap();
    let alice =
        serde_json::json!({"key": "user:1", "value": "<<\"Alice\">>", "revision": revision});
    assert_eq!(rows[0], alice);
    assert_eq!(
        (&rows[1]["value"], &rows[2]),
        (&"{bob,7}".into(), &serde_json::Value::Null)
    );
    let locks = host.tiebeam(&["locks", a, "--cookie", "secret"]);
    assert_prints(&locks, "NAME  TOKEN  NODE  PID  METADATA");

    let dead = nodes.iter().position(|node| node.ready.contains(&leader));
    let dead = nodes.swap_remove(dead.unwrap());
    dead.signal("-KILL");
    drop(dead);
    let survivor = [a, b].into_iter().find(|node| *node != leader).unwrap();
    await_leader(&host, survivor, Some(&leader));
    succeeds(&host, &["kv", survivor, "put", "user:3", "Carol"]);
    // Without a quorum, the write is not acknowledged and the CLI fails.
    let other = nodes.iter().position(|node| !node.ready.contains(survivor));
    nodes.swap_remove(other.unwrap()).signal("-KILL");
    let no_quorum = host.tiebeam(&[
        "kv", survivor, "put", "user:4", "Dave", "--cookie", "secret",
    ]);
    assert_eq!(no_quorum.status.code(), Some(1), "{no_quorum:?}");

    nodes.clear();
    let _nodes = voters(&host, &directory);
    await_leader(&host, a, None);
    let carol = succeeds(&host, &["kv", a, "get", "user:3"]);
    assert_eq!(stdout(&carol).trim_end(), "Carol");
    succeeds(&host, &["kv", c, "delete", "user:1"]);
    let deleted = host.tiebeam(&["kv", b, "get", "user:1", "--cookie", "secret"]);
    assert_fails(&deleted, &["key \"user:1\" not found"]);
}

/// A format width above 65,535 would panic.
#[test]
fn large_value_is_truncated_except_in_json() {
    let host = Host::new();
    let a = "a@127.0.0.1";
    let _a = host.node(a, &["--voters", a]);
    let large = "x".repeat(100_000);
    succeeds(&host, &["kv", a, "put", "large", &large]);
    succeeds(&host, &["kv", a, "put", "small", "y\nz"]);
    let list = succeeds(&host, &["kv", a, "list"]);
    let lines: Vec<&str> = stdout(&list).lines().collect();
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(lines[1].starts_with("large ") && lines[1].ends_with("xxx…"));
    assert!(lines[1].chars().count() < 200, "{}", lines[1]);
    let list = succeeds(&host, &["kv", a, "list", "--json"]);
    let rows: serde_json::Value = serde_json::from_str(stdout(&list)).unwrap();
    assert_eq!(rows[0]["value"], format!("<<\"{large}\">>"));
    assert_eq!(stdout(&succeeds(&host, &["kv", a, "get", "large"])), large);
}

#[test]
fn operator_transfers_leadership_and_moves_partitions() {
    let (host, directory) = (Host::new(), Directory::new());
    // Serves epmd, and outlives the others.
    let _epmd = host.node("epmd@127.0.0.1", &["--no-cluster"]);
    let [a, b, c] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let start = |name: &str| {
        let data = directory.0.join(name);
        let voters = ["--voters", "a@127.0.0.1,b@127.0.0.1,c@127.0.0.1"];
        let mut args = vec!["--fixture", "--data-dir", data.to_str().unwrap()];
        args.extend(voters);
        for other in [a, b, c].iter().filter(|other| **other != name) {
            args.extend(["--join", other]);
        }
        host.node(name, &args)
    };
    let _nodes = [a, b, c].map(start);
    let leader = await_leader(&host, a, None);
    let other = [a, b, c].into_iter().find(|node| *node != leader).unwrap();
    let start = Instant::now();
    while await_leader(&host, c, None) != other {
        // An election may be in progress, or the target may still be catching up.
        let output = host.tiebeam(&["stepdown", a, "--to", other, "--cookie", "secret"]);
        assert!(start.elapsed() < 3 * TIMEOUT, "{output:?}");
    }
    let missing = host.tiebeam(&[
        "stepdown",
        a,
        "--to",
        "nobody@127.0.0.1",
        "--cookie",
        "secret",
    ]);
    assert_fails(&missing, &["nobody@127.0.0.1 is not a voter"]);

    // The fixture's rings report to a process. Use one that ignores the reports.
    let whereis = host.tiebeam(&[
        "rpc",
        "epmd@127.0.0.1",
        "erlang",
        "whereis",
        "[rex]",
        "--cookie",
        "secret",
    ]);
    let pid = stdout(&whereis).trim().to_owned();
    for node in [a, b] {
        let args = format!("[<<\"users\">>, 4, {pid}]");
        succeeds(&host, &["rpc", node, "fixture", "take_part", &args]);
    }
    let rings = || -> serde_json::Value {
        let output = host.tiebeam(&["rings", c, "--json", "--cookie", "secret"]);
        serde_json::from_str(stdout(&output)).unwrap()
    };
    let until = |kind: &str, test: &dyn Fn(&serde_json::Value) -> bool| {
        let start = Instant::now();
        while !test(&rings()) {
            assert!(start.elapsed() < 3 * TIMEOUT, "{kind}: {}", rings());
        }
    };
    until("both take part", &|rings| {
        rings.as_array().unwrap().len() == 2
    });
    let ok = |node: &str| format!("ring <<\"users\">> on {node}: ok");
    assert_prints(
        &succeeds(&host, &["weight", a, "300", "--ring", "users"]),
        &ok(a),
    );
    assert_prints(
        &succeeds(&host, &["label", b, "zone=b", "disk=ssd"]),
        &ok(b),
    );
    until("labels", &|rings| rings[1]["labels"]["disk"] == "ssd");
    succeeds(&host, &["label", b, "disk-"]);
    assert_prints(
        &succeeds(&host, &["move", c, "ring", "users", "2", "--to", b]),
        &ok(b),
    );
    let json = succeeds(&host, &["cordon", b, "--json"]);
    assert_prints(
        &json,
        &format!(r#"[{{"kind":"ring","name":"<<\"users\">>","node":"{b}"}}]"#),
    );
    let expected = serde_json::json!([
        {"name": "<<\"users\">>", "node": a, "state": "open", "weight": 300, "labels": {}, "pinned": []},
        {"name": "<<\"users\">>", "node": b, "state": "cordoned", "weight": 100, "labels": {"zone": "b"}, "pinned": [2]},
    ]);
    // The split of the partitions depends on how many had moved before the cordon.
    until("what they say", &|rings| {
        let mut rings = rings.clone();
        let rows = rings.as_array_mut().unwrap().iter_mut();
        let counts = rows.map(|row| row.as_object_mut()?.remove("partitions")?.as_u64());
        let total: Option<u64> = counts.sum();
        total == Some(4) && rings == expected
    });
    let moved = host.tiebeam(&[
        "move", c, "ring", "users", "3", "--to", b, "--cookie", "secret",
    ]);
    assert_fails(&moved, &["cordoned"]);
    succeeds(&host, &["uncordon", b]);
    succeeds(&host, &["rebalance", c, "ring", "users"]);
    assert_prints(&succeeds(&host, &["drain", b, "--timeout", "30"]), &ok(b));
    until("the drain", &|rings| rings[1]["state"] == "draining");
    for args in [
        &["cordon", c][..],
        &["rebalance", a, "pool", "users"],
        &["move", a, "ring", "users", "0", "--to", b],
        &["label", a, "zone"],
    ] {
        let output = host.tiebeam(&[args, &["--cookie", "secret"]].concat());
        assert!(!output.status.success(), "{args:?}");
    }
    assert_prints(&succeeds(&host, &["uncordon", b]), &ok(b));
    until("the uncordon", &|rings| rings[1]["state"] == "open");
    let pools = host.tiebeam(&["pools", a, "--cookie", "secret"]);
    assert_prints(&pools, "POOL  NODE  STATE  WEIGHT  LABELS  PINNED");
}

#[test]
fn kv_requires_voters() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &[]);
    let leader = host.tiebeam(&["leader", "a@127.0.0.1", "--cookie", "secret"]);
    assert_eq!(stdout(&leader), "none, as far as a@127.0.0.1 knows\n");
    assert_eq!(leader.status.code(), Some(1));
    let leader = host.tiebeam(&["leader", "a@127.0.0.1", "--json", "--cookie", "secret"]);
    assert_eq!(stdout(&leader), "{\"leader\":null,\"term\":null}\n");
    assert_eq!(leader.status.code(), Some(1));
    let put = host.tiebeam(&["kv", "a@127.0.0.1", "put", "k", "v", "--cookie", "secret"]);
    assert_fails(&put, &["a@127.0.0.1", "--voters"]);
    let node = [
        "node",
        "--name",
        "b@127.0.0.1",
        "--cookie",
        "secret",
        "--data-dir",
        "/nowhere",
    ];
    assert_usage_error(&host.tiebeam(&node), &["requires voters"]);
}

#[test]
fn commands_reject_non_member() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &["--no-cluster"]);
    assert_fails(
        &host.tiebeam(&["members", "a@127.0.0.1", "--cookie", "secret"]),
        &["a@127.0.0.1 is not a cluster member", "tiebeam"],
    );
}

#[test]
fn different_clusters_stay_separate() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &[]);
    let join = ["--cluster-id", "blue", "--join", "a@127.0.0.1"];
    let mut b = host.node("b@127.0.0.1", &join);
    let line = b.stderr_line();
    assert!(line.contains("another cluster"), "{line}");
    await_members(&host, "a@127.0.0.1", &[("a@127.0.0.1", "alive")]);
    await_members(&host, "b@127.0.0.1", &[("b@127.0.0.1", "alive")]);
}

// ---- the demo

/// Asserts that the demo prints `parts` as plain text, passes its checks and logs no errors.
#[track_caller]
fn assert_shows(output: &Output, parts: &[&str]) {
    let text = stdout(output);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.lines().all(is_stall_warning), "{output:?}");
    assert!(!text.contains(['✗', '\x1b']), "{text}");
    for part in parts {
        assert!(text.contains(part), "no {part:?} in\n{text}");
    }
}

#[test]
fn demo_runs_without_elixir() {
    let mut command = Host::new().command(env!("CARGO_BIN_EXE_tiebeam"));
    let output = command.arg("demo").env("PATH", "").output().unwrap();
    assert_shows(
        &output,
        &[
            "Elixir is not installed here",
            "✓ ['rust1@127.0.0.1']",
            "✓ Down(rust2@127.0.0.1)",
            "All checks passed",
        ],
    );
}

#[test]
fn demo_includes_plain_elixir_node() {
    assert_shows(
        &Host::new().tiebeam(&["demo"]),
        &[
            "✓ [:\"rust1@127.0.0.1\", :\"rust2@127.0.0.1\"]",
            "✓ 42",
            "✓ \"Hello Rust at rust1@127.0.0.1!\"",
            "{:too_hot, 104}}",
            "✓ Down(rust2@127.0.0.1)",
            "✓ [:\"rust1@127.0.0.1\"]",
            "All checks passed",
        ],
    );
}
