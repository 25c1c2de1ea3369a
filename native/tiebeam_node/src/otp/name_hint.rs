//! Warns when a lookup confuses an atom with a string: `"x"` is an atom for `global` and a binary
//! for `pg`. Both are valid names, so a lookup cannot fall back to the other.

use std::sync::LazyLock;

use tiebeam_wire::{Atom, Term};

use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

static THROTTLE: LazyLock<Mutex<LogThrottle>> = LazyLock::new(Mutex::default);

/// Logs a warning if a name that was not found exists in the other form.
pub(super) fn warn_if_confused(kind: &str, name: &Term, exists: impl FnOnce(&Term) -> bool) {
    let (text, other, constructor) = match name {
        Term::Atom(atom) => (atom.clone(), Term::from(atom.as_str()), "Term::from"),
        Term::Binary(text) => match str::from_utf8(text)
            .ok()
            .and_then(|text| Atom::new(text).ok())
        {
            Some(atom) => (atom.clone(), Term::from(atom), "Atom::of"),
            None => return,
        },
        _ => return,
    };
    if exists(&other) && THROTTLE.lock().is_due(&format!("{kind} {name}")) {
        let text = text.as_str();
        warn!("no {kind} {name}, but {other} exists; to use that, pass {constructor}({text:?})");
    }
}
