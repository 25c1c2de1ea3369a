//! An in-memory disk with fault injection.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use redb::StorageBackend;
use tiebeam_core::Random;
use tiebeam_core::raft::MemberId;

use crate::error::StoreError;
use crate::log::Medium;
use crate::storage::LogStorage;
use crate::store::{Opened, Store};

/// A disk that can fill up, fail or lose power.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeDisk(Arc<Mutex<DiskState>>);

#[derive(Debug, Clone, Default)]
pub(super) struct DiskState {
    /// The legacy file, followed by all logs.
    files: Vec<Contents>,
    /// Index of the current log in `files`.
    current: Option<usize>,
    /// File size at which the disk is full.
    pub(super) full_at: Option<u64>,
    /// The number of syncs that succeed before one fails.
    pub(super) syncs_left: Option<usize>,
    /// The OS error with which creating a file fails.
    pub(super) open_error: Option<i32>,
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
    abandoned: usize,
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
    pub(super) fn new(legacy: Vec<u8>) -> Self {
        let state = DiskState {
            files: vec![Contents::new(legacy)],
            ..DiskState::default()
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    /// Contents of the legacy file.
    pub(super) fn legacy(&self) -> Vec<u8> {
        self.state().files[0].bytes.clone()
    }

    /// The bytes of the log.
    pub(super) fn log(&self) -> Vec<u8> {
        let state = self.state();
        state.files[state.current.unwrap()].bytes.clone()
    }

    /// Returns a copy of the disk with different log contents.
    pub(super) fn with_log(&self, bytes: Vec<u8>) -> Self {
        let legacy = self.state().files[0].clone();
        let state = DiskState {
            files: vec![legacy, Contents::new(bytes)],
            current: Some(1),
            ..DiskState::default()
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(super) fn open(&self) -> Result<Opened, StoreError> {
        let (path, owner) = (Path::new("memory"), "a@h in \"default\"".to_owned());
        let storage = Box::new(self.clone());
        Store::open_in(path, owner, || MemberId(5), self.file(0), storage)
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
        let state = self.state();
        let files = state.files.iter().map(|file| file.cut(random));
        let state = DiskState {
            files: files.collect(),
            current: state.current,
            ..DiskState::default()
        };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl LogStorage for FakeDisk {
    fn log(&self) -> io::Result<Option<Box<dyn Medium>>> {
        let current = self.state().current;
        Ok(current.map(|number| Box::new(self.file(number)) as Box<dyn Medium>))
    }

    fn begin(&self) -> io::Result<Box<dyn Medium>> {
        let number = {
            let state = &mut *self.state();
            if let Some(code) = state.open_error {
                return Err(io::Error::from_raw_os_error(code));
            }
            state.files.push(Contents::default());
            state.files.len() - 1
        };
        Ok(Box::new(self.file(number)))
    }

    fn replace(&self) -> io::Result<()> {
        let state = &mut *self.state();
        state.current = Some(state.files.len() - 1);
        Ok(())
    }

    /// This disk never deletes a file.
    fn set_aside(&self) -> io::Result<std::path::PathBuf> {
        match self.state().open_error {
            Some(code) => Err(io::Error::from_raw_os_error(code)),
            None => Ok("former".into()),
        }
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
    fn make(&self, pending: Change) -> io::Result<()> {
        let state = &mut *self.disk.state();
        let file = &mut state.files[self.number];
        let length = match &pending {
            Change::Length(length) => *length,
            Change::Bytes(at, bytes) => at + bytes.len() as u64,
        };
        if state.full_at.is_some_and(|full| length > full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change(&mut file.bytes, &pending);
        file.unsynced.push(pending);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.disk.state();
        let file = &mut state.files[self.number];
        if let Some(remaining) = &mut state.syncs_left {
            if *remaining == 0 {
                file.abandoned = file.unsynced.len();
                return Err(io::Error::other("input/output error"));
            }
            *remaining -= 1;
        }
        let unsynced = std::mem::take(&mut file.unsynced);
        for pending in &unsynced[std::mem::take(&mut file.abandoned)..] {
            change(&mut file.synced, pending);
        }
        Ok(())
    }
}

impl StorageBackend for FakeFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.number].bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (state, at) = (self.disk.state(), offset as usize);
        let bytes = state.files[self.number].bytes.get(at..at + out.len());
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
        let state = self.disk.state();
        let mut remaining = &state.files[self.number].bytes[self.at as usize..];
        let read = remaining.read(out)?;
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
            SeekFrom::Current(delta) => self.at.saturating_add_signed(delta),
        };
        Ok(self.at)
    }
}
