//! A node never considers itself suspect or dead, changes its creation, or decreases its
//! incarnation. (SWIM, section 4.2: only a member itself increments its incarnation.)

use tiebeam_core::{Member, Status};

use super::{Stepped, Violation};

pub(crate) fn self_view(step: &Stepped<'_>) -> Result<(), Violation> {
    let me = |view: &[Member]| {
        view.iter()
            .find(|member| member.node == *step.node)
            .cloned()
    };
    match (me(step.before), me(step.after)) {
        (Some(before), Some(after))
            if matches!(after.status, Status::Alive | Status::Left)
                && after.creation == before.creation
                && after.incarnation >= before.incarnation =>
        {
            Ok(())
        }
        (before, after) => Err(Violation {
            property: "selfhood",
            seen: format!("{} went from {before:?} to {after:?}", step.node),
        }),
    }
}
