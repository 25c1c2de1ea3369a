//! Bounded output of the data that an error holds.

use std::fmt;

use tiebeam_wire::text::excerpt;

/// Maximum length of an excerpt, in bytes: enough to recognize a term's shape.
const LENGTH_MAX: usize = 200;

/// Formats the start of a value. `Debug` is bounded too, because `unwrap` and `main` print it.
pub(crate) struct Excerpt<T>(pub(crate) T);

impl<T: fmt::Debug> fmt::Debug for Excerpt<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&excerpt(format_args!("{:?}", self.0), LENGTH_MAX))
    }
}
