//! If message loss is the only fault, no running member is declared dead or has a contested
//! verdict. (Lifeguard, section 5: false positives. None are allowed here.)

use tiebeam_core::{Contest, Kind, NodeName};

use super::Violation;
use crate::record::RecordKind;

pub(crate) fn accuracy(
    node: &NodeName,
    subject: &NodeName,
    kind: Kind,
    record_kind: RecordKind,
    running: bool,
) -> Result<(), Violation> {
    match record_kind {
        // Kernel probes are lost too, and their replies are the only evidence for a plain node, so
        // one guardian may miss them all. The node is then protected by the rule that a single
        // guardian's verdict does not count.
        RecordKind::Contested(Contest::Alone) if kind == Kind::Plain => Ok(()),
        RecordKind::Down | RecordKind::Contested(_) if running => Err(Violation {
            property: "accuracy",
            seen: format!("{subject} is running, but {node} reported it as {record_kind:?}"),
        }),
        _ => Ok(()),
    }
}
