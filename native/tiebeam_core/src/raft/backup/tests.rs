use alloc::vec::Vec;

use super::{ImportError, NO_SNAPSHOT, Plan, Put, RESTORED, RESTORING, plan, plan_overwrite};
use crate::hash::siphash;

/// Writes a backup in format 1, independently of the encoder.
fn backup(keys: &[(u64, &str, &[u8])]) -> Vec<u8> {
    let mut out = b"tiebeam-kv\x01".to_vec();
    out.extend((keys.len() as u32).to_be_bytes());
    for (revision, key, value) in keys {
        out.extend(revision.to_be_bytes());
        out.extend((key.len() as u16).to_be_bytes());
        out.extend(key.bytes());
        out.extend((value.len() as u32).to_be_bytes());
        out.extend(*value);
    }
    out.extend(siphash(&out).to_be_bytes());
    out
}

fn put(key: &str, value: &[u8]) -> Put {
    (key.into(), value.into())
}

#[test]
fn repeated_import_writes_only_missing_keys() {
    let saved = backup(&[(7, "a", b"1"), (8, "b", b"2")]);
    let planned = plan(&saved, &backup(&[(2, "a", b"1"), (3, "own", b"3")])).unwrap();
    assert_eq!(planned.unordered, [put("b", b"2")]);
    assert_eq!(plan(&saved, &saved), Ok(Plan::default()));
}

#[test]
fn import_never_overwrites_or_mixes_commands() {
    let saved = backup(&[(7, "a", b"1"), (8, "tiebeam/machine/m/c/x/1", b"2")]);
    for key in ["a", "tiebeam/machine/m/c/y/1"] {
        let refused = plan(&saved, &backup(&[(2, key, b"other")]));
        assert_eq!(refused, Err(ImportError::Conflict(key.into())));
    }
}

#[test]
fn overwrite_replaces_only_the_keys_of_the_backup() {
    let saved = backup(&[(7, "a", b"1"), (8, "b", b"2"), (9, "c", b"3")]);
    let current = backup(&[(2, "a", b"1"), (3, "b", b"new"), (4, "own", b"4")]);
    let planned = plan_overwrite(&saved, &current).unwrap();
    assert_eq!(planned.unordered, [put("b", b"2"), put("c", b"3")]);
    assert_eq!(planned.replaced, [b"b"]);
    assert!(planned.deleted.is_empty());
    assert_eq!(plan_overwrite(&saved, &saved), Ok(Plan::default()));
}

#[test]
fn overwrite_replaces_a_whole_history() {
    let [first, second] = ["tiebeam/machine/a/b/c/x/1", "tiebeam/machine/a/b/c/x/2"];
    let (own, other) = ("tiebeam/machine/a/b/c/y/1", "tiebeam/machine/a/c/y/1");
    let saved = backup(&[(7, first, b"1"), (8, second, b"2")]);
    let current = backup(&[(2, first, b"1"), (3, own, b"3"), (4, other, b"4")]);
    let planned = plan_overwrite(&saved, &current).unwrap();
    assert_eq!(planned.deleted, [first.as_bytes(), own.as_bytes()]);
    assert_eq!(planned.replaced, [b"tiebeam/machine/a/b/"]);
    let ordered = [put(first, b"1"), put(second, b"2")];
    assert_eq!((planned.written, planned.ordered), (2, ordered.into()));

    let interrupted = backup(&[(5, "tiebeam/machine/a/b/reset", b""), (6, first, b"1")]);
    let planned = plan_overwrite(&saved, &interrupted).unwrap();
    assert_eq!(planned.deleted, [first.as_bytes()]);
    assert_eq!(planned.ordered, [put(first, b"1"), put(second, b"2")]);
    assert_eq!(planned.sweep, [b"tiebeam/machine/a/b/c/"]);
    assert!(planned.replaced.is_empty());
}

const COMMAND: (u64, &str, &[u8]) = (7, "tiebeam/machine/m/c/x/1", b"1");
const SUSPENDED: (u64, &str, &[u8]) = (9, "tiebeam/machine/m/reset", RESTORING);
const SNAPSHOT: &str = "tiebeam/machine/m/snapshot";

#[test]
fn overwrite_rewrites_or_deletes_every_chunk() {
    let [kept, replaced] = ["tiebeam/snapshot/m/a/0000", "tiebeam/snapshot/m/b/0000"];
    let others = ["tiebeam/snapshot/m/n/a/0000", "tiebeam/snapshot/mm/a/0000"];
    let saved = backup(&[(2, SNAPSHOT, b"a"), (1, kept, b"")]);
    let chunks = [kept, replaced, others[0], others[1]].map(|key| (1, key, &b""[..]));
    let current = backup(&[&chunks[..], &[(5, SNAPSHOT, b"b"), SUSPENDED]].concat());
    let planned = plan_overwrite(&saved, &current).unwrap();
    assert_eq!(
        planned.deleted,
        [SNAPSHOT, kept, replaced].map(str::as_bytes)
    );
    assert_eq!(planned.unordered, [put(kept, b"")]);
    assert!(planned.suspend.is_empty());
}

#[test]
fn overwrite_fences_a_writer_if_the_backup_has_no_snapshot() {
    let chunk = |key| (8, key, &b""[..]);
    let [first, second] = ["tiebeam/snapshot/m/a/0000", "tiebeam/snapshot/m/b/0000"].map(chunk);
    let committed = (8, SNAPSHOT, &b"a"[..]);
    let plan = |keys: &[_]| {
        let current = backup(&[keys, &[COMMAND, SUSPENDED]].concat());
        plan_overwrite(&backup(&[COMMAND]), &current).unwrap()
    };
    for keys in [&[first][..], &[first, second, committed]] {
        assert_eq!(plan(keys).suspend, [put(SNAPSHOT, NO_SNAPSHOT)]);
    }
    for keys in [&[][..], &[first, committed]] {
        assert!(plan(keys).suspend.is_empty());
    }
    let fenced = plan(&[first, (10, SNAPSHOT, NO_SNAPSHOT)]);
    assert!(fenced.suspend.is_empty());
    assert_eq!(fenced.deleted, [COMMAND.1, first.1].map(str::as_bytes));
}

#[test]
fn machine_is_suspended_until_its_history_is_complete() {
    let (command, reset) = ("tiebeam/machine/m/c/x/1", "tiebeam/machine/m/reset");
    let (suspend, resume) = ([put(reset, RESTORING)], [put(reset, RESTORED)]);
    let saved = backup(&[(7, command, b"1"), (6, reset, RESTORED)]);
    let interrupted = backup(&[(3, command, b"1"), (2, reset, RESTORING)]);
    for plan in [plan, plan_overwrite] {
        let planned = plan(&saved, &backup(&[])).unwrap();
        assert_eq!(planned.suspend, suspend);
        assert_eq!(planned.ordered, [put(command, b"1")]);
        assert_eq!(planned.resume, resume);

        let repeated = plan(&saved, &interrupted).unwrap();
        assert!(repeated.suspend.is_empty());
        assert_eq!(repeated.ordered.len(), repeated.deleted.len());
        assert_eq!(repeated.resume, resume);

        let partial = plan(&interrupted, &backup(&[])).unwrap();
        assert_eq!(partial.suspend, suspend);
        assert!(partial.resume.is_empty());

        assert_eq!(plan(&saved, &saved), Ok(Plan::default()));
        assert_eq!(plan(&backup(&[]), &interrupted), Ok(Plan::default()));
    }
}

#[test]
fn import_preserves_command_order() {
    let small: &[u8] = &[97, 200];
    let big: &[u8] = &[110, 5, 0, 0, 0, 0, 0, 1];
    for (encoded, at) in [(small, 200), (&[98, 0, 0, 1, 0], 256), (big, 1 << 32)] {
        let snapshot = [&[131, 104, 7, 97, 1], encoded, b"rest"].concat();
        let saved = backup(&[
            (at + 5, "tiebeam/machine/m/c/a/1", b"second"),
            (at, "tiebeam/machine/m/c/b/1", b"in the snapshot"),
            (at + 1, "tiebeam/machine/m/c/b/2", b"first"),
            (at + 9, "tiebeam/machine/m/snapshot", &snapshot),
            (at + 8, "tiebeam/snapshot/m/id/0000", b"part"),
        ]);
        let planned = plan(&saved, &backup(&[])).unwrap();
        assert_eq!(planned.unordered.len(), 1);
        let ordered = [
            put("tiebeam/machine/m/snapshot", b"\x83h\x07a\x01a\x01rest"),
            put("tiebeam/machine/m/c/b/2", b"first"),
            put("tiebeam/machine/m/c/a/1", b"second"),
        ];
        assert_eq!(planned.ordered, ordered);
    }
}

#[test]
fn handed_off_states_keep_their_order() {
    let (older, newer) = ("tiebeam/handoff/s/1/b", "tiebeam/handoff/s/1/a");
    let saved = backup(&[(9, newer, b"2"), (8, older, b"1")]);
    let planned = plan(&saved, &backup(&[])).unwrap();
    assert_eq!(planned.ordered, [put(older, b"1"), put(newer, b"2")]);
}

#[test]
fn corrupt_or_newer_backup_is_rejected() {
    let (saved, empty) = (backup(&[(7, "key", b"value")]), backup(&[]));
    for at in 0..saved.len() {
        let mut damaged = saved.clone();
        damaged[at] ^= 1;
        assert_eq!(plan(&damaged, &empty), Err(ImportError::Invalid), "{at}");
        assert_eq!(
            plan(&saved[..at], &empty),
            Err(ImportError::Invalid),
            "{at}"
        );
    }
    let mut newer = saved;
    newer[10] = 2;
    assert_eq!(plan(&newer, &empty), Err(ImportError::Format(2)));
}
