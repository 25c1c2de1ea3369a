//! The quota of the guide's section "The state of a ring".

use std::collections::HashMap;
use tiebeam_node::{ReleaseReason, RingHandler, Term, Token};

pub(crate) struct Quota(pub(crate) Vec<tokio::sync::Mutex<HashMap<Term, u32>>>);

impl RingHandler for Quota {
    type Call = u32;
    type Reply = bool;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        self.0[partition as usize].lock().await.clear();
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, partition: u32, user: Term, limit: u32) -> bool {
        let mut counts = self.0[partition as usize].lock().await;
        let count = counts.entry(user).or_default();
        if *count >= limit {
            return false;
        }
        tokio::task::yield_now().await; // your database write
        *count += 1;
        true
    }
}
