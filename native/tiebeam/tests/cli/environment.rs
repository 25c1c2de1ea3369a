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
        ("TIEBEAM_HIDDEN", "no"),
        // An empty value counts as unset.
        ("TIEBEAM_DATA_DIR", ""),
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
    let file = std::env::temp_dir().join(format!("tiebeam-cookie-{}", std::process::id()));
    std::fs::write(&file, "secret\n").unwrap();
    let path = file.to_str().unwrap();
    let ping = |args: &[&str], variables: &[(&str, &str)]| {
        output(&host, &[&["ping", "a@127.0.0.1"], args].concat(), variables)
    };
    let wrong_cookie = [("TIEBEAM_COOKIE", "wrong")];
    let by_file = ping(&["--cookie-file", path], &wrong_cookie);
    let by_option = ping(&["--cookie=secret"], &[("TIEBEAM_COOKIE_FILE", "/nowhere")]);
    std::fs::remove_file(&file).unwrap();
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
fn cluster_id_accepts_its_alias() {
    let host = Host::new();
    let _a = host.node("a@127.0.0.1", &["--cluster-id", "blue"]);
    let node = ["node", "--cookie", "secret", "--join", "a@127.0.0.1"];
    let b = [("TIEBEAM_NAME", "b@127.0.0.1"), ("TIEBEAM_CLUSTER", "blue")];
    let _b = Running::start(command(&host, &node, &b));
    let both = [("a@127.0.0.1", "alive"), ("b@127.0.0.1", "alive")];
    await_members(&host, "a@127.0.0.1", &both);

    let c = [
        ("TIEBEAM_NAME", "c@127.0.0.1"),
        ("TIEBEAM_CLUSTER_ID", "green"),
        ("TIEBEAM_CLUSTER", "blue"),
    ];
    assert_usage_error(&output(&host, &node, &c), &["conflicts with its alias"]);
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
