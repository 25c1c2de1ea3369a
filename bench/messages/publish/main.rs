//! The Rust nodes for `bin/bench publish`: one has the members, and the other publishes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::Deserialize;
use tiebeam_bench::voter::{Failure, Voter};
use tiebeam_node::{ClusterConfig, Term};
use tokio::sync::Notify;

const GROUP: &str = "devices";

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Join(usize),
    /// Waits until each member has received one more message.
    Await,
    Count,
    Publish(Term),
    SendEach(Term),
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let voter = Voter::start(ClusterConfig::lan()).await?;
    let (node, groups) = (voter.node.clone(), voter.cluster.groups());
    let (received, all_received) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
    let handle = async |request| {
        match request {
            Request::Join(count) => {
                for _ in 0..count {
                    let (received, all_received) = (received.clone(), all_received.clone());
                    let member = node.run(node.spawn_anonymous()?, |mut process| async move {
                        while process.recv().await.is_some() {
                            if received.fetch_add(1, Ordering::AcqRel) % count == count - 1 {
                                all_received.notify_one();
                            }
                        }
                        Ok(())
                    });
                    groups.join(GROUP, &member).await?;
                }
            }
            Request::Await => all_received.notified().await,
            Request::Count => return Ok(Term::from(groups.members(GROUP).len() as u64)),
            Request::Publish(message) => _ = groups.publish(GROUP, message)?,
            Request::SendEach(message) => {
                for member in groups.members(GROUP) {
                    node.send(member.pid, message.clone())?;
                }
            }
        }
        Ok(Term::atom("ok"))
    };
    voter.serve(handle).await
}
