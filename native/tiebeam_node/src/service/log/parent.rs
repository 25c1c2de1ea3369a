//! Records for the Elixir side, written to stdout and read by `Tiebeam.RustService.Log.Output`.
//!
//! A record is a line: a record separator (U+001E), `tiebeam`, its kind and a term, separated by
//! spaces. The term is in the external term format, with `%` and line breaks percent-encoded.
//! Records carry the contract, and the events that are logged before the channel is open.

use std::io::Write;

use tiebeam_wire::Term;
use tiebeam_wire::value::to_vec;

pub(crate) fn report(kind: &str, term: &Term) {
    let Ok(bytes) = to_vec(term) else { return };
    let mut line = format!("\u{1e}tiebeam {kind} ").into_bytes();
    for byte in bytes {
        match byte {
            b'%' => line.extend(b"%25"),
            b'\n' => line.extend(b"%0A"),
            b'\r' => line.extend(b"%0D"),
            byte => line.push(byte),
        }
    }
    line.push(b'\n');
    // An error means that the parent is gone, and this process is about to be killed.
    let _ = std::io::stdout().lock().write_all(&line);
}
