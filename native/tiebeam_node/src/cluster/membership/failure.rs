//! Which errors of the cluster's commands are outages.

use crate::cluster::membership::handle::CommandError;
use crate::resilience::Failure;

impl Failure for CommandError {
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Busy { .. })
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Busy { .. } | Self::Ended)
    }
}
