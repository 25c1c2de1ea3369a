//! Process timers, on a paused clock.

use tokio::time::{Instant, sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

async fn process() -> Process {
    start_node("a", &[]).await.spawn("timed").unwrap()
}

async fn number(process: &mut Process) -> Option<u32> {
    process.receive(DEADLINE).await.ok()
}

#[tokio::test(start_paused = true)]
async fn timers_fire_once_in_deadline_order() {
    let (mut process, start) = (process().await, Instant::now());
    process.send_after("timed", 0, Duration::MAX);
    process.send_after("nobody", 0, Duration::ZERO);
    let last = process.send_after("timed", 3, 2 * SECOND);
    process.send_after(process.pid(), 1, SECOND);
    process.send_after(process.pid(), 2, SECOND);
    for (expected, seconds) in [(1, 1), (2, 1), (3, 2)] {
        assert_eq!(number(&mut process).await, Some(expected));
        assert_eq!(start.elapsed().as_secs(), seconds);
    }
    assert_eq!(number(&mut process).await, None);
    assert!(!last.cancel());
}

#[tokio::test(start_paused = true)]
async fn cancelled_timers_send_nothing() {
    let mut process = process().await;
    assert!(process.send_after("timed", 0, SECOND).cancel());
    let interval = process.send_interval("timed", 1, 2 * SECOND);
    sleep(7 * SECOND).await;
    assert!(interval.cancel() && !interval.cancel());
    for expected in [Some(1), Some(1), Some(1), None] {
        assert_eq!(number(&mut process).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn timers_end_with_their_owner_or_receiver() {
    let mut process = process().await;
    let other = process.node().spawn_anonymous().unwrap();
    let timers = [
        other.send_after("timed", 0, SECOND),
        other.send_interval("timed", 0, Duration::ZERO),
        process.send_interval(other.pid(), 0, SECOND),
    ];
    drop(other);
    assert_eq!(number(&mut process).await, None);
    assert!(timers.iter().all(|timer| !timer.cancel()));
}

#[tokio::test(start_paused = true)]
async fn excess_timers_or_ticks_terminate_the_process() {
    let mut config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
    config.limits.mailbox = 10;
    let node = Node::start(config).await.unwrap();
    let [many, slow] = ["many", "slow"].map(|name| node.spawn(name).unwrap());
    for _ in 0..11 {
        many.send_after("many", 0, SECOND);
    }
    slow.send_interval("slow", 0, SECOND);
    sleep(12 * SECOND).await;
    assert_eq!(many.exit_reason(), Some(term("system_limit")));
    assert_eq!(slow.exit_reason(), Some(term("mailbox_full")));
}
