//! An in-memory disk with fault injection.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use redb::StorageBackend;
use tiebeam_core::Random;
use tiebeam_core::leadership::MemberId;

use crate::error::StoreError;
use crate::log::Medium;
use crate::place::Place;
use crate::store::{Opened, Store};

/// A disk that can fill up, fail or lose power.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeDisk(Arc<Mutex<Platter>>);

#[derive(Debug, Clone, Default)]
pub(super) struct Platter {
    /// The legacy file, followed by all logs.
    files: Vec<Contents>,
    /// Index of the current log in `files`.
    named: Option<usize>,
    /// File size at which the disk is full.
    pub(super) full_at: Option<u64>,
    /// The number of syncs that succeed before one fails.
    pub(super) syncs_left: Option<usize>,
}

/// A file.
#[derive(Debug, Clone, Default)]
struct Contents {
    /// The bytes that the process reads and writes.
    bytes: Vec<u8>,
    /// The bytes guaranteed to survive a power failure.
    synced: Vec<u8>,
    /// The changes since then, which may or may not have reached the disk.
    unsynced: Vec<Change>,
    /// Number of changes abandoned by a failed sync. As on Linux, no later sync writes them.
    given_up: usize,
}

#[derive(Debug, Clone)]
enum Change {
    Length(u64),
    Bytes(u64, Vec<u8>),
}

fn change(bytes: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Length(length) => bytes.resize(*length as usize, 0),
        Change::Bytes(at, written) => {
            let (at, end) = (*at as usize, *at as usize + written.len());
            bytes.resize(bytes.len().max(end), 0);
            bytes[at..end].copy_from_slice(written);
        }
    }
}

impl Contents {
    fn new(bytes: Vec<u8>) -> Self {
        Self {
            synced: bytes.clone(),
            bytes,
            ..Self::default()
        }
    }

    /// Returns the file after a power failure, in which each unsynced change may be lost.
    fn cut(&self, random: &mut Random) -> Self {
        let mut bytes = self.synced.clone();
        for unsynced in &self.unsynced {
            match unsynced {
                // A file system applies size changes in order.
                Change::Length(_) => change(&mut bytes, unsynced),
                Change::Bytes(at, written) => {
                    // A disk writes whole sectors.
                    let (mut at, mut rest) = (*at, &written[..]);
                    while !rest.is_empty() {
                        let sector;
                        (sector, rest) = rest.split_at(rest.len().min(512 - at as usize % 512));
                        if random.below(2) == 0 {
                            change(&mut bytes, &Change::Bytes(at, sector.to_vec()));
                        }
                        at += sector.len() as u64;
                    }
                }
            }
        }
        Self::new(bytes)
    }
}

impl FakeDisk {
    /// Creates a disk with a legacy file, which may be empty.
    pub(super) fn new(earlier: Vec<u8>) -> Self {
        let platter = Platter {
            files: vec![Contents::new(earlier)],
            ..Platter::default()
        };
        Self(Arc::new(Mutex::new(platter)))
    }

    pub(super) fn platter(&self) -> MutexGuard<'_, Platter> {
        self.0.lock().unwrap()
    }

    /// Contents of the legacy file.
    pub(super) fn earlier(&self) -> Vec<u8> {
        self.platter().files[0].bytes.clone()
    }

    /// The bytes of the log.
    pub(super) fn log(&self) -> Vec<u8> {
        let platter = self.platter();
        platter.files[platter.named.unwrap()].bytes.clone()
    }

    /// Returns a copy of the disk with different log contents.
    pub(super) fn with_log(&self, bytes: Vec<u8>) -> Self {
        let earlier = self.platter().files[0].clone();
        let platter = Platter {
            files: vec![earlier, Contents::new(bytes)],
            named: Some(1),
            ..Platter::default()
        };
        Self(Arc::new(Mutex::new(platter)))
    }

    pub(super) fn open(&self) -> Result<Opened, StoreError> {
        let (path, owner) = (Path::new("memory"), "a@h in \"default\"".to_owned());
        let place = Box::new(self.clone());
        Store::open_in(path, owner, || MemberId(5), self.file(0), place)
    }

    pub(super) fn file(&self, number: usize) -> FakeFile {
        FakeFile {
            disk: self.clone(),
            number,
            at: 0,
        }
    }

    /// Returns the disk after a power cut.
    pub(super) fn cut(&self, random: &mut Random) -> Self {
        let platter = self.platter();
        let files = platter.files.iter().map(|file| file.cut(random));
        let platter = Platter {
            files: files.collect(),
            named: platter.named,
            ..Platter::default()
        };
        Self(Arc::new(Mutex::new(platter)))
    }
}

impl Place for FakeDisk {
    fn log(&self) -> io::Result<Option<Box<dyn Medium>>> {
        let named = self.platter().named;
        Ok(named.map(|number| Box::new(self.file(number)) as Box<dyn Medium>))
    }

    fn begin(&self) -> io::Result<Box<dyn Medium>> {
        let number = {
            let platter = &mut *self.platter();
            platter.files.push(Contents::default());
            platter.files.len() - 1
        };
        Ok(Box::new(self.file(number)))
    }

    fn replace(&self) -> io::Result<()> {
        let platter = &mut *self.platter();
        platter.named = Some(platter.files.len() - 1);
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct FakeFile {
    disk: FakeDisk,
    number: usize,
    /// The file position.
    at: u64,
}

impl FakeFile {
    fn make(&self, made: Change) -> io::Result<()> {
        let platter = &mut *self.disk.platter();
        let file = &mut platter.files[self.number];
        let length = match &made {
            Change::Length(length) => *length,
            Change::Bytes(at, bytes) => at + bytes.len() as u64,
        };
        if platter.full_at.is_some_and(|full| length > full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change(&mut file.bytes, &made);
        file.unsynced.push(made);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let platter = &mut *self.disk.platter();
        let file = &mut platter.files[self.number];
        if let Some(left) = &mut platter.syncs_left {
            if *left == 0 {
                file.given_up = file.unsynced.len();
                return Err(io::Error::other("input/output error"));
            }
            *left -= 1;
        }
        let unsynced = std::mem::take(&mut file.unsynced);
        for made in &unsynced[std::mem::take(&mut file.given_up)..] {
            change(&mut file.synced, made);
        }
        Ok(())
    }
}

impl StorageBackend for FakeFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.platter().files[self.number].bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (platter, at) = (self.disk.platter(), offset as usize);
        let bytes = platter.files[self.number].bytes.get(at..at + out.len());
        out.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.make(Change::Length(length))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.make(Change::Bytes(offset, data.to_vec()))
    }
}

impl Medium for FakeFile {
    fn set_len(&mut self, length: u64) -> io::Result<()> {
        self.make(Change::Length(length))
    }

    fn sync(&mut self) -> io::Result<()> {
        Self::sync(self)
    }
}

impl Read for FakeFile {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let platter = self.disk.platter();
        let mut left = &platter.files[self.number].bytes[self.at as usize..];
        let read = left.read(out)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl io::Write for FakeFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.make(Change::Bytes(self.at, data.to_vec()))?;
        self.at += data.len() as u64;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for FakeFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::End(_) => StorageBackend::len(self)?,
            SeekFrom::Current(by) => self.at.saturating_add_signed(by),
        };
        Ok(self.at)
    }
}
