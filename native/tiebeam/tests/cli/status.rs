//! The status endpoints, as used by browsers, Prometheus and load balancers.

use std::io::{BufRead, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Host, Running, TIMEOUT, assert_fails};

/// Starts a node with a status page, and returns it with the page's address, `127.0.0.1:PORT`.
fn with_page(host: &Host, name: &str, args: &[&str]) -> (Running, String) {
    let args = [&["--http", "127.0.0.1:0"], args].concat();
    let mut node = host.node(name, &args);
    let mut line = String::new();
    node.stdout.read_line(&mut line).unwrap();
    let address = line
        .strip_prefix("http://")
        .and_then(|rest| rest.strip_suffix("/\n"));
    let address = address.unwrap_or_else(|| panic!("{line:?}")).to_owned();
    (node, address)
}

/// Sends a GET request and returns the response head and body.
fn get(address: &str, path: &str) -> (String, String) {
    get_as(address, path, address)
}

/// Like `get`, with a custom `Host` header.
fn get_as(address: &str, path: &str, host: &str) -> (String, String) {
    request(address, "GET", path, host)
}

fn request(address: &str, method: &str, path: &str, host: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

fn status(address: &str) -> Value {
    serde_json::from_str(&get(address, "/status").1).unwrap()
}

fn alive(status: &Value) -> usize {
    let members = status["cluster"]["members"].as_array().unwrap();
    members
        .iter()
        .filter(|member| member["status"] == "alive")
        .count()
}

#[track_caller]
fn until(address: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let start = Instant::now();
    loop {
        let status = status(address);
        if condition(&status) {
            return status;
        }
        assert!(start.elapsed() < TIMEOUT, "{status}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn status_endpoint_returns_json() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--profile", "fast"]);
    let b = host.node(
        "b@127.0.0.1",
        &["--join", "a@127.0.0.1", "--profile", "fast"],
    );
    // Under load, local health may be degraded for a while.
    let is_healthy = |status: &Value| status["cluster"]["health"]["trouble"].is_null();
    let both = until(&page, |status| alive(status) == 2 && is_healthy(status));
    assert_eq!(both["node"], "a@127.0.0.1");
    assert_eq!(both["connected"][0], "b@127.0.0.1");
    assert_eq!(both["cluster"]["names"]["count"], 0);
    drop(b);
    // One of two members is a minority, but it stays healthy because it needs no leader.
    until(&page, |status| {
        alive(status) == 1 && status["cluster"]["health"]["minority"] == true
    });
    for path in ["/health", "/ready"] {
        until(&page, |_| get(&page, path).1 == "ok\n");
    }
}

#[test]
fn status_names_a_listed_member_that_has_crashed() {
    let host = Host::new();
    let b = host.node("b@127.0.0.1", &[]);
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--join", "b@127.0.0.1"]);
    until(&page, |status| alive(status) == 2);
    b.signal("-KILL");
    let is_named = |status: &Value| status["problems"][0]["title"] == "1 member down";
    let problem = &until(&page, is_named)["problems"][0];
    assert_eq!(problem["details"][0]["subject"], "b@127.0.0.1");
    assert_eq!(problem["severity"], "warning");
}

#[test]
fn status_page_shows_leader() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--voters", "a@127.0.0.1"]);
    let with_leader = until(&page, |status| status["cluster"]["leader"] == "a@127.0.0.1");
    assert!(
        with_leader["cluster"]["term"].as_u64() > Some(0),
        "{with_leader}"
    );
    let (_, metrics) = get(&page, "/metrics");
    assert!(metrics.contains("\ntiebeam_led 1.0\n"), "{metrics}");
}

#[test]
fn status_works_without_cluster() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--no-cluster"]);
    assert_eq!(status(&page)["cluster"], Value::Null);
    let (head, body) = get(&page, "/health");
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    assert_eq!(body, "ok\n");
}

/// If voters are configured, a load balancer must not route to a node until there is a leader.
#[test]
fn readiness_requires_known_leader() {
    let host = Host::new();
    let voters = ["--voters", "a@127.0.0.1,b@127.0.0.1"];
    let (_a, page) = with_page(&host, "a@127.0.0.1", &voters);
    until(&page, |status| alive(status) == 1);
    let (head, body) = get(&page, "/ready");
    assert!(head.starts_with("HTTP/1.1 503 "), "{head}");
    assert!(
        body.starts_with("this node cannot find or reach another member"),
        "{body}"
    );
    // The status page reports the same reason.
    let unready_reason = status(&page)["waits"].to_string();
    assert!(
        unready_reason.contains("cannot find or reach"),
        "{unready_reason}"
    );
    assert!(get(&page, "/health").0.starts_with("HTTP/1.1 200 "));

    let join = [&["--join", "a@127.0.0.1"], &voters[..]].concat();
    let b = host.node("b@127.0.0.1", &join);
    let ready = until(&page, |status| status["waits"].is_null());
    assert!(!ready["cluster"]["leader"].is_null(), "{ready}");
    assert!(get(&page, "/ready").0.starts_with("HTTP/1.1 200 "));

    drop(b);
    until(&page, |status| {
        let problem = status["cluster"]["health"]["trouble"].as_str();
        problem.is_some_and(|reason| reason.contains("no majority") && reason.contains("no leader"))
    });
    assert!(get(&page, "/ready").0.starts_with("HTTP/1.1 503 "));
}

/// Some platforms publish a node's address only once it is ready. A node with the wrong cookie must
/// not count as the first node, or a rollout would go on to break the next one.
#[test]
#[ignore = "full tier"]
fn lone_node_is_ready_unless_dials_fail() {
    let host = Host::new();
    let mut remote = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    remote.args(["node", "--name", "there@127.0.0.1", "--cookie", "other"]);
    let _remote = Running::start(remote);
    let flags = |seed| ["--expect", "2", "--ready-when-alone", "--join", seed];
    let (_lost, lost) = with_page(&host, "lost@127.0.0.1", &flags("there@127.0.0.1"));
    let (_unready, unready) = with_page(&host, "early@127.0.0.1", &flags("nobody@127.0.0.1"));
    until(&unready, |status| status["waits"].is_null());
    let (head, body) = get(&lost, "/ready");
    assert!(head.starts_with("HTTP/1.1 503 "), "{head}");
    assert!(body.contains("reach another member"), "{body}");
}

/// OpenMetrics format: a type per metric, a `_total` suffix on counters, and an EOF marker.
#[test]
fn metrics_use_prometheus_format() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &[]);
    let (head, body) = get(&page, "/metrics");
    assert!(
        head.contains("content-type: application/openmetrics-text"),
        "{head}"
    );
    for line in [
        "# TYPE tiebeam_members gauge",
        "tiebeam_members{status=\"alive\"} 1.0",
        "tiebeam_members{status=\"dead\"} 0.0",
        "# TYPE tiebeam_probes counter",
        "tiebeam_probes_total 0",
        "tiebeam_minority 0.0",
        "# EOF",
    ] {
        assert!(
            body.lines().any(|found| found == line),
            "no {line:?} in {body}"
        );
    }
}

/// Guards against DNS rebinding: a site whose name resolves to this address cannot read the page.
#[test]
fn status_page_rejects_unknown_hosts() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--http-host", "status.example.org"]);
    for path in ["/", "/status", "/names", "/page.js"] {
        let (head, body) = get_as(&page, path, "evil.example:80");
        assert!(head.starts_with("HTTP/1.1 421 "), "{head}");
        assert!(
            body.contains("--http-host") && !body.contains("127.0.0.1"),
            "{body}"
        );
        for known in ["localhost", "status.example.org:8080"] {
            let (head, _) = get_as(&page, path, known);
            assert!(head.starts_with("HTTP/1.1 200 "), "{known}: {head}");
        }
    }
    // Monitoring systems may use any host name.
    for path in ["/health", "/metrics"] {
        let (head, _) = get_as(&page, path, "node1.example.net");
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    }
}

/// Idle connections must not exhaust file descriptors, which would block pings and `/health`.
#[test]
fn idle_connections_do_not_block_requests() {
    let host = Host::new();
    let (a, page) = with_page(&host, "a@127.0.0.1", &[]);
    let idle: Vec<_> = (0..300)
        .map(|_| TcpStream::connect(&page).unwrap())
        .collect();
    assert!(get(&page, "/health").0.starts_with("HTTP/1.1 200 "));
    // Only on systems with procfs.
    if let Ok(open) = std::fs::read_dir(format!("/proc/{}/fd", a.child.id())) {
        let open = open.count();
        assert!(open < 150, "{open} descriptors");
    }
    let ping = host.tiebeam(&["ping", "a@127.0.0.1", "--cookie", "secret"]);
    assert!(super::stdout(&ping).starts_with("pong"), "{ping:?}");
    drop(idle);
}

/// `Tiebeam.PlugTest` has the same table.
#[test]
fn checks_accept_any_method_and_the_page_only_reads() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &["--no-cluster"]);
    for method in ["GET", "HEAD", "OPTIONS", "POST"] {
        let of_page = if matches!(method, "GET" | "HEAD") {
            200
        } else {
            405
        };
        for (paths, status) in [
            (&["/serving", "/health", "/ready", "/metrics"][..], 200),
            (
                &["/", "/page.css", "/page.js", "/status", "/names"],
                of_page,
            ),
            (&["/nothing"], 404),
        ] {
            for path in paths {
                let (head, _) = request(&page, method, path, &page);
                assert!(
                    head.starts_with(&format!("HTTP/1.1 {status} ")),
                    "{method} {path}: {head}"
                );
            }
        }
    }
}

#[test]
fn unknown_path_returns_not_found() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &[]);
    assert!(get(&page, "/nothing").0.starts_with("HTTP/1.1 404 "));
    let conflict = host.tiebeam(&[
        "node",
        "--name",
        "b@127.0.0.1",
        "--cookie",
        "secret",
        "--http",
        &page,
    ]);
    assert_fails(&conflict, &["failed to listen for HTTP on", &page]);
}

#[test]
fn half_closed_connections_get_a_response() {
    let host = Host::new();
    let (_a, page) = with_page(&host, "a@127.0.0.1", &[]);
    for path in ["/health", "/metrics", "/status"].repeat(10) {
        let mut stream = TcpStream::connect(&page).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {page}\r\n\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
    }
}
