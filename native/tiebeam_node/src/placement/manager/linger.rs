//! Receives the calls that reach a manager after it has released its slots.

use std::time::Duration;

use tiebeam_core::placement::{Linger, LingerWakeup};
use tokio::time::{Instant, timeout};

use crate::node::process::{Process, Signal};
use crate::util::time::{core_instant, std_duration};

/// Passes signals to `refuse` until [`Linger`] allows the exit. Replies are queued in order with
/// the exit signal, so none counts as unsent.
pub(super) async fn linger(
    process: &mut Process,
    routes_calls: bool,
    has_peers: impl Fn() -> bool,
    mut refuse: impl FnMut(Signal),
) {
    let (origin, mut linger) = (Instant::now(), Linger::default());
    let mut wakeup = LingerWakeup::default();
    wakeup.routes_calls = routes_calls;
    let mut signal = process.try_recv();
    loop {
        wakeup.has_received = signal.map(&mut refuse).is_some();
        wakeup.has_peers = has_peers();
        let wait = linger.next_timeout(core_instant(origin.elapsed()), wakeup);
        signal = match wait.map(std_duration) {
            None => return,
            Some(Duration::ZERO) => process.try_recv(),
            Some(wait) => match timeout(wait, process.recv()).await {
                Ok(None) => return,
                received => received.unwrap_or_default(),
            },
        };
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_wire::Term;
    use tokio::time::{advance, pause, sleep};

    use super::*;
    use crate::{Config, Cookie, EpmdMode, Node};

    /// Returns how many signals are refused, of two that are queued and three behind a stall.
    async fn refusals(has_peers: bool) -> usize {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        let mut process = node.spawn_anonymous().unwrap();
        let pid = process.pid().clone();
        let send = |count| (0..count).for_each(|_| node.send(&pid, Term::from(0)).unwrap());
        send(2);
        pause();
        let mut refused = 0;
        let lingering = linger(&mut process, true, || has_peers, |_| refused += 1);
        tokio::join!(lingering, async {
            advance(Duration::from_secs(3)).await;
            sleep(Duration::from_millis(5)).await;
            send(3);
        });
        refused
    }

    #[tokio::test]
    async fn calls_behind_a_stall_are_refused() {
        assert_eq!(refusals(true).await, 5);
    }

    #[tokio::test]
    async fn without_peers_only_queued_calls_are_refused() {
        assert_eq!(refusals(false).await, 2);
    }
}
