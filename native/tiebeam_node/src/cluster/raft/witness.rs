//! The witness: an external record that lets two voters fail over.

use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::raft::group::{WitnessReply, WitnessSwap};

use crate::util::time::core_duration;

/// Error returned by a [`Witness`]. Its text appears in the log and in [`WitnessStatus`].
///
/// [`WitnessStatus`]: super::WitnessStatus
pub type WitnessError = Box<dyn Error + Send + Sync>;

/// A store for one small record per cluster, which lets two voters fail over. See the
/// [guide](crate::guide::witness), and [`crate::ClusterConfig::witness()`].
///
/// The store needs an atomic, durable compare-and-swap, and a clock. A call is dropped after five
/// seconds. That, or a panic, counts as an error, and a swap may still take effect afterwards.
///
/// # Contract
///
/// [`swap`](Self::swap) returns `Ok(true)` only if the store has acknowledged the write, and it
/// will survive any crash or failover that the cluster must tolerate. When in doubt, return an
/// error: the node then swaps again.
///
/// [`read`](Self::read) must reflect every acknowledged swap. It may also return a record that was
/// not acknowledged, and that the store later forgets.
///
/// # Postgres
///
/// To share the witness of Elixir nodes, use the table of `Tiebeam.Witness.Postgres`:
///
/// ```sql
/// SELECT record, clock_timestamp() - updated_at FROM tiebeam_witness WHERE cluster = $1;
/// INSERT INTO tiebeam_witness VALUES ($1, $2, clock_timestamp()) ON CONFLICT DO NOTHING;
/// UPDATE tiebeam_witness SET record = $2, updated_at = clock_timestamp()
///   WHERE cluster = $1 AND record = $3;
/// ```
///
/// If its wait for a synchronous standby is cancelled, Postgres reports success with a mere
/// warning. So run a swap with `synchronous_commit = on` and `client_min_messages = warning`, and
/// fail it on any warning up to the end of its commit. An implicit commit warns after the
/// statement's result.
pub trait Witness: Send + Sync + 'static {
    /// Returns the record of the cluster with this identity, if there is one, and the time since
    /// its swap by the store's clock.
    fn read(
        &self,
        cluster: &str,
    ) -> impl Future<Output = Result<Option<(String, Duration)>, WitnessError>> + Send;

    /// Stores `record` if the current record is `expected`. Returns whether it did, once the store
    /// has acknowledged the swap as durable.
    fn swap(
        &self,
        cluster: &str,
        expected: Option<&str>,
        record: &str,
    ) -> impl Future<Output = Result<bool, WitnessError>> + Send;
}

type Reply = Pin<Box<dyn Future<Output = WitnessReply> + Send>>;

type Call = dyn Fn(String, Option<WitnessSwap>) -> Reply + Send + Sync;

/// A [`Witness`] of any type.
pub(in crate::cluster) struct AnyWitness(AssertUnwindSafe<Arc<Call>>);

impl AnyWitness {
    pub(in crate::cluster) fn new(witness: impl Witness) -> Self {
        let witness = Arc::new(witness);
        Self(AssertUnwindSafe(Arc::new(move |cluster, swap| {
            let witness = Arc::clone(&witness);
            Box::pin(async move {
                let reply = call(&*witness, &cluster, swap).await;
                reply.unwrap_or_else(|error| WitnessReply::Failed(error.to_string()))
            })
        })))
    }

    /// Returns the future of a swap, or else of a read. No user code runs until it is polled.
    pub(in crate::cluster) fn call(&self, cluster: &str, swap: Option<WitnessSwap>) -> Reply {
        (*self.0)(cluster.to_owned(), swap)
    }
}

async fn call(
    witness: &impl Witness,
    cluster: &str,
    swap: Option<WitnessSwap>,
) -> Result<WitnessReply, WitnessError> {
    let Some(swap) = swap else {
        let found = |(record, age)| WitnessReply::Found(record, core_duration(age));
        return Ok(witness
            .read(cluster)
            .await?
            .map_or(WitnessReply::Empty, found));
    };
    Ok(
        match witness
            .swap(cluster, swap.expected.as_deref(), &swap.record)
            .await?
        {
            true => WitnessReply::Swapped,
            false => WitnessReply::Conflict,
        },
    )
}

impl Clone for AnyWitness {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl fmt::Debug for AnyWitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Witness").finish_non_exhaustive()
    }
}
