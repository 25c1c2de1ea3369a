//! The rules that depend on where a value comes from, or goes to.
//!
//! They are thread-local, so that they also reach the reads that a type starts itself, such as a
//! message's migrations.

use std::cell::Cell;

use crate::Term;

#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// Whether the rules for [stored](stored) values apply.
    pub(super) is_stored: bool,
    /// Whether the value is new, and will be read under those rules.
    pub(super) is_storing: bool,
    /// Whether an atom is read as its name where a type expects a string.
    pub(super) atoms_are_text: bool,
    /// Whether the writer uses `undefined` for `None`.
    pub(super) undefined_is_none: bool,
}

thread_local! {
    static RULES: Cell<Rules> = const {
        Cell::new(Rules {
            is_stored: false,
            is_storing: false,
            atoms_are_text: true,
            undefined_is_none: false,
        })
    };
}

#[inline]
pub(super) fn current() -> Rules {
    RULES.get()
}

/// Whether a struct refuses a misspelt key: the writer of the value can still correct it.
pub(super) fn refuses_misspellings() -> bool {
    let rules = current();
    !rules.is_stored || rules.is_storing
}

/// Whether an `Option` reads `undefined` as a variant of that name.
pub(super) fn reads_undefined_by_name() -> bool {
    let rules = current();
    !rules.is_stored && !rules.undefined_is_none
}

#[inline]
fn with<T>(change: impl FnOnce(&mut Rules), work: impl FnOnce() -> T) -> T {
    struct Restore(Rules);

    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            RULES.set(self.0);
        }
    }

    let mut rules = current();
    let _restore = Restore(rules);
    change(&mut rules);
    RULES.set(rules);
    work()
}

/// Runs `work` with the rules for stored values, which never change.
///
/// A refused message can be sent again in another form, but a stored value cannot, and all replicas
/// of a state machine must read it alike. Tiebeam applies these rules to keys, to the commands and
/// snapshots of state machines, and to the arguments and states of children and partitions. Use
/// this function if you store a [`Term`], and decode it later. The rules differ as follows:
///
/// - A `String` joins a list that contains binaries.
/// - A tuple or an array reads a `MapSet`.
/// - An `Option` always reads `undefined` as `None`.
/// - An untagged enum only refuses a struct if a later variant has exactly its name, and at least
///   as many fields.
/// - Keys only collide as strings.
/// - A struct ignores a misspelt key.
/// - `Ok` of an untagged unit variant is written as `ok`, and a set inside `Gleam` as a list.
///
/// ```
/// use tiebeam_wire::Term;
/// use tiebeam_wire::value::{from_term, stored};
///
/// let parts = Term::parse(r#"[<<"row ">>, <<"7">>]"#)?;
/// assert!(from_term::<String>(&parts).is_err());
/// assert_eq!(stored(|| from_term::<String>(&parts))?, "row 7");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn stored<T>(work: impl FnOnce() -> T) -> T {
    with(|rules| rules.is_stored = true, work)
}

/// Like [`stored`], for a value that is not stored yet. Refuses to write a `Some` that would be
/// read as `None`, and to read a misspelt key.
#[doc(hidden)]
pub fn storing<T>(write: impl FnOnce() -> T) -> T {
    stored(|| with(|rules| rules.is_storing = true, write))
}

/// Lets `read` decode the result of a call. A bare atom, such as `not_found` or `eof`, reports that
/// there is no result, so it is not text.
#[doc(hidden)]
pub fn read_result<T>(result: &mut Term, read: impl FnOnce(&mut Term) -> T) -> T {
    match result {
        Term::Atom(_) => with(|rules| rules.atoms_are_text = false, || read(result)),
        _ => read(result),
    }
}

/// Lets `read` decode terms whose writer uses `undefined` for `None`.
#[inline]
pub(super) fn with_undefined_as_none<T>(read: impl FnOnce() -> T) -> T {
    with(|rules| rules.undefined_is_none = true, read)
}
