//! Lenient PEM file parsing. Errors never include file contents, which may be a private key.

use std::io::ErrorKind;
use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::{PemObject, SectionKind};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;

const ENCRYPTED: &str = "its key is encrypted, which is not supported; remove the passphrase with \
                         `openssl pkey -in ENCRYPTED -out PLAIN`";

/// Returns the certificates in a file. Fails if there are none.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    read(path, "certificate")
}

/// Returns the private key in a file.
pub(super) fn secret(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    Ok(read(path, "private key")?.remove(0))
}

/// Returns the sections of one type, and at least one.
fn read<T: PemObject>(path: &Path, wanted: &'static str) -> Result<Vec<T>, TlsError> {
    let damaged = |reason: &str| TlsError::Read {
        path: path.to_owned(),
        reason: reason.to_owned(),
    };
    let text = std::fs::read_to_string(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => damaged("it is not in UTF-8; save it so, or convert it from DER"),
        _ => damaged(&error.to_string()),
    })?;
    // An environment variable may have escaped the line breaks.
    let line_breaks = ["\\r", "\\n", "\r", "\n"];
    let text = (line_breaks.iter()).fold(text, |text, line_break| text.replace(line_break, " "));
    let is_encrypted = text.contains("ENCRYPTED");
    // The parser's errors would leak file contents.
    let sections = pem::parse_many(&text).map_err(|_| match is_encrypted {
        true => damaged(ENCRYPTED),
        false => damaged("malformed data between BEGIN and END"),
    })?;
    // The parser skips a truncated section, as in a chain that is still being written.
    if sections.len() < text.matches("-----BEGIN ").count() {
        return Err(damaged("a section has no matching END marker"));
    }
    let convert = |section: pem::Pem| {
        let kind = SectionKind::try_from(section.tag().as_bytes()).ok()?;
        T::from_pem(kind, section.into_contents())
    };
    let found: Vec<_> = sections.into_iter().filter_map(convert).collect();
    match found.is_empty() {
        false => Ok(found),
        true if is_encrypted => Err(damaged(ENCRYPTED)),
        true => Err(TlsError::Empty {
            path: path.to_owned(),
            wanted,
        }),
    }
}
