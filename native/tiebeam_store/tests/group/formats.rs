//! Every release must read the files of all earlier ones without loss. `formats/` has fixtures for
//! each format, written by the code that used it.
//!
//! When changing the format, keep the existing fixtures, and generate new ones with
//! `cargo test -p tiebeam_store --test group -- --ignored`.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use tiebeam_core::NodeName;
use tiebeam_core::raft::fsm::{Expect, Kind};
use tiebeam_core::raft::group::{Answer, BootstrapRecord, Command, Disk, Read, Stored};
use tiebeam_core::raft::{
    Configuration, Entry, HardState, MemberId, Payload, PersistToken, Restored, Snapshot, Write,
};
use tiebeam_store::FILE_NAME;

use crate::single_node::{Directory, SingleNode};

/// The format that this version writes.
const LATEST: u32 = 3;

/// The files of a store. Formats 1 and 2 have only the first one.
const FILES: [&str; 2] = ["leadership.redb", FILE_NAME];

/// Path of the fixture for `format` and the scenario `scenario`.
fn fixture_path(format: u32, scenario: &str, file: &str) -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/group/formats");
    let extension = Path::new(file).extension().unwrap().display();
    tests.join(format!("{format}-{scenario}.{extension}.gz"))
}

/// Unpacks those fixtures into a directory.
fn directory(format: u32, scenario: &str) -> Directory {
    let directory = Directory::new();
    std::fs::create_dir_all(&directory.0).unwrap();
    for name in &FILES[..if format < 3 { 1 } else { 2 }] {
        let file = std::fs::File::open(fixture_path(format, scenario, name)).unwrap();
        let mut bytes = Vec::new();
        GzDecoder::new(file).read_to_end(&mut bytes).unwrap();
        std::fs::write(directory.0.join(name), bytes).unwrap();
    }
    directory
}

/// Saves a directory's files as fixtures.
fn save_fixture(directory: &Directory, scenario: &str) {
    for name in FILES {
        let file = std::fs::File::create(fixture_path(LATEST, scenario, name)).unwrap();
        let mut out = GzEncoder::new(file, flate2::Compression::best());
        let bytes = std::fs::read(directory.0.join(name)).unwrap();
        out.write_all(&bytes).unwrap();
        out.finish().unwrap();
    }
}

/// Returns one record of each kind that a member writes in a format.
fn records(format: u32) -> Stored {
    let members = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect::<Vec<_>>();
    let name = |text| NodeName::parse(text).unwrap();
    let nodes = [(MemberId(1), name("a@h")), (MemberId(9), name("ü@h"))];
    let bootstrap = Configuration::new(members(&[1, 2, 3]), []).unwrap();
    let joint = Configuration::joint(members(&[1, 4]), members(&[1, 2]), members(&[9])).unwrap();
    let payloads = [
        Payload::Noop,
        Payload::Command(Arc::from(*b"a command")),
        Payload::Command(Arc::from(vec![7; 100_000])),
        Payload::Configuration(joint.clone().on_nodes(nodes.clone())),
    ];
    let entries = (8..).zip(payloads).map(|(index, payload)| Entry {
        index,
        term: index / 4,
        payload,
    });
    Stored {
        bootstrap: Some(BootstrapRecord {
            group: 77,
            configuration: bootstrap.clone().on_nodes(nodes.clone()),
            agreed: true,
        }),
        restored: Restored {
            hard: HardState {
                term: 6,
                vote: Some(MemberId(2)),
            },
            // Format 1 has no such record.
            committed: if format == 1 { 0 } else { 10 },
            snapshot: Some(Snapshot {
                index: 9,
                term: 2,
                configuration: bootstrap.on_nodes(nodes),
                state: (0..200_000).map(|at| (at / 1000) as u8).collect(),
            }),
            entries: entries.collect(),
        },
    }
}

/// Writes enough data to trigger log compaction.
fn write_group(directory: &Directory) {
    let mut node = SingleNode::start(directory);
    node.put("first", "value of the first");
    node.put("gone", "value that is removed");
    for number in 10..40 {
        node.put("large", &format!("{number} {}", "x".repeat(100_000)));
    }
    let (key, expect) = (b"gone".to_vec(), Expect::Anything);
    node.call(Command::Delete { key, expect });
    let lock = Command::Acquire {
        kind: Kind::Lock,
        name: b"lock".to_vec(),
        value: Arc::from(*b"holder"),
        ttl: None,
        pid: Arc::from(*b"pid"),
        wait: false,
    };
    assert!(matches!(node.call(lock), Answer::Done(_)));
    node.put("last", "value of the last");
}

fn assert_group_restored(directory: &Directory) {
    let snapshot = directory.open().stored.restored.snapshot;
    assert!(snapshot.is_some(), "a part of it is in a snapshot");
    let mut node = SingleNode::start(directory);
    let keys = node.keys();
    let keys: Vec<(&str, &str)> = keys
        .iter()
        .map(|(key, value)| (&key[..], &value[..]))
        .collect();
    assert_eq!(
        keys,
        [("first", "value"), ("large", "39 xx"), ("last", "value")]
    );
    let holder = Command::Holder {
        kind: Kind::Lock,
        name: b"lock".to_vec(),
        read: Read::Linear,
    };
    match node.call(holder) {
        Answer::Holder(Some(holder)) => assert_eq!(&*holder.value, b"holder"),
        reply => panic!("{reply:?}"),
    }
    node.put("later", "value of another version");
}

#[test]
fn records_of_every_format_decode() {
    for format in 1..=LATEST {
        let directory = directory(format, "records");
        let opened = directory.open();
        assert_eq!(opened.member, MemberId(5));
        assert_eq!(opened.stored, records(format), "format {format}");
    }
}

#[test]
fn group_resumes_from_every_format() {
    for format in 1..=LATEST {
        let directory = directory(format, "group");
        assert_group_restored(&directory);
        let keys = SingleNode::start(&directory).keys();
        assert_eq!(keys.len(), 4, "format {format}: {keys:?}");
    }
}

#[test]
#[ignore = "writes the files of the present format"]
fn manual_write_format_fixtures() {
    let directory = Directory::new();
    let Stored {
        bootstrap,
        restored,
    } = records(LATEST);
    let disk = Disk {
        bootstrap,
        clear: false,
        write: Write {
            token: PersistToken(1),
            hard: Some(restored.hard),
            committed: restored.committed,
            snapshot: restored.snapshot,
            purge: 0,
            truncate: None,
            entries: restored.entries,
        },
    };
    directory.open().store.write(&disk).unwrap();
    save_fixture(&directory, "records");

    let directory = Directory::new();
    write_group(&directory);
    save_fixture(&directory, "group");
}
