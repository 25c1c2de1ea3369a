//! After a quiet period, every running member has detected every crash. (SWIM, section 3.1: strong
//! completeness.)

use tiebeam_core::{Kind, Status};

use super::{Running, Violation};

pub(crate) fn completeness(running: &[Running<'_>]) -> Result<(), Violation> {
    for observer in running {
        for member in observer.view.iter().flatten() {
            let runs = running.iter().any(|other| {
                *other.node == member.node
                    && match other.kind == Kind::Plain || other.has_left {
                        // A node that is first seen after it left looks like a plain node.
                        true => member.kind == Kind::Plain,
                        false => {
                            other.cluster == observer.cluster && other.creation == member.creation
                        }
                    }
            });
            if !runs && matches!(member.status, Status::Alive | Status::Suspect) {
                return Err(Violation {
                    property: "completeness",
                    seen: format!(
                        "{} is down, but {} lists it as {:?}",
                        member.identity(),
                        observer.node,
                        member.status
                    ),
                });
            }
        }
    }
    Ok(())
}
