//! Two Rust nodes with a witness in memory.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tiebeam_node::leadership::{Witness, WitnessError, WitnessState};
use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{ClusterConfig, ClusterHandle};

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    record: Option<(String, Instant)>,
    fault: Option<Fault>,
}

#[derive(Clone, Copy)]
enum Fault {
    Error,
    Panic,
    Hang,
}

impl Memory {
    fn set_fault(&self, fault: Option<Fault>) {
        self.0.lock().unwrap().fault = fault;
    }
}

impl Witness for Memory {
    async fn read(&self, _cluster: &str) -> Result<Option<(String, Duration)>, WitnessError> {
        let fault = self.0.lock().unwrap().fault;
        match fault {
            Some(Fault::Error) => return Err("no connection".into()),
            // Unlike `panic!`, this prints nothing.
            Some(Fault::Panic) => std::panic::resume_unwind(Box::new("broken")),
            Some(Fault::Hang) => std::future::pending().await,
            None => {}
        }
        let record = self.0.lock().unwrap().record.clone();
        Ok(record.map(|(record, written_at)| (record, written_at.elapsed())))
    }

    async fn swap(
        &self,
        _cluster: &str,
        expected: Option<&str>,
        record: &str,
    ) -> Result<bool, WitnessError> {
        let stored = &mut self.0.lock().unwrap().record;
        let matches = stored.as_ref().map(|(record, _)| record.as_str()) == expected;
        if matches {
            *stored = Some((record.to_owned(), Instant::now()));
        }
        Ok(matches)
    }
}

async fn start_pair(witness: &Memory) -> TestCluster {
    let settings = |_, settings: ClusterConfig| settings.witness(witness.clone());
    let kit = TestCluster::start_with(2, settings).await;
    for cluster in kit.handles() {
        eventually("each voter could take over", async || {
            cluster.witness().filter(|status| status.can_take_over)
        })
        .await;
    }
    kit
}

async fn put(cluster: &ClusterHandle, key: &str) -> u64 {
    eventually("a write commits", async || {
        cluster.kv().put(key, &1).await.ok()
    })
    .await
}

async fn await_error(cluster: &ClusterHandle, text: &str) {
    let status = eventually("the error is reported", async || {
        let status = cluster.witness()?;
        status.error.as_ref()?.contains(text).then_some(status)
    })
    .await;
    assert_eq!(status.state, WitnessState::Unavailable);
    assert!(!status.can_take_over);
    assert!(
        cluster
            .prometheus()
            .contains("\ntiebeam_witness_available 0.0\n")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_of_two_voters_takes_over() {
    let kit = start_pair(&Memory::default()).await;
    let before = put(&kit.handles()[0], "before").await;
    kit.node(0).stop().await;

    let survivor = &kit.handles()[1];
    assert!(put(survivor, "after").await > before);
    assert!(survivor.kv().get::<u64>("before").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn failing_witness_is_reported_and_stops_no_write() {
    let witness = Memory::default();
    let kit = start_pair(&witness).await;
    let cluster = &kit.handles()[0];
    for (fault, text) in [
        (Fault::Error, "no connection"),
        (Fault::Panic, "broken"),
        (Fault::Hang, "no reply"),
    ] {
        witness.set_fault(Some(fault));
        await_error(cluster, text).await;
        put(cluster, text).await;
    }
    witness.set_fault(None);
    eventually("the witness recovers", async || {
        cluster
            .witness()
            .filter(|status| status.state == WitnessState::Ok)
    })
    .await;
}
