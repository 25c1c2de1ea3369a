//! Pools route by weight.

use tiebeam_node::{Answer, GenServer, Process, ReplyTo, Route};

use super::probe::until;
use super::*;

/// Replies with its node's index.
struct Index(usize);

impl GenServer for Index {
    type Call = ();
    type Cast = ();
    type Reply = usize;

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<usize> {
        Answer::Reply(self.0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_follow_the_current_weights() {
    let fixture = Fixture::start().await;
    for (at, weight) in [(0, 30), (1, 1)] {
        let pool = fixture.clusters[at].pool("canary").weight(weight);
        pool.start(move |_| Index(at)).unwrap();
    }
    let pool = fixture.clusters[2].pool("canary");
    until("the workers", || pool.workers().len() == 2).await;
    // The lighter node expects 3 of 100 calls. Chance gives it 25 less than once in 10^13 runs.
    for (weight, expected) in [(1, 0..25), (900, 76..101)] {
        let operator = pool.operator();
        operator.weight(NAMES[1], weight).await.unwrap();
        until("the weight", || {
            operator.participants()[1].participant.weight == weight
        })
        .await;
        let routes: [fn(u32) -> Route; 3] = [|_| Route::Any, |_| Route::LocalFirst, Route::key];
        for route in routes {
            let mut share = 0;
            for key in 0..100 {
                share += pool
                    .call::<_, usize>(route(key), &(), DEADLINE)
                    .await
                    .unwrap();
            }
            assert!(expected.contains(&share), "{:?}: {share}", route(0));
        }
    }
    fixture.stop().await;
}
