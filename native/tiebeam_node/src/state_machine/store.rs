//! Performs a replica's requests to the key-value store.

use tiebeam_core::raft::group::{Answer, Command, Read};
use tiebeam_core::state_machine::{Failure, Reply, Request};

use crate::cluster::raft::{Consistency, Kv, KvEntry, LeadershipError, Limit};

/// Performs any request but [`Request::Watch`], whose changes only the replica can receive.
pub(super) async fn request(kv: &Kv, request: Request) -> Reply<LeadershipError> {
    perform(kv, request).await.unwrap_or_else(|error| {
        let failure = match error {
            LeadershipError::Differs { .. } => Failure::Differs,
            LeadershipError::Full(Limit::Store) => Failure::Full,
            LeadershipError::Unknown => Failure::Unknown,
            _ => Failure::Other,
        };
        Reply::Failed(failure, error)
    })
}

async fn perform(kv: &Kv, request: Request) -> Result<Reply<LeadershipError>, LeadershipError> {
    Ok(match request {
        Request::List { prefix } => {
            let rows = kv.consistency(Consistency::Local).list(prefix).await?;
            Reply::Rows(rows.into_iter().map(KvEntry::into_stored).collect())
        }
        Request::Keys { prefix } => {
            let rows = kv.consistency(Consistency::AtLeast(0)).list(prefix).await?;
            Reply::Keys(rows.into_iter().map(|it| (it.key, it.revision)).collect())
        }
        Request::Watch { .. } => return Err(LeadershipError::Ended),
        Request::Barrier => Reply::Done(revision(kv, Vec::new(), Read::AtLeast(0)).await?),
        Request::Read { key, read } => Reply::Done(revision(kv, key, read).await?),
        Request::Put { key, value, expect } => {
            Reply::Done(kv.write(Command::Put { key, value, expect }).await?)
        }
        Request::Delete { key, expect } => {
            Reply::Done(kv.write(Command::Delete { key, expect }).await?)
        }
    })
}

async fn revision(kv: &Kv, key: Vec<u8>, read: Read) -> Result<u64, LeadershipError> {
    match kv.read(Command::Get { key, read }).await? {
        Answer::Value(Some(stored)) => Ok(stored.revision),
        _ => Ok(0),
    }
}
