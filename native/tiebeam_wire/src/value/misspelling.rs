//! Refuses a key that resembles a field that is absent. Serde would ignore the key, and give the
//! field its default.

use std::borrow::Cow;

use super::Error;
use super::containers::{Kind, STRUCT, Source};
use super::input::Input;
use crate::decode::Head;

/// Minimum length of the longer name at which a missing, extra or swapped letter counts. Shorter
/// names, such as `id` and `ids`, are too often both meant.
const SLIP_MIN: usize = 4;

/// The same for a wrong letter. Many words of four letters differ in one: `date` and `data`.
const SUBSTITUTION_MIN: usize = 5;

/// Whether `key` is probably meant to be `field`: it differs only in case and separators, and in at
/// most one slip. A first letter, a digit or a word of one letter tells real names apart, as in
/// `xmin`, `line2` and `offset_y`.
pub(super) fn resembles(key: &[u8], field: &str) -> bool {
    // Forms and databases mark their own keys with an underscore, as in `_target` and `_id`.
    let (Some(first), [field_first, field_rest @ ..]) = (key.first(), field.as_bytes()) else {
        return false;
    };
    let may_be_swapped = || field_rest.first() == Some(first);
    (first.eq_ignore_ascii_case(field_first) || may_be_swapped())
        && key.len() <= 2 * field.len() + 1
        && differs_by_a_slip(key, field.as_bytes())
}

fn differs_by_a_slip(key: &[u8], field: &[u8]) -> bool {
    let (mut rest, mut field_rest) = (letters(key), letters(field));
    let mut common = 0;
    let (found, expected) = loop {
        match (rest.next(), field_rest.next()) {
            (None, None) => return true,
            (found, expected) if found == expected => common += 1,
            difference => break difference,
        }
    };
    let is_extra = rest
        .clone()
        .eq(expected.into_iter().chain(field_rest.clone()));
    let is_missing = field_rest.clone().eq(found.into_iter().chain(rest.clone()));
    let (mut after, mut field_after) = (rest.clone(), field_rest.clone());
    let is_swap = (after.next(), field_after.next()) == (expected, found) && after.eq(field_after);
    let (slip, min) = match () {
        () if is_swap => ([found, expected], SLIP_MIN),
        () if common == 0 => return false,
        () if is_extra => ([found, None], SLIP_MIN),
        () if is_missing => ([None, expected], SLIP_MIN),
        () if rest.eq(field_rest) => ([found, expected], SUBSTITUTION_MIN),
        () => return false,
    };
    let is_in = |name: &[u8], letter: Option<u8>| {
        letter.is_some_and(|it| it.is_ascii_digit() || is_word(name, common))
    };
    letters(key).count().max(letters(field).count()) >= min
        && !is_in(key, slip[0])
        && !is_in(field, slip[1])
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b'_' | b'-' | b' ' | b'?')
}

fn letters(name: &[u8]) -> impl Iterator<Item = u8> + Clone {
    let letters = name.iter().filter(|byte| !is_separator(byte));
    letters.map(u8::to_ascii_lowercase)
}

/// Whether the letter with this index is a word by itself, in snake case or camel case.
fn is_word(name: &[u8], index: usize) -> bool {
    let mut offsets = (0..name.len()).filter(|&at| !is_separator(&name[at]));
    offsets.nth(index).is_some_and(|at| {
        let before = name[..at].last();
        let is_hump = name[at].is_ascii_uppercase() && before.is_some_and(u8::is_ascii_lowercase);
        (is_hump || before.is_none_or(is_separator)) && name.get(at + 1).is_none_or(is_separator)
    })
}

/// Checks the next term: a map or a proplist that a struct has read, with a key that resembles a field.
#[cold]
pub(super) fn check(mut input: Input<'_>, fields: &[&str]) -> Result<(), Error> {
    let mut source = match input.head()? {
        Head::Map(len) => Source::new(len, Kind::Map),
        Head::List(len) => Source::new(len, Kind::List),
        _ => return Ok(()),
    };
    let kind = source.kind;
    let mut is_present = vec![false; fields.len()];
    // The first unknown key that resembles each field.
    let mut suspects: Vec<Option<Cow<'_, str>>> = vec![None; fields.len()];
    while source.next(&mut input)?.is_some() {
        let is_flag = kind != Kind::Map && matches!(input.peek()?, Head::Atom(_));
        if kind != Kind::Map && !is_flag {
            input.head()?;
        }
        let position = input.position();
        if let Some(key) = input.name_at(position) {
            if key == STRUCT {
                return Ok(());
            }
            match fields.iter().position(|field| *field == key) {
                Some(index) => is_present[index] = true,
                None => {
                    for (suspect, field) in suspects.iter_mut().zip(fields) {
                        if suspect.is_none() && resembles(key.as_bytes(), field) {
                            *suspect = Some(key.clone());
                        }
                    }
                }
            }
        }
        input.skip()?;
        if !is_flag {
            input.skip()?;
        }
    }
    // Serde lists aliases among the fields, so a field may be present under a similar name.
    let is_served = |key: &str| {
        let mut all = fields.iter().zip(&is_present);
        all.any(|(field, is_present)| *is_present && resembles(key.as_bytes(), field))
    };
    let mut all = suspects.iter().zip(fields);
    match all.find_map(|(key, field)| Some((key.as_deref().filter(|it| !is_served(it))?, field))) {
        Some((key, field)) => Err(Error::shape(format!(
            "unknown field `{key}`, expected `{field}`; correct this key, or remove it"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::resembles;

    #[test]
    fn slips_resemble_their_field() {
        for (field, keys) in [
            (
                "dry_run",
                "dryrun dryRun DRY_RUN dry-run dry_run? dry_rum dry_runs rdy_run",
            ),
            ("discount", "discont discuont disscount discounts"),
            ("height", "hieght heigth"),
            ("tags", "tag tgas"),
            ("id", "ID"),
        ] {
            for key in keys.split(' ') {
                assert!(resembles(key.as_bytes(), field), "{key} for {field}");
            }
        }
    }

    #[test]
    fn other_names_do_not() {
        for (field, keys) in [
            ("discount", "count discounted_at "),
            ("id", "_id ids ip di"),
            ("date", "data rate"),
            ("line1", "line2 line line12"),
            ("offset_x", "offset_y offsetY offset"),
            ("min_amount", "max_amount"),
            ("created_at", "created_by updated_at"),
            ("xoffset", "yoffset offset"),
            ("target", "_target"),
        ] {
            for key in keys.split(' ') {
                assert!(!resembles(key.as_bytes(), field), "{key} for {field}");
            }
        }
    }
}
