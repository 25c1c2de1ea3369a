//! Commands whose reader leaves early, as `head` does.

use std::io::{BufRead, BufReader, Read, pipe};
use std::process::Command;
use std::sync::mpsc;

use crate::{Host, TIMEOUT, is_stall_warning};

const NODE: &str = "a@127.0.0.1";

fn client(host: &Host, words: &str) -> Command {
    let mut command = host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(words.replace("NODE", NODE).split(' '));
    command.env("TIEBEAM_COOKIE", "secret");
    command
}

#[test]
fn closed_pipe_changes_neither_work_nor_exit_code() {
    let host = Host::new();
    let _node = host.node(NODE, &["--voters", NODE]);
    for words in [
        "kv NODE put key value",
        "kv NODE get key",
        "kv NODE export -",
        "kv NODE export /dev/stdout",
        "members NODE --json",
        "ping NODE",
        "watch NODE",
        "completions bash",
        "--help",
    ] {
        let (_, closed) = pipe().unwrap();
        let output = client(&host, words).stdout(closed).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{words}: {output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.lines().all(is_stall_warning), "{words}: {stderr}");
    }
    for (words, code) in [("kv NODE get absent", 1), ("ping", 2)] {
        let (_, closed) = pipe().unwrap();
        let mut command = client(&host, words);
        command.env("RUST_LOG", "trace");
        command.stdout(closed.try_clone().unwrap()).stderr(closed);
        assert_eq!(command.status().unwrap().code(), Some(code), "{words}");
    }
}

#[test]
fn watch_of_idle_cluster_exits_with_its_reader() {
    if !cfg!(target_os = "linux") {
        return;
    }
    let host = Host::new();
    let _node = host.node(NODE, &[]);
    let mut watch = client(&host, "watch NODE").spawn().unwrap();
    let mut stdout = BufReader::new(watch.stdout.take().unwrap());
    stdout.read_line(&mut String::new()).unwrap();
    drop(stdout);
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut stderr = String::new();
        let read = watch.stderr.take().unwrap().read_to_string(&mut stderr);
        sender.send((read.map(|_| stderr).unwrap(), watch.wait().unwrap()))
    });
    let (stderr, status) = receiver.recv_timeout(TIMEOUT).unwrap();
    assert!(status.success() && stderr.lines().all(is_stall_warning));
}
