//! Lists a supervisor's children: from the Raft group's keys, or from a BEAM node's replica if the
//! supervisor has `consistency: :eventual`.

use std::time::Duration;

use tiebeam_wire::{Pid, Term};

use super::child::Child;
use super::{DynamicSupervisor, prefix};
use crate::cluster::raft::LeadershipError;
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::log::warn;

/// Timeout for one replica's list, as in `Tiebeam.DynamicSupervisor.Replica`.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

impl DynamicSupervisor {
    /// Returns all child ids with their pids, in no particular order. A child without a pid is
    /// about to start, possibly on another node.
    ///
    /// # Errors
    /// As for [`Kv::list`](crate::Kv::list). For an Elixir supervisor with
    /// `consistency: :eventual`, [`LeadershipError::Unknown`] if none of its nodes has replied
    /// within five seconds each.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn children(&self) -> Result<Vec<(Name, Option<Pid>)>, LeadershipError> {
        let replicas = self.replicas();
        let ids = match replicas.is_empty() {
            true => self.stored_ids().await?,
            false => self.replicated_ids(&replicas).await?,
        };
        let with_pid = |id: Name| (id.clone(), self.whereis(id));
        Ok(ids.into_iter().map(with_pid).collect())
    }

    /// Returns the replicas of an eventual supervisor, unless a strong one has its name.
    fn replicas(&self) -> Vec<Pid> {
        let ring_spec = &self.settings.ring_spec;
        if ring_spec.holder(0).is_some() {
            return Vec::new();
        }
        let replicas = ring_spec
            .cluster
            .group_members(&Spec::replicas(&ring_spec.name));
        replicas.into_iter().map(|replica| replica.pid).collect()
    }

    async fn stored_ids(&self) -> Result<Vec<Name>, LeadershipError> {
        let kv = self.settings.ring_spec.cluster.kv();
        let rows = kv.list(prefix("child", &self.settings.name, None)).await?;
        let ids = rows.into_iter().filter_map(|row| {
            let (_, child) = row.value::<(u32, Child)>().ok()?;
            Name::from_term(&child.id).ok()
        });
        Ok(ids.collect())
    }

    async fn replicated_ids(&self, replicas: &[Pid]) -> Result<Vec<Name>, LeadershipError> {
        let (node, name) = (self.settings.node(), &self.settings.name);
        for replica in replicas {
            let reply = node.call_term(replica, Term::atom("all"), REPLICA_TIMEOUT);
            match reply.await.as_ref().map(Term::as_list) {
                Ok(Some(entries)) => return Ok(entries.iter().filter_map(id_of).collect()),
                // The replica is stopping.
                Ok(None) => {}
                Err(error) => {
                    warn!(node = %replica.node, "failed to list the children of {name}: {error}");
                }
            }
        }
        Err(LeadershipError::Unknown)
    }
}

/// Parses `{Id, Version, {Description, State}}`; see `Tiebeam.DynamicSupervisor.Replica.Wire`.
fn id_of(entry: &Term) -> Option<Name> {
    match entry.as_tuple()? {
        [id, _version, Term::Tuple(_)] => Name::from_term(id).ok(),
        _ => None,
    }
}
