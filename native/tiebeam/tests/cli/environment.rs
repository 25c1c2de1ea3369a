//! Options from environment variables, as set by systemd units and Kubernetes manifests.

use std::process::{Command, Output};

use super::{Host, Running, assert_pong, assert_usage_error, await_members, stdout};

fn command(host: &Host, args: &[&str], variables: &[(&str, &str)]) -> Command {
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(args).envs(variables.iter().copied());
    command
}

fn output(host: &Host, args: &[&str], variables: &[(&str, &str)]) -> Output {
    command(host, args, variables).output().unwrap()
}

#[test]
fn environment_configures_node() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &["--metadata", "first"]);
    let variables = [
        ("TIEBEAM_NAME", "b@127.0.0.1"),
        ("TIEBEAM_COOKIE", "secret"),
        ("TIEBEAM_JOIN", "b@127.0.0.1, a@127.0.0.1,\n"),
        // A list without items counts as unset, so these two do not conflict.
        ("TIEBEAM_VOTERS", " ,\n"),
        ("TIEBEAM_EXPECT", "3"),
        ("TIEBEAM_DATA_DIR", ":memory:"),
        ("TIEBEAM_HIDDEN", "no"),
        // An empty value counts as unset.
        ("TIEBEAM_LISTEN_PORT", ""),
        // Kubernetes sets this if a service is named tiebeam.
        ("TIEBEAM_PORT", "tcp://10.96.0.7:9100"),
    ];
    let _b = Running::start(command(&host, &["node"], &variables));
    let both = [("a@127.0.0.1", "alive"), ("b@127.0.0.1", "alive")];
    await_members(&host, "b@127.0.0.1", &both);
    assert_pong(&output(&host, &["ping", "b@127.0.0.1"], &variables));
}

/// Arguments also override variables for mutually exclusive options.
#[test]
fn flags_override_environment() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &[]);
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&file, "secret\n").unwrap();
    let path = file.to_str().unwrap();
    let ping = |args: &[&str], variables: &[(&str, &str)]| {
        output(&host, &[&["ping", "a@127.0.0.1"], args].concat(), variables)
    };
    let wrong_cookie = [("TIEBEAM_COOKIE", "wrong")];
    let by_file = ping(&["--cookie-file", path], &wrong_cookie);
    let by_option = ping(&["--cookie=secret"], &[("TIEBEAM_COOKIE_FILE", "/nowhere")]);
    assert_pong(&by_file);
    assert_pong(&by_option);
    assert_pong(&ping(&["--cookie", "secret"], &wrong_cookie));
    assert_eq!(ping(&[], &wrong_cookie).status.code(), Some(1));
    let both = ping(&["--cookie", "secret", "--cookie-file", path], &[]);
    assert_eq!(both.status.code(), Some(2));
    assert_usage_error(
        &ping(&[], &[("TIEBEAM_COOKIE_FILE", "/nowhere")]),
        &["/nowhere"],
    );
    let plain = ["node", "--name", "b@127.0.0.1", "--no-cluster"];
    let variables = [
        ("TIEBEAM_COOKIE", "secret"),
        ("TIEBEAM_VOTERS", "a@127.0.0.1"),
    ];
    Running::start(command(&host, &plain, &variables));
}

#[test]
fn cluster_id_has_one_name() {
    let host = Host::new();
    let node = ["node", "--cookie", "secret", "--name", "a@127.0.0.1"];
    let variable = output(&host, &node, &[("TIEBEAM_CLUSTER", "blue")]);
    assert_usage_error(&variable, &["TIEBEAM_CLUSTER_ID"]);
    let flag = output(&host, &[&node[..], &["--cluster", "blue"]].concat(), &[]);
    assert_eq!(flag.status.code(), Some(2), "{flag:?}");
    assert!(String::from_utf8_lossy(&flag.stderr).contains("'--cluster-id'"));
}

#[test]
fn voter_needs_a_directory_or_a_request_for_memory() {
    let host = Host::new();
    let node = [
        "node",
        "--cookie",
        "secret",
        "--name",
        "a@127.0.0.1",
        "--expect",
        "1..3",
        "--join",
        "a@127.0.0.1",
    ];
    for variables in [
        &[][..],
        &[("TIEBEAM_DATA_DIR", "")],
        &[("TIEBEAM_DATA_DIR", "''")],
    ] {
        assert_usage_error(
            &output(&host, &node, variables),
            &["--data-dir", ":memory:"],
        );
    }
    for flag in ["--data-dir=:memory:", "--no-vote"] {
        let host = Host::new();
        Running::start(command(&host, &[&node[..], &[flag]].concat(), &[]));
    }
    assert!(!std::path::Path::new(":memory:").exists());
}

#[test]
fn node_that_could_bootstrap_alone_needs_a_list() {
    let node = ["node", "--cookie", "secret", "--name", "a@127.0.0.1"];
    let variables = [
        ("TIEBEAM_EXPECT", "1..3"),
        ("TIEBEAM_DATA_DIR", ":memory:"),
        ("TIEBEAM_JOIN", ""),
    ];
    let refused = output(&Host::new(), &node, &variables);
    assert_usage_error(&refused, &["--join a@127.0.0.1", "--discover"]);
}

#[test]
fn help_hides_variable_values() {
    let host = Host::new();
    for args in [["node", "--help"], ["ping", "--help"], ["node", "-h"]] {
        let help = output(&host, &args, &[("TIEBEAM_COOKIE", "hunter2")]);
        assert!(stdout(&help).contains("[env: TIEBEAM_COOKIE]"), "{help:?}");
        assert!(!stdout(&help).contains("hunter2"));
    }
    let help = output(&host, &["--help"], &[]);
    assert!(stdout(&help).contains("Exit codes"), "{help:?}");
}

/// Starts a node, kills it once it is ready, and returns its log.
fn startup_log(args: &[&str], variables: &[(&str, &str)]) -> String {
    let host = Host::new();
    let args = [&["node", "--name", "a@127.0.0.1"], args].concat();
    let variables = [&[("TIEBEAM_COOKIE", "hunter2")], variables].concat();
    let mut node = Running::start(command(&host, &args, &variables));
    let stderr = node.child.stderr.take().unwrap();
    drop(node);
    std::io::read_to_string(stderr).unwrap()
}

#[test]
fn likely_mistakes_get_one_warning() {
    for (name, value, warning) in [
        ("TIEBEAM_COKIE", "hunter2", "did you mean TIEBEAM_COOKIE?"),
        ("TIEBEAM_COOKIE", "'hunter2'", "the cookie has quotes"),
        (
            "TIEBEAM_REPLACE_AFTER",
            "60000",
            "TIEBEAM_REPLACE_AFTER is in seconds",
        ),
        ("TIEBEAM_CLUSTER_ID", "$(APP)", "was not expanded"),
        ("TIEBEAM_CLUSTER_ID", "shop # hunter2", "ends in a comment"),
        ("TIEBEAM_VERSION", "hunter2", "variable TIEBEAM_VERSION\n"),
        (
            "TIEBEAM_DISCOVERY",
            "hunter2",
            "TIEBEAM_DISCOVERY is ignored",
        ),
        (
            "TIEBEAM_DISCOVER",
            "epmd:127.0.0.1?interval=5000",
            "interval is in seconds",
        ),
    ] {
        let log = startup_log(&[], &[(name, value)]);
        assert_eq!(log.matches(warning).count(), 1, "{name}: {log}");
        assert!(!log.contains("hunter2"), "{log}");
    }
    let log = startup_log(&["--session-ttl", "5000"], &[]);
    assert!(log.contains("--session-ttl is in seconds"), "{log}");
}

#[test]
fn discover_overrides_its_alias() {
    // Only a strategy that starts warns of its interval.
    let spec = "epmd:127.0.0.1?interval=5000";
    let other = "static:a@127.0.0.1";
    let alias = ("TIEBEAM_DISCOVERY", spec);
    for (log, starts, is_ignored) in [
        (startup_log(&[], &[alias]), 1, false),
        (startup_log(&["--discover", other], &[alias]), 0, true),
        (
            startup_log(&[], &[alias, ("TIEBEAM_DISCOVER", other)]),
            0,
            true,
        ),
        (
            startup_log(&[], &[alias, ("TIEBEAM_DISCOVER", spec)]),
            1,
            false,
        ),
    ] {
        assert_eq!(log.matches("is in seconds").count(), starts, "{log}");
        assert_eq!(
            log.contains("TIEBEAM_DISCOVERY is ignored"),
            is_ignored,
            "{log}"
        );
    }
}

#[test]
fn variables_of_the_build_and_of_kubernetes_get_no_warning() {
    let names = [
        "TIEBEAM_NIF",
        "TIEBEAM_BUILD",
        "TIEBEAM_TOKEN",
        "TIEBEAM_PORT",
    ];
    let log = startup_log(&[], &names.map(|name| (name, "tcp://127.0.0.1:1")));
    assert!(!log.contains("TIEBEAM_"), "{log}");
}

#[test]
fn quotes_and_line_endings_are_dropped() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &[]);
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&file, "secret\n").unwrap();
    let variables = [
        ("ERL_EPMD_PORT", &*host.epmd.to_string()),
        ("TIEBEAM_NAME", "b@127.0.0.1"),
        ("TIEBEAM_COOKIE_FILE", file.to_str().unwrap()),
        ("TIEBEAM_DISCOVERY", "static:a@127.0.0.1"),
        ("TIEBEAM_LISTEN", "127.0.0.1"),
        ("TIEBEAM_LISTEN_PORT", "0"),
        ("TIEBEAM_HTTP", "127.0.0.1:0"),
        ("TIEBEAM_PROFILE", "lan"),
        ("TIEBEAM_CONNECT_ALL", "true"),
        ("TIEBEAM_REJOIN", "yes"),
        ("TIEBEAM_NO_CLUSTER", "false"),
        ("TIEBEAM_TLS_CERT", ""),
        ("TIEBEAM_LOG_FORMAT", "json"),
        ("TIEBEAM_TIMEOUT", "30"),
    ]
    .map(|(name, value)| (name, format!("\"{value}\"\r")));
    let variables = variables.each_ref().map(|(name, value)| (*name, &**value));
    let _b = Running::start(command(&host, &["node"], &variables));
    let pong = output(&host, &["ping", "b@127.0.0.1"], &variables);
    assert_pong(&pong);
    let both = [("a@127.0.0.1", "alive"), ("b@127.0.0.1", "alive")];
    await_members(&host, "a@127.0.0.1", &both);
    let invalid = output(
        &host,
        &["ping", "a@127.0.0.1"],
        &[("TIEBEAM_TIMEOUT", "'x'")],
    );
    assert_eq!(invalid.status.code(), Some(2));
}

#[test]
fn invalid_address_gets_an_example() {
    let node = ["node", "--name", "a@127.0.0.1", "--cookie", "secret"];
    for name in ["TIEBEAM_HTTP", "TIEBEAM_LISTEN"] {
        for value in [":9568", "localhost:9568", "9568"] {
            let output = output(&Host::new(), &node, &[(name, value)]);
            assert_usage_error(&output, &[name, "such as 127.0.0.1"]);
        }
    }
}
