//! Writes the structs of a service's reply as *rows*, `[{value...} | shape]`, so that the VM looks
//! up their keys once. `shape` is a position, from 1, in the table that follows the value.
//!
//! Only a [`Term`] can hold another improper list, so it is escaped as `[term | 0]`. The receiver
//! searches neither maps nor lists that begin with a number or a binary, so these contain no rows
//! or escapes.

use std::borrow::Cow;

use crate::decode::tag;
use crate::encode::{header, write_integer};
use crate::{Atom, Term, atom::AtomTooLong};

/// The number of shapes after which structs are maps. Each row is compared with all of them.
const SHAPES_MAX: usize = 32;

#[derive(Default)]
pub(super) struct RowWriter {
    shapes: Vec<Shape>,
    /// The fields of the unfinished rows, outermost first.
    pub(super) fields: Vec<Field>,
    /// The number of rows and escapes that have begun.
    pub(super) count: usize,
    /// The number of unfinished containers that the receiver does not search.
    pub(super) unsearched: usize,
    pub(super) is_enabled: bool,
}

struct Shape {
    module: Option<Cow<'static, str>>,
    fields: Vec<Field>,
}

#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) key: &'static str,
    /// Whether the receiver must search the value for rows and escapes.
    pub(super) has_rows: bool,
}

/// Whether the receiver skips a list with these encoded elements.
pub(super) fn is_unsearched(elements: &[u8]) -> bool {
    use tag::{BINARY, INTEGER, LARGE_BIG, NEW_FLOAT, SMALL_BIG, SMALL_INTEGER};
    matches!(
        elements,
        [
            SMALL_INTEGER | INTEGER | SMALL_BIG | LARGE_BIG | NEW_FLOAT | BINARY,
            ..
        ]
    )
}

impl RowWriter {
    /// Begins a row if one is allowed here, and returns the index of its first field.
    #[inline]
    pub(super) fn begin(&mut self, out: &mut Vec<u8>) -> Option<usize> {
        (self.is_enabled && self.unsearched == 0 && self.shapes.len() < SHAPES_MAX).then(|| {
            self.count += 1;
            header(tag::LIST, 1, out);
            self.fields.len()
        })
    }

    /// Ends the row whose fields begin at this index.
    pub(super) fn finish(
        &mut self,
        module: Option<Cow<'static, str>>,
        start: usize,
        out: &mut Vec<u8>,
    ) {
        let fields = &self.fields[start..];
        let is_same = |(a, b): (&Field, &Field)| std::ptr::eq(a.key, b.key) || a.key == b.key;
        let known = self.shapes.iter().position(|shape| {
            shape.fields.len() == fields.len()
                && shape.fields.iter().zip(fields).all(is_same)
                && shape.module == module
        });
        let index = known.unwrap_or_else(|| {
            let fields = fields.to_vec();
            self.shapes.push(Shape { module, fields });
            self.shapes.len() - 1
        });
        for (known, field) in self.shapes[index].fields.iter_mut().zip(fields) {
            known.has_rows |= field.has_rows;
        }
        self.fields.truncate(start);
        write_integer(index as i64 + 1, out);
    }

    /// Begins an escape if a term, which may be unknown, needs one. Before the first row, such a
    /// term turns rows off instead, so that a reply without structs is never searched.
    pub(super) fn begin_escape(&mut self, term: Option<&Term>, out: &mut Vec<u8>) -> bool {
        use Term::{Improper, List, Opaque, Tuple};
        let is_searched = matches!(
            term,
            None | Some(Improper(_) | List(_) | Opaque(_) | Tuple(_))
        );
        if !is_searched || self.unsearched > 0 {
            return false;
        }
        self.is_enabled = self.count > 0;
        if self.is_enabled {
            self.count += 1;
            header(tag::LIST, 1, out);
        }
        self.is_enabled
    }

    /// Returns each shape as `{[module] | [], keys, indexes of the fields to search}`.
    pub(super) fn table(&self) -> Result<Vec<Term>, AtomTooLong> {
        let atom = |text: &str| Atom::new(text).map(Term::from);
        let entry = |Shape { module, fields }: &Shape| {
            let nested = (0..).zip(fields).filter(|(_, field)| field.has_rows);
            Ok(Term::tuple([
                Term::List(Result::from_iter(module.as_deref().map(atom))?),
                Term::List(Result::from_iter(fields.iter().map(|it| atom(it.key)))?),
                Term::List(nested.map(|(index, _)| Term::Integer(index)).collect()),
            ]))
        };
        self.shapes.iter().map(entry).collect()
    }
}
