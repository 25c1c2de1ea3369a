//! Lenient PEM file parsing. Errors never include file contents, which may be a private key.

use std::io::ErrorKind;
use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::{Error as PemError, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use crate::util::text_file;

/// The dashes around the BEGIN and END markers.
const DASHES: &str = "-----";

/// Returns the certificates in a file. Fails if there are none.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(unreadable(path, "certificate", &PemError::NoItemsFound)),
        Err(error) => Err(unreadable(path, "certificate", &error)),
    }
}

/// Returns the private key in a file.
pub(super) fn secret(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read(path)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        PemError::NoItemsFound if text.contains("ENCRYPTED") => damaged(
            path,
            "its key is encrypted, which is not supported; remove the passphrase with `openssl \
             pkey -in ENCRYPTED -out PLAIN`",
        ),
        error => unreadable(path, "private key", &error),
    })
}

fn read(path: &Path) -> Result<String, TlsError> {
    let text = text_file::read(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => damaged(path, &format!("{error}, or convert it from DER")),
        _ => damaged(path, &error.to_string()),
    })?;
    sections(&text).map_err(|reason| damaged(path, reason))
}

fn damaged(path: &Path, reason: &str) -> TlsError {
    TlsError::Read {
        path: path.to_owned(),
        reason: reason.to_owned(),
    }
}

fn unreadable(path: &Path, wanted: &'static str, error: &PemError) -> TlsError {
    match error {
        PemError::NoItemsFound => TlsError::Empty {
            path: path.to_owned(),
            wanted,
        },
        PemError::SectionTooLarge => damaged(path, "it is too large"),
        // The messages of these errors would leak file contents.
        _ => damaged(path, "malformed data between BEGIN and END"),
    }
}

/// Normalizes PEM sections, putting each BEGIN and END marker on its own line. Line breaks may be
/// lost in environment variables, turned into `\n` or spaces, or missing between concatenated
/// files.
fn sections(text: &str) -> Result<String, &'static str> {
    let text = text.replace("\\r", "").replace("\\n", "\n");
    let mut sections = String::new();
    let mut parts = text.split(DASHES);
    while let Some(part) = parts.next() {
        let Some(kind) = part.strip_prefix("BEGIN ") else {
            continue;
        };
        let body = parts.next().unwrap_or_default();
        if parts.next().and_then(|end| end.strip_prefix("END ")) != Some(kind) {
            return Err("a section has no matching END marker");
        }
        // OpenSSL's legacy format marks an encrypted key with this header instead of a label.
        let kind = match body.contains("Proc-Type:") {
            true => "ENCRYPTED PRIVATE KEY",
            false => kind,
        };
        let body: String = body.split_whitespace().collect();
        sections.push_str(&format!(
            "{DASHES}BEGIN {kind}{DASHES}\n{body}\n{DASHES}END {kind}{DASHES}\n"
        ));
    }
    Ok(sections)
}
