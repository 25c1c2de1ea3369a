//! Atoms and their texts. Version 2.16 of the VM's interface knows only atoms in Latin-1, so others take the way through the external
//! term format.

use rustler::{Atom, Env, Error, NifResult, Term};

const VERSION: u8 = 131;
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;

/// Returns the text of an atom.
pub(crate) fn text(atom: Term<'_>) -> NifResult<String> {
    atom.atom_to_string().or_else(|error| {
        let encoded = atom.to_binary();
        match encoded.as_slice() {
            [VERSION, SMALL_ATOM_UTF8, _, text @ ..] | [VERSION, ATOM_UTF8, _, _, text @ ..] => {
                String::from_utf8(text.to_vec()).map_err(|_| error)
            }
            _ => Err(error),
        }
    })
}

/// Returns the atom of a text that has at most 255 characters.
pub(crate) fn of(env: Env<'_>, text: &str) -> NifResult<Atom> {
    if text.is_ascii() {
        return Atom::from_bytes(env, text.as_bytes());
    }
    let length = u16::try_from(text.len()).map_err(|_| Error::BadArg)?;
    let encoded = [
        &[VERSION, ATOM_UTF8],
        &length.to_be_bytes(),
        text.as_bytes(),
    ]
    .concat();
    #[allow(unsafe_code)]
    // SAFETY: the bytes are one atom. The safe function would refuse it only because it is new.
    let decoded = unsafe { env.binary_to_term_trusted(&encoded) };
    decoded.ok_or(Error::BadArg)?.0.decode()
}

/// The atom that was asked for last. Rows in a row mostly have the same scope and node, and a look-up takes a lock of the VM.
#[derive(Default)]
pub(crate) struct Last<'t>(Option<(&'t str, Atom)>);

impl<'t> Last<'t> {
    /// Returns the atom of a text, as [`of`] does.
    pub(crate) fn of(&mut self, env: Env<'_>, text: &'t str) -> NifResult<Atom> {
        match self.0 {
            Some((last, atom)) if last == text => Ok(atom),
            _ => Ok(self.0.insert((text, of(env, text)?)).1),
        }
    }
}
