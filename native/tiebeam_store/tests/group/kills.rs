//! Repeatedly kills a writing process, and checks that every acknowledged write survives.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tiebeam_core::Random;

use crate::single_node::{Directory, SingleNode};

/// Environment variable with the child's data directory.
const VARIABLE: &str = "TIEBEAM_STORE_KILLS";

/// Value size. About twenty values trigger a snapshot, and thus a new file.
const VALUE_BYTES: usize = 100_000;

/// The child process, which prints each completed write until it is killed.
#[test]
#[ignore = "runs until it is killed, for the test below"]
fn manual_write_until_killed() {
    let Some(path) = std::env::var_os(VARIABLE) else {
        return;
    };
    // The directory must outlive this process.
    let directory = Directory(path.into(), None);
    let mut node = SingleNode::start(&directory);
    let first = written(&mut node) + 1;
    for number in first.. {
        node.put("number", &format!("{number:010}").repeat(VALUE_BYTES / 10));
        println!("\nwrote {number}");
    }
}

fn written(node: &mut SingleNode) -> u64 {
    let value = node.get("number");
    value.map_or(0, |value| value[..10].parse().expect("a number"))
}

fn start(directory: &Directory) -> Child {
    let this = std::env::current_exe().unwrap();
    Command::new(this)
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("kills::manual_write_until_killed")
        .env(VARIABLE, &directory.0)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
fn acknowledged_writes_survive_kill() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"));
    println!("replay with SEED={seed}");
    let mut random = Random::from_seed(seed);
    let directory = Directory::new();
    let mut acknowledged = 0;
    for _ in 0..8 {
        let mut child = start(&directory);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let numbers = lines.filter_map(|line| line.ok()?.strip_prefix("wrote ")?.parse().ok());
        let mut numbers = numbers.inspect(|&number: &u64| acknowledged = number);
        // Kill the child at a random point in the next write. Its remaining output counts too.
        numbers.nth(random.below(50) as usize).expect("it writes");
        std::thread::sleep(Duration::from_micros(random.below(20_000)));
        child.kill().unwrap();
        child.wait().unwrap();
        numbers.for_each(drop);
        let found = written(&mut SingleNode::start(&directory));
        assert!(
            found == acknowledged || found == acknowledged + 1,
            "{found} is there, {acknowledged} was acknowledged"
        );
    }
}
