//! Opening a directory that is incomplete, shared, or left by an interrupted start.

use super::*;

/// A closed store with a vote and four entries.
fn used() -> Directory {
    let directory = Directory::new();
    let mut store = directory.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..5, 1))).unwrap();
    directory
}

#[test]
fn lost_format_file_is_recreated() {
    let damages: [fn(&Path) -> io::Result<()>; 2] = [
        |path| std::fs::remove_file(path),
        |path| std::fs::write(path, []),
    ];
    for damage in damages {
        let directory = used();
        damage(&directory.0.join(LEGACY_NAME)).unwrap();
        for warnings in [1, 0] {
            let opened = directory.open().unwrap();
            assert_eq!(opened.stored.restored.entries, entries(1..5, 1));
            assert_eq!(opened.store.warnings().len(), warnings);
        }
    }
}

#[test]
fn lost_log_fails_open_until_reset() {
    let directory = used();
    std::fs::write(directory.file(), []).unwrap();
    let error = directory.open().unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    std::fs::remove_file(directory.file()).unwrap();
    for _ in 0..2 {
        let error = directory.open().unwrap_err();
        assert!(matches!(error, StoreError::Missing { .. }), "{error}");
    }
    // After losing its disk, the node is a new member with no votes or promises.
    std::fs::remove_file(directory.0.join(LEGACY_NAME)).unwrap();
    let opened = Store::open(&directory.0, &name("a@h"), "default", || MemberId(6)).unwrap();
    assert_eq!(opened.member, MemberId(6));
    assert!(opened.stored.is_empty());
}

#[test]
fn foreign_log_is_never_overwritten() {
    let directory = used();
    let log = std::fs::read(directory.file()).unwrap();
    std::fs::remove_file(directory.0.join(LEGACY_NAME)).unwrap();
    let error = Store::open(&directory.0, &name("a@h"), "other", || MemberId(6)).unwrap_err();
    assert!(matches!(error, StoreError::Foreign { .. }), "{error}");
    assert_eq!(std::fs::read(directory.file()).unwrap(), log);
}

#[test]
fn legacy_store_never_replaces_foreign_log() {
    let directory = Directory::new();
    drop(Store::open(&directory.0, &name("a@h"), "default", || MemberId(6)).unwrap());
    std::fs::write(
        directory.0.join(LEGACY_NAME),
        legacy_fixture("2-group.redb.gz"),
    )
    .unwrap();
    let error = directory.open().unwrap_err();
    assert!(error.to_string().contains("a second store"), "{error}");
}

#[cfg(unix)]
#[test]
fn lock_survives_format_file_removal() {
    let directory = used();
    let _opened = directory.open().unwrap();
    std::fs::remove_file(directory.0.join(LEGACY_NAME)).unwrap();
    let error = directory.open().unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
}

#[test]
fn interrupted_initialization_resumes() {
    let assert_opens = |disk: &FakeDisk, case: &str| {
        let opened = disk.open();
        let opened = opened.unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(opened.stored.is_empty(), "{case}");
    };
    for syncs in 0.. {
        let disk = FakeDisk::new(Vec::new());
        disk.state().syncs_left = Some(syncs);
        if disk.open().is_ok() {
            assert!(syncs > 2, "a first start has only {syncs} syncs");
            break;
        }
        let cut = disk.cut(&mut Random::from_seed(syncs as u64));
        assert_opens(&cut, &format!("power cut at sync {syncs}"));
        disk.state().syncs_left = None;
        assert_opens(&disk, &format!("killed at sync {syncs}"));
    }
    for capacity in [0, 100, 4096, 100_000] {
        let disk = FakeDisk::new(Vec::new());
        disk.state().full_at = Some(capacity);
        let _may_fail = disk.open();
        disk.state().full_at = None;
        assert_opens(&disk, &format!("full at {capacity} bytes"));
    }
}

#[test]
fn legacy_file_without_magic_is_not_discarded() {
    let mut bytes = legacy_fixture("2-group.redb.gz");
    bytes[..4096].fill(0);
    let error = FakeDisk::new(bytes).open().unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
}

/// After a power failure, the log header may be one record behind.
#[test]
fn corrupt_last_record_fails_after_power_loss() {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    let before = disk.log();
    store.write(&appended(voted(1), entries(1..9, 1))).unwrap();
    let log = [&before, &disk.log()[before.len()..]].concat();
    let opened = disk.with_log(log.clone()).open().unwrap();
    assert_eq!(opened.stored.restored.hard, voted(1));
    for bit in (before.len() * 8..log.len() * 8).step_by(5) {
        let mut flipped = log.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let read = Log::read(Box::new(disk.with_log(flipped).file(1)));
        assert!(read.is_err(), "bit {bit}");
    }
    let torn = disk.with_log(log[..log.len() - 1].to_vec()).open().unwrap();
    assert!(torn.stored.is_empty());
    assert!(torn.store.warnings()[0].contains("unfinished write"));
}

#[cfg(unix)]
#[test]
fn files_are_private_and_directory_mode_is_kept() {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let set = |path: &Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let directory = Directory::new();
    std::fs::create_dir(&directory.0).unwrap();
    set(&directory.0, 0o775);
    for _ in 0..2 {
        drop(directory.open().unwrap());
        assert_eq!(mode(&directory.0), 0o775);
        for file in [directory.file(), directory.0.join(LEGACY_NAME)] {
            assert_eq!(mode(&file), 0o600, "{}", file.display());
            // An earlier release left these permissions.
            set(&file, 0o644);
        }
    }
}

#[test]
fn log_with_data_is_set_aside_before_it_is_cleared() {
    let mut cleared = nothing();
    (cleared.clear, cleared.bootstrap) = (true, Some(bootstrap(true)));
    let mut forced = cleared.clone();
    (forced.write.hard, forced.write.snapshot) = (Some(voted(2)), Some(snapshot(9, 2)));

    let directory = used();
    let Opened {
        mut store, stored, ..
    } = directory.open().unwrap();
    // Only the first and the last of these find data.
    for (disk, warnings) in [(&cleared, 1), (&cleared, 0), (&forced, 0), (&cleared, 1)] {
        store.write(disk).unwrap();
        assert_eq!(store.take_warnings().len(), warnings);
    }
    drop(store);
    assert_eq!(
        directory.open().unwrap().stored.restored,
        Restored::default()
    );

    let reopen = |number| {
        let former = directory.0.join(format!("{FILE_NAME}.former-{number}"));
        let rescue = Directory::new();
        std::fs::create_dir_all(&rescue.0).unwrap();
        std::fs::rename(former, rescue.0.join(FILE_NAME)).unwrap();
        rescue.open().unwrap().stored
    };
    assert_eq!(reopen(1), stored);
    assert_eq!(reopen(2).restored.snapshot, forced.write.snapshot);
}
