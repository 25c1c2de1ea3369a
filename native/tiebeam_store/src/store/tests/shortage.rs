//! The process runs out of file descriptors.

use super::*;

const EIO: i32 = 5;
const EMFILE: i32 = 24;

/// A store with the entries 1 to 9, which cannot create a file.
fn failing_with(error: i32) -> (FakeDisk, Store) {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..10, 1))).unwrap();
    disk.state().open_error = Some(error);
    (disk, store)
}

fn compacted(index: Index, bytes: usize) -> Disk {
    let (mut disk, state) = (nothing(), Arc::from(vec![7; bytes]));
    disk.write.snapshot = Some(Snapshot {
        state,
        ..snapshot(index, 1)
    });
    disk.write.purge = index;
    disk
}

fn durable(disk: &FakeDisk) -> Restored {
    let after_crash = disk.cut(&mut Random::from_seed(1));
    after_crash.open().unwrap().stored.restored
}

#[test]
fn compaction_is_postponed() {
    for bytes in [10, PART_BYTES + 1] {
        let (disk, mut store) = failing_with(EMFILE);
        let (latest, next) = (compacted(8, bytes), appended(voted(1), entries(10..12, 1)));
        store.write(&compacted(4, bytes)).unwrap();
        store.write_all([&latest, &next]).unwrap();
        assert_eq!(durable(&disk).entries, entries(1..12, 1));
        assert_eq!(store.take_warnings().len(), 1);

        disk.state().open_error = None;
        (0..2).for_each(|_| store.write(&nothing()).unwrap());
        let restored = durable(&disk);
        assert_eq!(restored.snapshot, latest.write.snapshot);
        assert_eq!(restored.entries, entries(9..12, 1));
    }
}

#[test]
fn write_that_needs_a_file_can_be_repeated() {
    let (mut installed, mut cleared) = (compacted(20, 10), nothing());
    (installed.write.truncate, cleared.clear) = (Some(1), true);
    for write in [installed, cleared] {
        let (disk, mut store) = failing_with(EMFILE);
        store.write(&compacted(4, 10)).unwrap();
        let before = durable(&disk);
        assert!(matches!(store.write(&write), Err(StoreError::Shortage)));
        assert_eq!(durable(&disk), before);

        disk.state().open_error = None;
        store.write(&write).unwrap();
        // The postponed snapshot is obsolete.
        store.write(&nothing()).unwrap();
        let restored = durable(&disk);
        assert_eq!(restored.snapshot, write.write.snapshot);
        assert_eq!(restored.entries, []);
    }
}

#[test]
fn other_errors_stop_the_store() {
    let (_disk, mut store) = failing_with(EIO);
    let error = store.write(&compacted(4, 10)).unwrap_err();
    assert!(matches!(error, StoreError::Write { .. }), "{error}");
}
