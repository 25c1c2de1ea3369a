//! Lists a replica as failing work while it is down or keeps crashing, so that every member shows
//! it. A replica may be busy or gone, so another task polls its status.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::Term;
use tokio::time::sleep;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::status::MachineStatus;
use crate::node::runtime::Work;
use crate::placement::failing::FailingEntry;
use crate::term::name::Name;
use crate::util::sync::Mutex;

/// A single restart is over sooner.
const INTERVAL: Duration = Duration::from_secs(1);

/// Follows the replica until the result is dropped.
pub(super) fn follow(
    cluster: &ClusterHandle,
    machine: &str,
    status: Arc<Mutex<MachineStatus>>,
) -> Work<()> {
    let (kind, node) = (Term::atom("state_machine"), cluster.node().name());
    let name = Term::tuple([kind, Term::binary(machine), 0.into(), node.clone().into()]);
    let handle = cluster.clone();
    cluster.node().runtime().work(async move {
        // A machine's name is far shorter than the limit.
        let Ok(name) = Name::try_from(name) else {
            return;
        };
        let (mut entry, mut listed) = (None, None);
        loop {
            sleep(INTERVAL).await;
            let failure = status.lock().current_failure();
            match &failure {
                None => entry = None,
                Some((reason, crashes)) if failure != listed => entry
                    .get_or_insert_with(|| FailingEntry::new(&handle, name.clone()))
                    .record(reason.clone(), (*crashes).max(1), false),
                Some(_) => {}
            }
            listed = failure;
        }
    })
}
