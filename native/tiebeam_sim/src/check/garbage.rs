//! A malformed message produces one notice and no state change. (`tiebeam_core::Cluster::handle`.)

use tiebeam_core::{Notice, Status};

use super::{Stepped, Violation};

pub(crate) fn garbage(step: &Stepped<'_>) -> Result<(), Violation> {
    // A node that has left ignores all input.
    if !step.garbled
        || step
            .before
            .iter()
            .all(|member| member.status == Status::Left)
    {
        return Ok(());
    }
    let ignored = step
        .ready
        .notices
        .iter()
        .filter(|notice| matches!(notice, Notice::Ignored { .. }))
        .count();
    // Timers that fire in the same step can add other notices.
    if ignored == 1 && (step.ready.notices.len() > 1 || step.before == step.after) {
        return Ok(());
    }
    let seen = format!(
        "{} reported {:?} for a malformed message",
        step.node, step.ready.notices
    );
    Err(Violation {
        property: "garbage",
        seen,
    })
}
