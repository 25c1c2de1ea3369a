//! Tests of the store's guarantees, including under disk failures.

mod fake_disk;
mod recovery;
#[cfg(unix)]
mod shortage;

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::sync::Arc;

use flate2::read::GzDecoder;
use redb::{Database, ReadableDatabase, TableDefinition};
use tiebeam_core::Random;
use tiebeam_core::raft::group::BootstrapRecord;
use tiebeam_core::raft::{
    Configuration, Entry, HardState, Index, Payload, PersistToken, RaftTerm, Restored, Snapshot,
    Write,
};

use self::fake_disk::FakeDisk;
use super::*;
use crate::fields::Replay;
use crate::legacy::header::RedundantHeader;

fn name(text: &str) -> NodeName {
    NodeName::parse(text).unwrap()
}

fn configuration() -> Configuration {
    Configuration::new([MemberId(1), MemberId(2), MemberId(3)], [])
        .unwrap()
        .on_nodes([(MemberId(1), name("a@h"))])
}

fn entry(index: Index, term: RaftTerm) -> Entry {
    let bytes = format!("entry {index} of term {term}").repeat(8);
    Entry {
        index,
        term,
        payload: Payload::Command(bytes.into_bytes().into()),
    }
}

fn entries(range: Range<Index>, term: RaftTerm) -> Vec<Entry> {
    range.map(|index| entry(index, term)).collect()
}

fn nothing() -> Disk {
    Disk {
        bootstrap: None,
        clear: false,
        write: Write {
            token: PersistToken(1),
            hard: None,
            committed: 0,
            snapshot: None,
            purge: 0,
            truncate: None,
            entries: Vec::new(),
        },
    }
}

fn appended(hard_state: HardState, entries: Vec<Entry>) -> Disk {
    let mut disk = nothing();
    disk.write.hard = Some(hard_state);
    disk.write.entries = entries;
    disk
}

fn voted(term: RaftTerm) -> HardState {
    HardState {
        term,
        vote: Some(MemberId(term + 1)),
    }
}

fn snapshot(index: Index, term: RaftTerm) -> Snapshot {
    Snapshot {
        index,
        term,
        configuration: configuration(),
        state: Arc::from(vec![7; 20_000]),
    }
}

fn bootstrap(agreed: bool) -> BootstrapRecord {
    BootstrapRecord {
        group: 9,
        configuration: configuration(),
        agreed,
    }
}

/// A temporary directory, removed on drop.
struct Directory(
    PathBuf,
    #[expect(dead_code, reason = "a guard")] tempfile::TempDir,
);

impl Directory {
    fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        Self(parent.path().join("data"), parent)
    }

    fn open(&self) -> Result<Opened, StoreError> {
        Store::open(&self.0, &name("a@h"), "default", || MemberId(5))
    }

    fn file(&self) -> PathBuf {
        self.0.join(FILE_NAME)
    }
}

#[test]
fn writes_survive_reopen() {
    let directory = Directory::new();
    let mut opened = directory.open().unwrap();
    assert_eq!(opened.member, MemberId(5));
    assert!(opened.stored.is_empty());
    let mut first = appended(voted(1), entries(1..5, 1));
    first.bootstrap = Some(bootstrap(true));
    opened.store.write(&first).unwrap();
    drop(opened);

    let reopened = Store::open(&directory.0, &name("a@h"), "default", || unreachable!()).unwrap();
    assert_eq!(reopened.member, MemberId(5));
    assert_eq!(reopened.stored.bootstrap, Some(bootstrap(true)));
    assert_eq!(reopened.stored.restored.hard, voted(1));
    assert_eq!(reopened.stored.restored.entries, entries(1..5, 1));
    assert_eq!(reopened.stored.restored.snapshot, None);
}

#[test]
fn entries_replace_purge_and_truncate_in_that_order() {
    let directory = Directory::new();
    let mut store = directory.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..10, 1))).unwrap();
    // Entries of another term replace the end of the log.
    store.write(&appended(voted(2), entries(6..8, 2))).unwrap();
    let mut compacted = nothing();
    compacted.write.snapshot = Some(snapshot(4, 1));
    compacted.write.purge = 3;
    store.write(&compacted).unwrap();
    drop(store);
    let Opened {
        mut store, stored, ..
    } = directory.open().unwrap();
    assert_eq!(stored.restored.snapshot, Some(snapshot(4, 1)));
    let retained = [entries(4..6, 1), entries(6..8, 2)].concat();
    assert_eq!(stored.restored.entries, retained);

    // This snapshot conflicts with the log.
    let mut installed = nothing();
    installed.write.snapshot = Some(snapshot(20, 3));
    installed.write.purge = 20;
    installed.write.truncate = Some(1);
    let next = appended(voted(3), entries(21..23, 3));
    store.write_all([&installed, &next]).unwrap();
    drop(store);
    let Opened {
        mut store, stored, ..
    } = directory.open().unwrap();
    assert_eq!(stored.restored.snapshot, Some(snapshot(20, 3)));
    assert_eq!(stored.restored.entries, entries(21..23, 3));

    let mut reset = appended(HardState::default(), Vec::new());
    reset.clear = true;
    reset.bootstrap = Some(bootstrap(false));
    store.write(&reset).unwrap();
    drop(store);
    let opened = directory.open().unwrap();
    assert_eq!(opened.stored.restored, Restored::default());
    assert_eq!(opened.stored.bootstrap, Some(bootstrap(false)));
    assert_eq!(opened.member, MemberId(5));
}

#[test]
fn second_open_is_rejected() {
    let directory = Directory::new();
    let opened = directory.open().unwrap();
    let error = directory.open().unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
    drop(opened);
    directory.open().unwrap();
}

/// A forked child shares its parent's open files until it calls `exec`.
#[test]
fn store_reopens_despite_duplicated_descriptor() {
    let directory = Directory::new();
    let storage = crate::storage::Directory::open(&directory.0).unwrap();
    let _copy = storage.legacy().unwrap();
    drop(storage);
    directory.open().unwrap();
}

#[test]
fn member_keeps_its_id_under_any_name() {
    let directory = Directory::new();
    let member = directory.open().unwrap().member;
    for node in ["b@h", "a@other", "a@h"] {
        let opened = Store::open(&directory.0, &name(node), "default", || unreachable!());
        assert_eq!(opened.unwrap().member, member);
        let error = Store::open(&directory.0, &name(node), "other", || unreachable!());
        let text = error.unwrap_err().to_string();
        assert!(text.contains(&format!("belongs to {node} in")), "{text}");
    }
}

#[test]
fn store_rejects_other_cluster_and_unnamed_node() {
    let directory = Directory::new();
    drop(directory.open().unwrap());
    let others = [("nonode@nohost", "default"), ("a@h", "other")];
    for (node, cluster) in others {
        let opened = Store::open(&directory.0, &name(node), cluster, || unreachable!());
        let error = opened.unwrap_err();
        assert!(matches!(error, StoreError::Foreign { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains("belongs to a@h in \"default\""), "{text}");
    }
    directory.open().unwrap();
}

#[test]
fn newer_format_is_rejected() {
    let directory = Directory::new();
    drop(directory.open().unwrap());
    let file = crate::storage::Directory::open(&directory.0).unwrap();
    let mut legacy = LegacyFile::open(Path::new("earlier"), file.legacy().unwrap()).unwrap();
    legacy.retire(7).unwrap();
    drop((legacy, file));
    let error = directory.open().unwrap_err();
    assert!(
        matches!(error, StoreError::Version { found: 7, .. }),
        "{error}"
    );
}

#[test]
fn directory_error_includes_path() {
    let directory = Directory::new();
    std::fs::write(&directory.0, b"a file").unwrap();
    let error = directory.open().unwrap_err();
    std::fs::remove_file(&directory.0).unwrap();
    let (text, path) = (error.to_string(), directory.0.display().to_string());
    assert!(
        matches!(error, StoreError::Io { .. }) && text.contains(&path),
        "{text}"
    );
}

/// F12: the store writes nothing after a failed write, and earlier writes survive.
#[test]
fn failed_sync_stops_writes() {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..5, 1))).unwrap();
    disk.state().syncs_left = Some(0);
    let second = appended(voted(2), entries(5..9, 2));
    let error = store.write(&second).unwrap_err();
    assert!(matches!(error, StoreError::Write { .. }), "{error}");
    assert!(error.to_string().contains("input/output error"), "{error}");
    // The disk works again, but its state is unknown.
    disk.state().syncs_left = None;
    let error = store.write(&second).unwrap_err();
    assert!(matches!(error, StoreError::Failed { .. }), "{error}");
    let mut random = Random::from_seed(1);
    let after_crash = disk.cut(&mut random);
    drop(store);
    let stored = after_crash.open().unwrap().stored.restored;
    assert_eq!(stored.hard, voted(1));
    assert_eq!(stored.entries, entries(1..5, 1));
}

/// After a failed sync, the page cache still serves the unwritten bytes until power is lost. The
/// next process must not assume that they are durable.
#[test]
fn unsynced_data_is_rewritten_on_restart() {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..5, 1))).unwrap();
    disk.state().syncs_left = Some(0);
    let second = appended(voted(2), entries(5..9, 2));
    store.write(&second).unwrap_err();
    drop(store);
    disk.state().syncs_left = None;
    let Opened {
        mut store, stored, ..
    } = disk.open().unwrap();
    assert_eq!(stored.restored.hard, voted(2));
    store.write(&appended(voted(3), entries(9..10, 3))).unwrap();
    let after_crash = disk.cut(&mut Random::from_seed(1));
    let stored = after_crash.open().unwrap().stored.restored;
    let expected = [entries(1..5, 1), entries(5..9, 2), entries(9..10, 3)].concat();
    assert_eq!(stored.entries, expected);
}

#[test]
fn full_disk_stops_store() {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    let capacity = disk.log().len() as u64 + 1_000_000;
    disk.state().full_at = Some(capacity);
    let mut next = 1;
    let error = loop {
        match store.write(&appended(voted(1), entries(next..next + 500, 1))) {
            Ok(()) => next += 500,
            Err(error) => break error,
        }
        assert!(next < 1_000_000, "the disk is never full");
    };
    assert!(matches!(error, StoreError::Write { .. }), "{error}");
    disk.state().full_at = None;
    assert!(store.write(&nothing()).is_err());
    drop(store);
    let after_crash = disk.with_log(disk.log());
    let stored = after_crash.open().unwrap().stored.restored;
    assert_eq!(stored.entries, entries(1..next, 1));
}

/// F9, F10: power fails at every write and sync, with any subset of the unsynced data on disk.
/// Acknowledged writes survive, and every write is atomic.
#[test]
fn power_loss_keeps_acknowledged_writes() {
    for seed in 0..100 {
        let mut random = Random::from_seed(seed);
        let disk = FakeDisk::new(Vec::new());
        let mut store = disk.open().unwrap().store;
        let acknowledged = random.below(5);
        for round in 0..acknowledged {
            let first = 1 + 3 * round;
            let write = appended(voted(round + 1), entries(first..first + 3, round + 1));
            store.write(&write).unwrap();
        }
        // The last write fails at a random sync.
        disk.state().syncs_left = Some(random.below(3) as usize);
        let (first, term) = (1 + 3 * acknowledged, acknowledged + 1);
        let last = store.write(&appended(voted(term), entries(first..first + 3, term)));
        let after_crash = disk.cut(&mut random);
        drop(store);
        let stored = after_crash
            .open()
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let stored = stored.stored.restored;
        let rounds = stored.hard.term;
        assert!(
            rounds == acknowledged + 1 || (rounds == acknowledged && last.is_err()),
            "seed {seed}: {rounds} writes are there, {acknowledged} were acknowledged, then {last:?}"
        );
        let expected =
            (0..rounds).flat_map(|round| entries(1 + 3 * round..4 + 3 * round, round + 1));
        assert_eq!(stored.entries, expected.collect::<Vec<_>>(), "seed {seed}");
    }
}

/// A snapshot starts a new file. After a power failure at any point, either the old or the new file
/// is intact.
#[test]
fn file_replacement_is_atomic_under_power_loss() {
    let mut renewed = 0;
    for seed in 0..100 {
        let mut random = Random::from_seed(seed);
        let disk = FakeDisk::new(Vec::new());
        let mut store = disk.open().unwrap().store;
        store.write(&appended(voted(1), entries(1..40, 1))).unwrap();
        let mut compacted = appended(voted(2), entries(40..42, 2));
        compacted.write.snapshot = Some(snapshot(30, 1));
        compacted.write.purge = 20;
        compacted.write.committed = 40;
        disk.state().syncs_left = Some(random.below(3) as usize);
        let done = store.write(&compacted);
        let after_crash = disk.cut(&mut random);
        drop(store);
        let stored = after_crash.open().unwrap().stored.restored;
        let before = Restored {
            hard: voted(1),
            committed: 0,
            snapshot: None,
            entries: entries(1..40, 1),
        };
        let after = Restored {
            hard: voted(2),
            committed: 40,
            snapshot: Some(snapshot(30, 1)),
            entries: [entries(21..40, 1), entries(40..42, 2)].concat(),
        };
        if done.is_ok() {
            assert_eq!(stored, after, "seed {seed}");
            renewed += 1;
        } else {
            assert!(
                stored == before || stored == after,
                "seed {seed}: {stored:?}"
            );
        }
    }
    assert!(10 < renewed && renewed < 90, "{renewed}");
}

/// A large snapshot is written incrementally with later writes. After a power failure at any point,
/// all data is in the log or the snapshot.
#[test]
fn large_snapshot_does_not_block_writes() {
    let mut random = Random::from_seed(5);
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..40, 1))).unwrap();
    let mut compacted = nothing();
    let long = Snapshot {
        state: (0..7_000_000).map(|at| (at / 4096) as u8).collect(),
        ..snapshot(30, 1)
    };
    compacted.write.snapshot = Some(long.clone());
    compacted.write.purge = 20;
    store.write(&compacted).unwrap();
    let mut writes = 0;
    let (mut seen, mut next) = (None, 40);
    while seen.is_none() {
        let entries = entries(next..next + 3, 1);
        store.write(&appended(voted(1), entries)).unwrap();
        (writes, next) = (writes + 1, next + 3);
        let stored = disk.cut(&mut random).open().unwrap().stored.restored;
        let first = stored.snapshot.as_ref().map_or(1, |_| 21);
        assert_eq!(stored.entries, self::entries(first..next, 1));
        seen = stored.snapshot;
    }
    assert_eq!(
        (seen, writes),
        (Some(long), 3),
        "2 MiB go along with each write"
    );
    // An unfinished snapshot is completed before the next one starts, or abandoned when the state
    // is cleared.
    for clear in [false, true] {
        compacted.write.snapshot.as_mut().unwrap().index += 1;
        store.write(&compacted).unwrap();
        let mut reset = nothing();
        reset.clear = clear;
        store.write(&reset).unwrap();
    }
    for _ in 0..5 {
        store.write(&nothing()).unwrap();
    }
    drop(store);
    assert_eq!(disk.open().unwrap().stored.restored, Restored::default());
}

#[test]
fn snapshot_starts_new_private_file() {
    let directory = Directory::new();
    let mut store = directory.open().unwrap().store;
    store
        .write(&appended(voted(1), entries(1..20_000, 1)))
        .unwrap();
    let length = || std::fs::metadata(directory.file()).unwrap().len();
    let long = length();
    let mut compacted = nothing();
    compacted.write.snapshot = Some(snapshot(19_999, 1));
    compacted.write.purge = 19_999;
    store.write(&compacted).unwrap();
    assert!(length() < long / 2, "{long} bytes, then {}", length());
    let error = directory.open().unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
    drop(store);
    // A process killed during compaction left a partial file.
    let next = ["leadership.log.next", "leadership.redb.next"].map(|name| directory.0.join(name));
    for next in &next {
        std::fs::write(next, b"a part of it").unwrap();
    }
    let stored = directory.open().unwrap().stored;
    assert_eq!(stored.restored.snapshot, Some(snapshot(19_999, 1)));
    assert!(!next.iter().any(|next| next.exists()));
    #[cfg(unix)]
    for (path, mode) in [(&directory.0, 0o40_700), (&directory.file(), 0o100_600)] {
        use std::os::unix::fs::MetadataExt as _;
        assert_eq!(std::fs::metadata(path).unwrap().mode(), mode, "{path:?}");
    }
}

/// Returns a file that an earlier release wrote.
fn legacy_fixture(name: &str) -> Vec<u8> {
    let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/group/formats");
    let file = File::open(formats.join(name)).unwrap();
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).unwrap();
    bytes
}

/// A new release migrates the data on its first start. A power failure at any point loses none of
/// it.
#[test]
fn upgrade_survives_power_loss() {
    for name in ["1-group.redb.gz", "2-group.redb.gz"] {
        let legacy = legacy_fixture(name);
        let expected = FakeDisk::new(legacy.clone()).open().unwrap().stored;
        let mut finished = 0;
        for seed in 0..20 {
            let mut random = Random::from_seed(seed);
            let disk = FakeDisk::new(legacy.clone());
            disk.state().syncs_left = Some(random.below(20) as usize);
            finished += u64::from(disk.open().is_ok());
            let stored = disk.cut(&mut random).open().unwrap().stored;
            assert!(stored == expected, "{name}, seed {seed}");
        }
        assert!(finished < 20, "{finished} upgrades were not cut");
    }
}

/// Returns the disk that a killed process left, and its contents.
fn killed() -> (FakeDisk, Restored) {
    let disk = FakeDisk::new(Vec::new());
    let mut store = disk.open().unwrap().store;
    store.write(&appended(voted(1), entries(1..40, 1))).unwrap();
    let mut compacted = nothing();
    compacted.write.snapshot = Some(snapshot(30, 1));
    compacted.write.purge = 20;
    store.write(&compacted).unwrap();
    for term in 2..6 {
        let at = 38 + term;
        store
            .write(&appended(voted(term), entries(at..at + 1, term)))
            .unwrap();
    }
    let expected = Restored {
        hard: voted(5),
        committed: 0,
        snapshot: Some(snapshot(30, 1)),
        entries: [
            entries(21..40, 1),
            (2..6).map(|term| entry(38 + term, term)).collect(),
        ]
        .concat(),
    };
    let stored = disk.with_log(disk.log()).open().unwrap().stored;
    assert_eq!(stored.restored, expected);
    (disk, expected)
}

/// F11: corruption is rejected even in the last write, so the store never rolls back.
#[test]
fn flipped_bit_is_rejected() {
    let (disk, _) = killed();
    let bytes = disk.log();
    for bit in (0..bytes.len() * 8).step_by(13) {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let read = Log::read(Box::new(disk.with_log(flipped).file(1)));
        assert!(read.is_err(), "bit {bit}");
    }
}

/// One bit in the legacy file's header selects the latest commit. Flipping it would roll back one
/// commit.
#[test]
fn legacy_header_bit_flip_is_repaired() {
    const NUMBERS: TableDefinition<'_, u64, u64> = TableDefinition::new("numbers");
    let open = |disk: &FakeDisk| {
        let file = RedundantHeader::new(disk.file(0)).unwrap();
        Database::builder().create_with_backend(file).unwrap()
    };
    let disk = FakeDisk::new(Vec::new());
    let database = open(&disk);
    for number in 0..5 {
        let mut transaction = database.begin_write().unwrap();
        transaction.set_two_phase_commit(true);
        let mut numbers = transaction.open_table(NUMBERS).unwrap();
        numbers.insert(0, number).unwrap();
        drop(numbers);
        transaction.commit().unwrap();
    }
    // The process is killed: it does not close the file.
    let killed = disk.legacy();
    for bit in 0..320 * 8 {
        if bit % 13 > 0 && bit / 8 != 9 {
            continue;
        }
        let mut flipped = killed.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let database = open(&FakeDisk::new(flipped));
        let transaction = database.begin_read().unwrap();
        let numbers = transaction.open_table(NUMBERS).unwrap();
        let number = numbers.get(0).unwrap().map(|number| number.value());
        assert_eq!(number, Some(4), "bit {bit}");
    }
}

/// F10: a log truncated at any offset is rejected.
#[test]
fn truncated_log_is_rejected() {
    let (disk, _) = killed();
    let bytes = disk.log();
    for at in (0..bytes.len()).step_by(177).chain([bytes.len() - 1]) {
        let error = disk.with_log(bytes[..at].to_vec()).open().unwrap_err();
        assert!(
            matches!(error, StoreError::Damaged { .. }),
            "at {at}: {error}"
        );
    }
}

/// A torn write is dropped, and the next write replaces it.
#[test]
fn torn_write_is_discarded() {
    let (disk, expected) = killed();
    for rest in [&b"\0"[..], &[0; 4096], &[0xff; 100]] {
        let after_crash = disk.with_log([&disk.log(), rest].concat());
        let Opened {
            mut store, stored, ..
        } = after_crash.open().unwrap();
        assert_eq!(stored.restored, expected);
        store
            .write(&appended(voted(6), vec![entry(44, 6)]))
            .unwrap();
        let stored = after_crash
            .with_log(after_crash.log())
            .open()
            .unwrap()
            .stored;
        assert_eq!(stored.restored.hard, voted(6));
        assert_eq!(stored.restored.entries.last(), Some(&entry(44, 6)));
    }
}

/// Reading a log must not panic on any input.
#[test]
fn fuzz_log() {
    let (disk, _) = killed();
    let log = disk.log();
    tiebeam_fuzz::damage("log", &[log], |bytes| {
        let _refused = disk.with_log(bytes.to_vec()).open();
    });
    // Fields with a valid checksum may still be malformed.
    let mut fields = RecordFields::default();
    fields.put_write(&appended(voted(1), entries(1..4, 1)));
    fields.put_member_state(&MemberState::new("a@h".to_owned(), MemberId(5)), 2);
    tiebeam_fuzz::damage("facts", &[fields.bytes], |bytes| {
        let mut replay = Replay::default();
        if replay.add(bytes).is_ok() {
            let _refused = replay.finish();
        }
    });
}
