//! Members whose disk was restored from a stale copy. The dissertation forbids this (3.8), but
//! operators do it.

use alloc::vec::Vec;

use super::group::Group;
use crate::raft::{Effect, Fault, MemberId, Restored, Role};

/// Restarts member `id` on `copy`.
fn restore_copy(group: &mut Group, id: u64, copy: Restored) {
    group.crash(id);
    group.disks.insert(id, copy);
    group.start(id);
}

fn notices(group: &Group, id: u64) -> Vec<&Effect> {
    let seen = group.seen.get(&id).into_iter().flatten();
    seen.filter(|effect| matches!(effect, Effect::OldCopy { .. }))
        .collect()
}

/// Three members with one entry, a copy of the disk of `id` at that time, and two more entries.
fn copied(id: u64) -> (Group, Restored) {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    group.pass(200);
    let copy = group.disks[&id].clone();
    for text in ["b", "c"] {
        group.propose(1, text).unwrap();
    }
    group.pass(200);
    (group, copy)
}

#[test]
pub(super) fn disk_rollback_is_detected_and_repaired() {
    let (mut group, copy) = copied(3);
    restore_copy(&mut group, 3, copy);
    group.pass(200);
    assert_eq!(group.applied(3), ["a", "b", "c"]);
    let (member, confirmed, found) = (MemberId(3), 4, 2);
    let notice = Effect::OldCopy {
        member,
        confirmed,
        found,
    };
    assert_eq!(notices(&group, 1), [&notice], "once");
    assert_eq!((group.role(1), group.term(1)), (Role::Leader, 1));
}

#[test]
fn restored_old_disk_receives_snapshot() {
    let (mut group, copy) = copied(3);
    group.compact(1);
    restore_copy(&mut group, 3, copy);
    group.pass(300);
    assert_eq!(group.applied(3), ["a", "b", "c"]);
    assert_eq!(notices(&group, 1).len(), 1);
}

#[test]
fn intact_restart_is_not_flagged() {
    let (mut group, _) = copied(3);
    for round in 0..20 {
        // The entry in flight at the crash was never acknowledged.
        group.propose(1, "more").unwrap();
        group.crash(3);
        group.pass(round);
        group.start(3);
        group.pass(100);
    }
    assert_eq!(notices(&group, 1), Vec::<&Effect>::new());
    assert_eq!(group.applied(3).len(), 23);
}

/// Member 3 was isolated, and member 2 has lost the entry that it committed with member 1, so 2 and
/// 3 elect a leader without it. Only member 1 still has the entry, and reports the conflict on
/// every start.
#[test]
pub(super) fn restarted_member_reports_entries_others_lost() {
    let mut group = Group::with_leader(3);
    let copy = group.disks[&2].clone();
    group.isolate(3);
    group.propose(1, "acknowledged").unwrap();
    group.pass(100);
    assert_eq!(group.applied(1), ["acknowledged"]);
    group.crash(1);
    restore_copy(&mut group, 2, copy);
    group.cut.clear();
    group.pass(2000);
    let leader = [2, 3]
        .into_iter()
        .find(|&id| group.role(id) == Role::Leader);
    let leader = leader.unwrap();
    group.propose(leader, "later").unwrap();
    for _ in 0..2 {
        group.start(1);
        group.pass(500);
        assert_eq!(group.applied(1), ["acknowledged"]);
        let fault = Fault::Diverged {
            index: 2,
            leader: MemberId(leader),
        };
        assert!(group.has_effect(1, &Effect::Stopped(fault)));
        group.crash(1);
    }
}
