//! Test vector directories: a full set for OTP 25, and the differences for other releases. See
//! `vectors/README.md`.

use std::path::{Path, PathBuf};

/// The first release in [`dirs`], which has the full set of vectors.
pub(crate) const FIRST: &str = "otp25";

/// A folder for each release, with the release's name: `otp25`, `otp27`, `otp29`.
pub(crate) fn dirs() -> Vec<(String, PathBuf)> {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vectors");
    let mut dirs = vec![(FIRST.to_owned(), vectors.clone())];
    for entry in std::fs::read_dir(vectors).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with("otp") {
            dirs.push((name, entry.path()));
        }
    }
    dirs.sort();
    assert!(dirs.len() >= 3, "{dirs:?}");
    dirs
}

pub(crate) fn bytes_of_hex(hex: &str) -> Vec<u8> {
    hex::decode(hex).unwrap()
}
