//! Admin requests and failing participants.

use std::collections::BTreeSet;

use tiebeam_node::{OperatorError, Participation, ReleaseReason, RingHandler, TaskMember};

use super::rings::{ring, spread};
use super::*;

/// Either fails to own any partition, or records the partitions that it follows.
struct Follower {
    fails: bool,
    at: usize,
    followed: Arc<Mutex<BTreeSet<(u32, usize)>>>,
}

impl RingHandler for Follower {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _partition: u32, _token: Token) -> Result<(), Term> {
        match self.fails {
            true => Err(Term::atom("no_disk")),
            false => Ok(()),
        }
    }

    async fn on_release(&self, _partition: u32, _reason: ReleaseReason) {}

    async fn handle_call(&self, _partition: u32, _key: Term, (): ()) {}

    async fn on_follow(&self, partition: u32) {
        let new = self.followed.lock().unwrap().insert((partition, self.at));
        assert!(new, "{partition} is followed already");
    }

    async fn on_unfollow(&self, partition: u32) {
        self.followed.lock().unwrap().remove(&(partition, self.at));
    }
}

/// Returns the partitions that each node owns.
fn owned(fixture: &Fixture, at: usize) -> Vec<Vec<u32>> {
    let ring = ring(fixture, at);
    NAMES.iter().map(|name| ring.owned_by(name)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_requests_work_from_any_node() {
    let fixture = Fixture::start().await;
    let followed = Arc::default();
    let start = |at: usize| {
        let followed = Arc::clone(&followed);
        let fails = false;
        let ring = ring(&fixture, at).label("zone", "z").followers(1);
        let handler = Follower {
            fails,
            at,
            followed,
        };
        ring.start(handler).unwrap()
    };
    eventually("they are members", || {
        (fixture.clusters[2].members().len() == 3).then_some(())
    })
    .await;
    let [a, b] = [start(0), start(1)];
    // Callers need not wait for the participant's start to propagate.
    for (at, node) in [(0, NAMES[0]), (2, NAMES[1])] {
        let operator = ring(&fixture, at).operator();
        operator.weight(node, 100).await.unwrap();
    }
    spread(&fixture, &[0, 1], 6).await;
    // From a node that is not a participant.
    let operator = ring(&fixture, 2).operator();
    let [on_a, on_b, on_c] = NAMES;
    let labels = |at: usize| {
        let participants = operator.participants();
        participants
            .get(at)
            .map(|entry| entry.participant.labels.len())
    };
    eventually("both are known", || (labels(1) == Some(1)).then_some(())).await;
    operator.weight(on_a, 200).await.unwrap();
    operator
        .labels(on_b, [("zone", "y"), ("disk", "ssd")])
        .await
        .unwrap();
    let counts = || owned(&fixture, 2).iter().map(Vec::len).collect::<Vec<_>>();
    eventually("twice as many", || (counts() == [8, 4, 0]).then_some(())).await;
    eventually("labels", || (labels(1) == Some(2)).then_some(())).await;

    // Each node follows the other's partitions.
    let expected = || -> BTreeSet<(u32, usize)> {
        let owned = owned(&fixture, 2);
        let by_other = |(at, partitions): (usize, &Vec<u32>)| -> Vec<(u32, usize)> {
            partitions
                .iter()
                .map(|partition| (*partition, 1 - at))
                .collect()
        };
        owned[..2].iter().enumerate().flat_map(by_other).collect()
    };
    eventually("followers", || {
        (*followed.lock().unwrap() == expected()).then_some(())
    })
    .await;
    let handle = ring(&fixture, 2).followers(1);
    let partition = owned(&fixture, 2)[0][0];
    assert_eq!(handle.followers_of(partition)[0].as_str(), on_b);

    // The node keeps its partitions, and gets no new ones.
    operator.cordon(on_b).await.unwrap();
    let before = owned(&fixture, 2)[1].clone();
    let refused = operator.move_to(partition, on_b).await;
    assert!(
        matches!(&refused, Err(OperatorError::Refused(reason)) if reason.is_atom("cordoned")),
        "{refused:?}"
    );
    let c = start(2);
    eventually("a share for who comes", || (counts()[2] > 0).then_some(())).await;
    eventually("nothing moves", || {
        let moves = [&a, &b, &c].into_iter().any(TaskMember::is_rebalancing);
        (!moves).then_some(())
    })
    .await;
    assert_eq!(owned(&fixture, 2)[1], before);

    // Move a partition manually, then move it back.
    for (at, node) in [(2, on_c), (0, on_a)] {
        operator.move_to(partition, node).await.unwrap();
        eventually("it is there", || {
            owned(&fixture, 1)[at].contains(&partition).then_some(())
        })
        .await;
    }
    operator.unpin(partition).await.unwrap();
    let pinned = |entry: &Participation| !entry.participant.pinned.is_empty();
    eventually("no pins", || {
        (!operator.participants().iter().any(pinned)).then_some(())
    })
    .await;
    let result = operator.move_to(12, on_a).await;
    assert!(
        matches!(&result, Err(OperatorError::Refused(reason)) if reason.is_atom("no_such_slot")),
        "{result:?}"
    );
    operator.uncordon(on_b).await.unwrap();
    operator.rebalance().await.unwrap();
    operator.drain(on_b, DEADLINE).await.unwrap();
    eventually("an empty node", || (counts()[1] == 0).then_some(())).await;
    operator.uncordon(on_b).await.unwrap();
    eventually("its share", || (counts()[1] > 0).then_some(())).await;
    with_deadline("the end of the member", b.drain()).await;
    eventually("the others have it all", || {
        let counts = counts();
        let two = operator.participants().len() == 2;
        (two && counts[1] == 0 && counts.iter().sum::<usize>() == 12).then_some(())
    })
    .await;
    let removed = operator.cordon(on_b).await;
    assert!(
        matches!(removed, Err(OperatorError::TakesNoPart(_))),
        "{removed:?}"
    );
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeatedly_failing_node_withdraws() {
    let fixture = Fixture::start().await;
    let start = |at: usize, fails: bool| {
        let followed = Arc::default();
        let ring = ring(&fixture, at).restarts(0, DEADLINE).rejoin(false);
        ring.start(Follower {
            fails,
            at,
            followed,
        })
        .unwrap()
    };
    let broken = start(0, true);
    with_deadline("its end", fixture.nodes[0].wait_for_exit(broken.pid())).await;
    let _member = start(1, false);
    spread(&fixture, &[1], 12).await;
    fixture.stop().await;
}
