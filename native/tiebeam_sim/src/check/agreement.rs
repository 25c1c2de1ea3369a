//! After a quiet period, every running member sees every running member of its cluster as alive,
//! with its current creation. (SWIM, section 4: accuracy once the network is stable.)

use tiebeam_core::{Kind, Status};

use super::{Running, Violation};

pub(crate) fn agreement(running: &[Running<'_>]) -> Result<(), Violation> {
    for observer in running {
        let Some(view) = &observer.view else {
            continue;
        };
        for other in running {
            // A plain node belongs to no cluster: every connected node observes it.
            if other.has_left || (other.kind != Kind::Plain && other.cluster != observer.cluster) {
                continue;
            }
            let known = view.iter().any(|member| {
                member.node == *other.node
                    && member.status == Status::Alive
                    && (other.kind == Kind::Plain || member.creation == other.creation)
            });
            if !known {
                let held = view.iter().find(|member| member.node == *other.node);
                return Err(Violation {
                    property: "agreement",
                    seen: format!(
                        "{}#{} is running, but {} has {held:?}",
                        other.node, other.creation, observer.node
                    ),
                });
            }
        }
    }
    Ok(())
}
