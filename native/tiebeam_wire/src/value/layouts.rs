//! Records which Elixir structs a value contains while it is serialized, so that the receiver can
//! check them without traversing the term.

use super::containers::STRUCT;
use crate::atom::{Atom, AtomTooLong};
use crate::encode::{AtomWriter, InlineAtoms};

/// Maximum number of distinct layouts. Each struct is compared with all of them.
const LAYOUTS_MAX: usize = 32;

/// The module of an Elixir struct, and its fields.
pub type Layout = (&'static str, Vec<&'static str>);

/// The layouts of the structs whose serde name is a module.
#[derive(Default)]
pub(super) struct Layouts {
    distinct: Vec<Layout>,
    /// The number of structs that `distinct` describes.
    count: usize,
    /// The fields of the unfinished structs, outermost first.
    pub(super) fields: Vec<&'static str>,
}

impl Layouts {
    /// Records a finished struct, whose fields begin at this index.
    pub(super) fn finish(&mut self, module: &'static str, start: usize) {
        let fields = &self.fields[start..];
        let is_same = |a: &str, b: &str| std::ptr::eq(a, b) || a == b;
        let is_known = self.distinct.iter().any(|known| {
            is_same(known.0, module)
                && known.1.len() == fields.len()
                && known.1.iter().zip(fields).all(|(a, b)| is_same(a, b))
        });
        if is_known || self.distinct.len() < LAYOUTS_MAX {
            self.count += 1;
            if !is_known {
                self.distinct.push((module, fields.to_vec()));
            }
        }
        self.fields.truncate(start);
    }

    /// Returns the layouts, unless the value has other structs, such as one inside a `Term`.
    pub(super) fn complete(self, atoms: &StructCounter) -> Option<Vec<Layout>> {
        (self.count == atoms.0).then_some(self.distinct)
    }
}

/// Writes atoms inline, and counts the occurrences of `__struct__`.
#[derive(Default)]
pub(super) struct StructCounter(usize);

impl AtomWriter for StructCounter {
    #[inline]
    fn write(&mut self, atom: &Atom, out: &mut Vec<u8>) {
        self.0 += usize::from(*atom == STRUCT);
        InlineAtoms.write(atom, out);
    }

    #[inline]
    fn write_text(&mut self, text: &str, out: &mut Vec<u8>) -> Result<(), AtomTooLong> {
        self.0 += usize::from(text == STRUCT);
        InlineAtoms.write_text(text, out)
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::Term;
    use crate::value::{encode_within, to_term, to_vec};

    #[derive(Serialize)]
    #[serde(rename = "Elixir.Row")]
    struct Row<T> {
        id: u8,
        value: T,
    }

    #[derive(Serialize)]
    #[serde(rename = "Elixir.Empty")]
    struct Empty {}

    fn layouts(value: &impl Serialize) -> Option<Vec<Layout>> {
        let mut out = Vec::new();
        let layouts = encode_within(value, 16, &mut out).unwrap();
        assert_eq!(out, to_vec(value).unwrap()[1..]);
        layouts
    }

    #[test]
    fn nested_structs_are_listed_once() {
        let rows = [1, 2].map(|id| Row {
            id,
            value: (Empty {}, Term::parse("#{a => [1]}").unwrap()),
        });
        let expected = [
            ("Elixir.Empty", vec![]),
            ("Elixir.Row", vec!["id", "value"]),
        ];
        assert_eq!(layouts(&rows).unwrap(), expected);
    }

    #[test]
    fn structs_without_a_serde_name_are_unknown() {
        #[derive(Serialize)]
        #[serde(tag = "__struct__")]
        enum Tagged {
            #[serde(rename = "Elixir.Tagged")]
            Variant { id: u8 },
        }
        let value = to_term(&Empty {}).unwrap();
        assert_eq!(layouts(&Row { id: 1, value }), None);
        assert_eq!(layouts(&[Tagged::Variant { id: 1 }]), None);
    }
}
