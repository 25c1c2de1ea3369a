//! An acknowledged name maps to its process in the local table until a loss is reported. (Horde
//! loses names of live processes when a netsplit heals.)

use super::*;

pub(super) fn check(host: &Host) {
    for (key, (pid, _)) in &host.promised {
        // The driver inserted this row for a claim, and has yet to report it.
        if host.claims.contains_key(key) {
            continue;
        }
        let row = host.table.get(key);
        let row =
            row.unwrap_or_else(|| panic!("{} lost {key:?} of {}", host.name, pid.escape_ascii()));
        assert!(
            row.pid == *pid,
            "{}: {key:?} was promised to {}, the table says {}",
            host.name,
            pid.escape_ascii(),
            row.pid.escape_ascii()
        );
    }
    for (key, pid) in &host.joined {
        let row = host.table.get(key).map(|row| &row.pid);
        assert_eq!(row, Some(pid), "{} lost the membership {key:?}", host.name);
    }
}
