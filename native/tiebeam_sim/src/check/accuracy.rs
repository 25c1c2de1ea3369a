//! If message loss is the only fault, no running member is declared dead or has a contested
//! verdict. (Lifeguard, section 5: false positives. None are allowed here.)

use tiebeam_core::{Contest, Kind, NodeName};

use super::Broken;
use crate::record::Told;

pub(crate) fn accuracy(
    node: &NodeName,
    of: &NodeName,
    kind: Kind,
    told: Told,
    running: bool,
) -> Result<(), Broken> {
    match told {
        // Kernel probes are lost too, and their replies are the only evidence for a plain node, so
        // one guardian may miss them all. The node is then protected by the rule that a single
        // guardian's verdict does not count.
        Told::Contested(Contest::Alone) if kind == Kind::Plain => Ok(()),
        Told::Down | Told::Contested(_) if running => Err(Broken {
            property: "accuracy",
            seen: format!("{of} is running, but {node} reported it as {told:?}"),
        }),
        _ => Ok(()),
    }
}
