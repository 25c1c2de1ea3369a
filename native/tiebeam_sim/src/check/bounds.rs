//! The update queue and message sizes stay within their limits. (SWIM, section 4.1, on memory and
//! packet size: one update per member.)

use tiebeam_core::{MAX_DATAGRAM_BYTES, MAX_MESSAGE_BYTES, Metrics};

use super::{Stepped, Violation};

/// Maximum number of queued broadcasts, in addition to membership updates.
const BROADCASTS: u64 = 256;

pub(crate) fn bounds(step: &Stepped<'_>, metrics: &Metrics) -> Result<(), Violation> {
    let violation = |seen| Violation {
        property: "bounds",
        seen,
    };
    let max = step.after.len() as u64 + BROADCASTS;
    if metrics.queued > max {
        return Err(violation(format!(
            "{} updates are queued at {}",
            metrics.queued, step.node
        )));
    }
    for (to, bytes) in &step.ready.messages {
        let max = if small(bytes) {
            MAX_DATAGRAM_BYTES
        } else {
            MAX_MESSAGE_BYTES
        };
        if bytes.len() > max {
            let length = bytes.len();
            return Err(violation(format!(
                "{} sends {length} bytes to {to}, above the limit of {max}",
                step.node
            )));
        }
    }
    Ok(())
}

/// Whether the message is a ping, ack, ping-req, nack or gossip (`tiebeam_core`,
/// `membership/message/codec.rs`: tags 5 to 9).
pub(crate) fn small(bytes: &[u8]) -> bool {
    matches!(bytes, [_, 5..=9, ..])
}
