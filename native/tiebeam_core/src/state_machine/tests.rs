//! Tests of the parts. The simulator runs whole replicas.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use super::batches::Command;
use super::keys::{Batch, Commands, Keys, Record, Snapshot, binary};
use super::log::{Comparison, Log};
use super::priority::{Priority, batch_label, snapshot_id};
use super::spacing::Spacing;
use super::trials::Trials;
use super::writer::fate;
use super::{Limits, Settings};
use crate::{Instant, Kind};

/// Calls `step` with the words of each `operation = result` line, and checks its result. Where the
/// hosts have different roles, the result is `BEAM | RUST`.
fn replay(vectors: &str, kind: Kind, mut step: impl FnMut(&[&str]) -> String) {
    for (number, line) in (1..).zip(vectors.lines()) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (operation, result) = line.split_once(" = ").expect("an operation and its result");
        let (beam, rust) = result.split_once(" | ").unwrap_or((result, result));
        let expected = if kind == Kind::Rust { rust } else { beam };
        let words: Vec<&str> = operation.split(' ').collect();
        assert_eq!(step(&words), expected, "{kind:?}, line {number}: {line}");
    }
}

fn lowercase(value: impl core::fmt::Debug) -> String {
    format!("{value:?}").to_lowercase()
}

fn snapshot(at: u64, revision: u64, count: u64) -> Snapshot {
    Snapshot {
        at,
        revision,
        count,
        id: "id".into(),
        parts: 1,
        bytes: 1,
        digest: [1; 16],
    }
}

fn log(snapshot_every: u64, snapshot: Option<Snapshot>) -> Log {
    let settings = Settings {
        snapshot_every,
        ..Settings::new("m", Kind::Rust, 0)
    };
    Log::new(&settings, snapshot)
}

fn log_step(log: &mut Log, words: &[&str]) -> String {
    let mut numbers = Vec::new();
    let mut batches = Vec::new();
    let mut latest = None;
    for word in &words[1..] {
        let fields: Vec<u64> = word.split(':').map(|text| text.parse().unwrap()).collect();
        match fields[..] {
            [number] => numbers.push(number as usize),
            [revision, count] => batches.push(Batch {
                key: vec![],
                revision,
                commands: Commands::join((0..count as usize).map(|_| &[131, 106][..])),
            }),
            [at, revision, count, digest] => {
                latest = Some(Snapshot {
                    digest: [digest as u8; 16],
                    ..snapshot(at, revision, count)
                });
            }
            _ => panic!("invalid argument: {word}"),
        }
    }
    match (words[0], &numbers[..]) {
        ("new", &[snapshot_every]) => {
            *log = self::log(snapshot_every as u64, latest);
            "ok".into()
        }
        ("next", []) => {
            let next = log.next(batches);
            match latest.is_none_or(|latest| log.reaches(&latest, &next)) {
                true => lowercase(Vec::from_iter(next.iter().map(|batch| batch.revision))),
                false => "behind".into(),
            }
        }
        ("apply", &[bytes, digest]) => {
            if !log.applied(batches[0].revision, batches[0].commands.count(), bytes) {
                return "ok".into();
            }
            log.add_checkpoint(Some([digest as u8; 16]));
            "checkpoint".into()
        }
        ("checkpoint", &[digest]) => {
            log.add_checkpoint(Some([digest as u8; 16]));
            "ok".into()
        }
        ("stored", []) => match log.record(latest.unwrap()) {
            Comparison::Diverged => "diverged".into(),
            _ => log.covered().to_string(),
        },
        ("lacks", []) => log.lacks_checkpoint(&latest.unwrap()).to_string(),
        ("full", []) => log.is_full().to_string(),
        ("accepts", &[from, to]) => log.accepts(from, to).to_string(),
        _ => panic!("invalid operation: {words:?}"),
    }
}

#[test]
fn log_matches_its_vectors() {
    let mut log = log(1, None);
    let vectors = include_str!("../../vectors/machine_log.txt");
    replay(vectors, Kind::Rust, |words| log_step(&mut log, words));
}

#[test]
fn leftovers_match_their_vectors() {
    let mut latest = snapshot(0, 0, 0);
    let number = |word: &str| word.parse().unwrap();
    let vectors = include_str!("../../vectors/machine_leftovers.txt");
    replay(vectors, Kind::Rust, |words| match *words {
        ["snapshot", at, revision, id] => {
            latest = snapshot(number(at), number(revision), 1);
            latest.id = id.into();
            "ok".into()
        }
        [key, at] => lowercase(fate(&Keys::new("m"), &latest, key.as_bytes(), number(at))),
        _ => panic!("invalid operation: {words:?}"),
    });
}

#[test]
fn priorities_match_their_vectors() {
    for kind in [Kind::Beam, Kind::Rust] {
        let mut settings = Settings::new("m", kind, 0);
        let vectors = include_str!("../../vectors/machine_writer.txt");
        replay(vectors, kind, |words| match *words {
            ["allow", allows] => {
                settings.allow_data_loss = allows == "true";
                "ok".into()
            }
            ["snapshot", id, is_reproduced] => {
                let is_reproduced = is_reproduced == "true";
                lowercase(Priority::after_snapshot(&settings, id, is_reproduced))
            }
            ["batch", key, beam] => {
                let has_beam = beam == "running" || beam == "late" && kind == Kind::Rust;
                let (key, initial) = (key.as_bytes(), Some([1; 16]));
                lowercase(Priority::after_first_batch(
                    &settings, key, initial, has_beam,
                ))
            }
            ["delay", word] => {
                let all = [Priority::First, Priority::Second, Priority::Last];
                let priority = all.into_iter().find(|it| lowercase(it) == word).unwrap();
                (priority.delay(&settings).as_micros() / 1000).to_string()
            }
            _ => panic!("invalid operation: {words:?}"),
        });
    }
}

#[test]
fn keys_and_values_keep_their_bytes() {
    let keys = Keys::new("m");
    let label = batch_label(Kind::Rust, Some([1; 16]));
    let key = "tiebeam/machine/m/c/00000000000000ab/0000000000000010-rust-";
    let key = format!("{key}{}", "01".repeat(16));
    assert_eq!(keys.batch(0xab, 16, &label), key.as_bytes());
    assert_eq!(batch_label(Kind::Beam, None), "-beam-");
    let chunk = keys.chunk(&snapshot_id(Kind::Beam, 0xcd), 12);
    assert_eq!(chunk, b"tiebeam/snapshot/m/00000000000000cd-beam/0012");

    // `term_to_binary(term_to_binary([1, []]))`, without the string form.
    let batch = Commands::join([&[131, 97, 1][..], &[131, 106]].into_iter());
    assert_eq!(batch.count(), 2);
    let value = hex::encode(batch.into_value());
    assert_eq!(value, "836d0000000a836c0000000261016a6a");

    // `{1, 1 bsl 31, 256, <<"id">>, 1, 1, Digest}`
    let stored = snapshot(9, 1 << 31, 256);
    let value = "83680761016e04000000008062000001006d000000026964610161016d00000010";
    let value = format!("{value}{}", "01".repeat(16));
    assert_eq!(hex::encode(stored.encode()), value);
    assert_eq!(Snapshot::decode(9, &stored.encode()), Some(stored));
}

#[test]
fn only_a_machine_s_records_are_read() {
    let read = |key: &str, value: &[u8]| {
        let key = format!("tiebeam/machine/m/{key}").into();
        Keys::new("m").read(key, Some(value.into()), 9)
    };
    let value = snapshot(9, u64::MAX, 4).encode();
    assert!(matches!(
        read("snapshot", &value),
        Some(Record::Snapshot(_))
    ));
    for length in 0..value.len() {
        let record = read("snapshot", &value[..length]);
        assert!(matches!(record, Some(Record::Unsupported)));
    }
    assert!(matches!(
        read("c/a/1", &binary(b"b")),
        Some(Record::Batch(_))
    ));
    assert!(read("c/a/1", &[131, 97, 1]).is_none());
    let record = read("snapshot", b"\x83h\x01a\x02");
    assert!(matches!(record, Some(Record::NoSnapshot)));
    assert!(read("d", &binary(b"b")).is_none());
    for (value, expected) in [
        (&b"\x83\x77\x09restoring"[..], true),
        (b"\x83\x64\x00\x09restoring", true),
        (b"\x83\x6a", false),
    ] {
        let record = read("reset", value);
        assert!(matches!(record, Some(Record::Reset { is_restoring }) if is_restoring == expected));
    }
}

#[test]
fn trials_favor_another_kind_of_command_and_refuse_the_rest_soon() {
    let at = Instant::from_millis;
    let mut trials = Trials::new();
    for (caller, text) in ["put 1", "put 2", "put 3", "delete 1"].iter().enumerate() {
        let command = Command {
            caller,
            bytes: text.as_bytes().into(),
            deadline: at(5_000),
            is_check_final: false,
        };
        trials.add(at(0), command).unwrap();
    }
    let (first, late) = trials.begin(at(0)).unwrap();
    assert!(late.is_empty());
    trials.end(at(200), first.as_ref());
    assert!(trials.begin(at(299)).is_none(), "queries get their turn");
    let (second, late) = trials.begin(at(300)).unwrap();
    assert_eq!((second.unwrap().caller, late), (3, vec![1, 2]));
    assert_eq!(trials.deadline(), None);
}

/// Returns how many bytes are encoded per command, and the largest log, if each encoded state
/// becomes a snapshot.
fn spaced(size: usize, batch_bytes: usize, store_bytes: usize) -> (usize, usize) {
    const BATCHES: u64 = 50_000;
    const COMMANDS: u64 = 20;
    let mut log = log(Settings::SNAPSHOT_EVERY, None);
    let mut spacing = Spacing::new(Limits::DEFAULT, size);
    let mut encoded = 0;
    let mut longest = 0;
    for revision in 1..=BATCHES {
        if !log.applied(revision, COMMANDS, batch_bytes) {
            continue;
        }
        longest = longest.max(log.bytes());
        if spacing.skips(&log, store_bytes) {
            log.add_checkpoint(None);
        } else {
            log.add_checkpoint(Some([1; 16]));
            spacing.encoded(size);
            encoded += size;
            log.record(snapshot(revision, revision, log.count));
        }
    }
    (encoded / (BATCHES * COMMANDS) as usize, longest)
}

#[test]
fn encoding_per_command_does_not_grow_with_the_state() {
    for size in [10_000, 100_000, 1_000_000, 8_000_000] {
        let (encoded, _) = spaced(size, 600, size);
        assert!(encoded <= 128, "{encoded} bytes per command of {size}");
    }
}

#[test]
fn spaced_checkpoints_keep_the_log_short() {
    let limits = Limits::DEFAULT;
    for batch_bytes in [600, 20_000, 80_000, 110_000] {
        let (_, longest) = spaced(limits.state, batch_bytes, limits.state);
        assert!(longest < limits.log / 2, "{longest} for {batch_bytes}");
    }
    // A store that is nearly full keeps only the commands of one checkpoint.
    let (_, longest) = spaced(limits.state, 488, limits.store - limits.state);
    assert_eq!(longest, 50 * 1000);
}
