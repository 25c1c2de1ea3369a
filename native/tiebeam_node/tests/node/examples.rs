//! Checks each example's output against its README. Examples that need Elixir packages run in
//! `test/examples_test.exs` instead.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::ports::free_port;

/// An example's Rust process, killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the path to an example binary, located from this test binary.
fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let target = test.parent().and_then(Path::parent).unwrap();
    target.join("examples").join(name)
}

/// Starts a Rust example from its README command.
fn start(command: &str, epmd: &str) -> Running {
    let mut words = command.split_whitespace();
    let name = words.next().expect("the name of an example");
    let rust = program(name);
    let spawned = Command::new(&rust)
        .args(words)
        .env("ERL_EPMD_PORT", epmd)
        .stdout(Stdio::piped())
        .spawn();
    let mut child = Running(spawned.unwrap_or_else(|error| {
        panic!("{rust:?}: {error}; build it: cargo build --examples -p tiebeam_node")
    }));
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    let ready = lines.next().unwrap().unwrap();
    assert!(ready.contains("is up"), "{command} prints {ready:?}");
    // Keep draining stdout.
    std::thread::spawn(move || lines.for_each(drop));
    child
}

/// Returns the expected Elixir output from the README.
fn promised(readme: &str) -> &str {
    let (_, rest) = readme.split_once("```output\n").expect("a block ```output");
    rest.split_once("```").expect("the end of the block").0
}

#[test]
#[ignore = "full tier"]
fn the_examples_print_what_they_promise() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let mut seen = 0;
    for entry in std::fs::read_dir(examples).unwrap() {
        let folder = entry.unwrap().path();
        let Ok(readme) = std::fs::read_to_string(folder.join("README.md")) else {
            continue;
        };
        if readme.contains("mix run") || !folder.join("run.exs").exists() {
            continue;
        }
        let name = folder.file_name().unwrap().to_str().unwrap();
        let epmd = free_port().to_string();
        let _halves: Vec<_> = readme
            .lines()
            .filter_map(|line| line.strip_prefix("cargo run --example "))
            .map(|command| start(command, &epmd))
            .collect();

        let elixir = Command::new("elixir")
            .args(["--name", "app@127.0.0.1", "--cookie", "example"])
            // OTP's `global` may warn of a node that was killed.
            .args(["--erl", "-start_epmd false -logger level error"])
            .arg(folder.join("run.exs"))
            .env("ERL_EPMD_PORT", &epmd)
            .env("LC_ALL", "C.UTF-8")
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&elixir.stdout),
            promised(&readme),
            "{name}: {elixir:?}"
        );
        seen += 1;
    }
    assert!(seen > 0, "there are no examples");
}
