//! Runs the requests of each node in order, so that a stalled node delays only its own output.

use std::collections::HashMap;

use tiebeam_wire::Atom;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinSet;

/// Maximum number of requests in progress. Further ones wait in the mailbox, within its limits.
const PENDING_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Queues {
    tasks: JoinSet<()>,
    /// For each node, a channel that closes when its last request completes.
    last: HashMap<Atom, oneshot::Receiver<()>>,
}

impl Queues {
    /// Runs `request` after the earlier ones from `origin`.
    pub(crate) async fn push(
        &mut self,
        origin: Atom,
        request: impl Future<Output = ()> + Send + 'static,
    ) {
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() == PENDING_MAX {
            self.tasks.join_next().await;
        }
        self.last
            .retain(|_, done| done.try_recv() == Err(TryRecvError::Empty));
        let (running, done) = oneshot::channel();
        let previous = self.last.insert(origin, done);
        self.tasks.spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            request.await;
            drop(running);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stalled_request_delays_only_its_node() {
        let mut queues = Queues::default();
        let (resume, stalled) = oneshot::channel();
        let (output, mut printed) = tokio::sync::mpsc::unbounded_channel();
        queues
            .push(Atom::of("a"), async { stalled.await.unwrap() })
            .await;
        for node in ["a", "b"] {
            let output = output.clone();
            queues
                .push(Atom::of(node), async move { output.send(node).unwrap() })
                .await;
        }
        assert_eq!(printed.recv().await, Some("b"));
        resume.send(()).unwrap();
        assert_eq!(printed.recv().await, Some("a"));
    }
}
