//! A member's disk usage, which `storage.md` bounds to four times the stored data plus a few
//! megabytes.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::single_node::{Directory, SingleNode};

const MIB: u64 = 1024 * 1024;

/// The amount of stored data.
const STORED: u64 = 8 * MIB;

/// Returns the total disk usage of all files.
fn disk_usage(directory: &Directory) -> u64 {
    let files = std::fs::read_dir(&directory.0).unwrap();
    // A file may be renamed between the listing and this call.
    let blocks = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks()));
    blocks.sum::<u64>() * 512
}

/// Repeatedly overwrites 8 MiB of `length`-byte values, and returns the peak disk usage.
fn peak_disk_usage(length: u64) -> u64 {
    let directory = Directory::new();
    let mut node = SingleNode::start(&directory);
    let (count, batch_size) = (STORED / length, (MIB / 4 / length).clamp(1, 200));
    let (peak, done) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        // Usage peaks while a new file is written beside the old one.
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                peak.fetch_max(disk_usage(&directory), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        for round in 0..4 {
            for first in (0..count).step_by(batch_size as usize) {
                let keys = first..count.min(first + batch_size);
                let value = format!("{round:08}").repeat(length as usize / 8);
                node.put_all(keys.map(|key| (format!("key {key}"), value.clone())));
            }
        }
        done.store(true, Ordering::Relaxed);
    });
    peak.into_inner()
}

#[test]
fn overwritten_data_is_reclaimed() {
    for length in [500, 2_100, 70_000] {
        let peak = peak_disk_usage(length);
        println!("values of {length} bytes: {} MiB", peak / MIB);
        // The additional megabytes hold the tail of the log, in both files; an entry may fill a
        // page with half its length.
        assert!(
            peak <= 4 * STORED + 24 * MIB,
            "values of {length} bytes: {peak}"
        );
    }
}
