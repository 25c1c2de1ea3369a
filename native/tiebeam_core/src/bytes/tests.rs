//! Golden tests for wire and disk formats. The files in `vectors/` contain one hex-encoded value
//! per line. Existing lines never change, because older and newer versions read the same bytes. A
//! new kind of value gets a new line.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;

use crate::random::Random;

/// Parses a file from `vectors/`.
pub(crate) fn values(file: &str) -> Vec<Vec<u8>> {
    file.lines()
        .map(|line| hex::decode(line).unwrap())
        .collect()
}

/// Checks that the encodings still match a file in `vectors/`.
pub(crate) fn assert_unchanged(file: &str, written: impl IntoIterator<Item = Vec<u8>>) {
    let (known, written): (Vec<_>, Vec<_>) = (values(file), written.into_iter().collect());
    for (line, (known, written)) in known.iter().zip(&written).enumerate() {
        assert_eq!(
            hex::encode(written),
            hex::encode(known),
            "line {}",
            line + 1
        );
    }
    let new: Vec<String> = written.iter().skip(known.len()).map(hex::encode).collect();
    assert!(
        new.is_empty(),
        "add these lines to the file:\n{}",
        new.join("\n")
    );
    assert_eq!(
        written.len(),
        known.len(),
        "a value of the file is not written any more"
    );
}

/// Checks that messages round-trip, and that corrupted input either fails to decode or re-encodes
/// to the same bytes.
pub(crate) fn assert_sound<M: Debug + PartialEq, E: Debug + PartialEq>(
    messages: &[M],
    encode: impl Fn(&M) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> Result<M, E>,
) {
    let mut random = Random::from_seed(0x7131);
    let mut read = 0;
    for message in messages {
        let bytes = encode(message);
        assert_eq!(decode(&bytes).as_ref(), Ok(message));
        for _ in 0..2000 {
            let mut flipped = bytes.clone();
            for _ in 0..=random.below(3) {
                let at = random.below(bytes.len() as u64) as usize;
                flipped[at] = random.bits() as u8;
            }
            if let Ok(message) = decode(&flipped) {
                read += 1;
                assert_eq!(encode(&message), flipped, "{message:?}");
            }
        }
    }
    assert!(read > 1000, "some flips leave a message: {read}");
}
