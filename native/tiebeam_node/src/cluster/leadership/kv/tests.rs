//! Tests that the requests of one call share its timeout.

use std::time::Duration;

use tiebeam_core::leadership::group::{Answer, Request};
use tiebeam_core::leadership::machine::Stored;
use tokio::sync::mpsc;

use crate::cluster::driver::tests::start;
use crate::cluster::membership::ClusterConfig;
use crate::cluster::membership::handle::Requester;

#[tokio::test]
async fn list_pages_share_one_timeout() {
    let node = start("a", None).await;
    let cluster = node.cluster(ClusterConfig::lan()).await.unwrap();
    let mut kv = cluster.kv();
    // The test stands in for the driver, and replies slowly.
    let (requests, mut request_rx) = mpsc::channel(1);
    kv.shared.requests = requests;
    let pages = async {
        let mut timeouts = Vec::new();
        for more in [true, true, false] {
            let request = request_rx.recv().await.unwrap();
            let tiebeam_core::Command::Leadership(Request { timeout, .. }) = request.command else {
                panic!("a question for the group");
            };
            let Requester::Handle(reply) = request.requester else {
                panic!("a question of a handle");
            };
            timeouts.push(timeout);
            tokio::time::sleep(Duration::from_millis(10)).await;
            let stored = Stored {
                revision: 1,
                value: [].into(),
            };
            let rows = vec![(b"key".to_vec(), stored)];
            let page = tiebeam_core::Answer::Leadership(Answer::Values { rows, more });
            reply.send(page).unwrap();
        }
        timeouts
    };
    let (listed, timeouts) = tokio::join!(kv.list(""), pages);
    assert_eq!(listed.unwrap().len(), 3);
    assert!(timeouts.is_sorted_by(|a, b| a > b), "{timeouts:?}");
    node.stop().await;
}
