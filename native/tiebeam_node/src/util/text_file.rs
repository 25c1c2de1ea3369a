//! Reads text files, stripping any byte-order mark.

#[cfg(feature = "tls-no-provider")]
use std::fs;
use std::io;
#[cfg(feature = "tls-no-provider")]
use std::path::Path;

/// The byte-order mark that some editors prepend to UTF-8 files.
pub(crate) const MARK: char = '\u{feff}';

#[cfg(feature = "tls-no-provider")]
/// Reads a text file without its byte-order mark. Blocks the thread, so use it only for small
/// files.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut text = decode(fs::read(path)?)?;
    if text.starts_with(MARK) {
        text.drain(..MARK.len_utf8());
    }
    Ok(text)
}

/// Decodes file contents as UTF-8. The error explains how to fix the encoding.
pub(crate) fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let problem = match bytes.as_slice() {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => "it is in UTF-16: save it as UTF-8",
        _ => "it is not in UTF-8: save it as UTF-8",
    };
    String::from_utf8(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_encoding_is_reported() {
        let error = |bytes: &[u8]| decode(bytes.to_vec()).unwrap_err().to_string();
        assert!(error(b"\xff\xfea\0").contains("UTF-16"));
        assert!(error(b"caf\xe9").contains("not in UTF-8"));
        assert_eq!(decode("café".into()).unwrap(), "café");
    }
}
