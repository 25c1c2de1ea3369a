//! Matching for the status page's search.
//!
//! The hosts format each name in Elixir syntax. A query matches a name if it is part of that text,
//! as when it was copied from the page, or part of the text without its escapes, as when it was
//! typed. Case, Unicode normalization form and the amount of whitespace are ignored.
//!
//! ```
//! use tiebeam_core::search::Query;
//!
//! let name = r#"{:user, "CORP\\Émile"}"#;
//! assert!(Query::new(r"corp\émile ").unwrap().matches(name));
//! assert!(Query::new(name).unwrap().matches(name));
//! ```

mod fold;
mod literal;

use alloc::borrow::ToOwned;
use alloc::string::String;

use crate::registry::MAX_NAME_BYTES;
use fold::fold;
use literal::{hides_text, literal};

/// Maximum length of a formatted name or a query, in bytes. The rest is ignored. Every valid name
/// fits, because formatting turns a byte into at most six.
pub const MAX_TEXT_BYTES: usize = 8 * MAX_NAME_BYTES;

/// A search that is not blank.
#[derive(Clone, Debug)]
pub struct Query {
    typed: String,
    /// The query without its escapes, if that differs. A name may be formatted in another way than
    /// it was written: `[97, 98]` is `~c"ab"`.
    literal: Option<String>,
}

impl Query {
    /// Prepares a query. Returns `None` if it is blank.
    pub fn new(text: &str) -> Option<Self> {
        let text = truncate(text);
        let typed = fold(text).trim().to_owned();
        let literal = fold(&literal(text)).trim().to_owned();
        // Rewriting a pid drops its node, so the query would find those of other nodes.
        let is_useful = !literal.is_empty() && literal != typed && !text.contains("#PID<");
        let literal = is_useful.then_some(literal);
        (!typed.is_empty()).then_some(Self { typed, literal })
    }

    /// Returns whether the query matches a term in Elixir syntax, or a node name.
    pub fn matches(&self, text: &str) -> bool {
        let text = truncate(text);
        self.is_part_of(text) || (hides_text(text) && self.is_part_of(&literal(text)))
    }

    fn is_part_of(&self, text: &str) -> bool {
        let text = fold(text);
        text.contains(&self.typed) || (self.literal.as_ref()).is_some_and(|it| text.contains(it))
    }
}

fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(query: &str, text: &str) -> bool {
        Query::new(query).unwrap().matches(text)
    }

    #[test]
    fn names_are_found_as_typed_and_as_shown() {
        for (query, text) in [
            ("CART:ADA", r#""cart:ada""#),
            (r#"room "12""#, r#""room \"12\"""#),
            ("room “12”", r#""room \"12\"""#),
            (r#"{:room, "a"b"}"#, r#"{:room, "a\"b"}"#),
            (r"CORP\ada", r#""CORP\\ada""#),
            (r"\\host\new", r#""\\\\host\\new""#),
            ("a#{b}", r#""a\#{b}""#),
            ("a\tb", r#""a\tb""#),
            ("a b", r#""a\r\nb""#),
            ("a\u{202e}b", r#""a\u202Eb""#),
            ("émile", r#""Émile""#),
            ("E\u{301}MILE", r#""émile""#),
            ("émile", "\"E\u{301}mile\""),
            ("STRASSE", r#""Straße""#),
            ("ΟΔΟΣ", r#""οδος""#),
            ("istanbul", r#""İstanbul""#),
            ("ISPARTA", r#""ısparta""#),
            ("\u{a0}user:7\u{200b} \r\n", r#""user:7""#),
            ("a b", r#""a  b""#),
            ("{:cart,7}", "{:cart, 7}"),
            ("{:émile, 1}", r#"{:"émile", 1}"#),
            (r#":"cart""#, ":cart"),
            ("{:user, 'ada'}", r#"{:user, ~c"ada"}"#),
            ("[97, 98]", r#"~c"ab""#),
            ("émile", "{:user, [201, 109, 105, 108, 101]}"),
            (r#"~c"Ém""#, "[201, 109]"),
            ("id:", "<<105, 100, 58, 255, 0>>"),
            ("<<97, 98>>", r#""ab""#),
            ("{:conn, #PID<0.12.0>}", "{:conn, #PID<a@10.0.0.1.12.0>}"),
        ] {
            assert!(finds(query, text), "{query} in {text}");
            assert!(finds(text, text), "{text}");
        }
    }

    #[test]
    fn other_names_are_not_found() {
        for (query, text) in [
            (r#""cart:1""#, r#""cart:10""#),
            ("{:cart, 1}", "{:cart, 10}"),
            ("room 1", r#""room1""#),
            ("emile", r#""émile""#),
            ("a.c", r#""abc""#),
            ("ab", r#""<<97, 98>>""#),
            ("ab", r#"{"a", "b"}"#),
            (r#"user:"x""#, r#""user:x""#),
            (r"CORP\ada", r#""CORPada""#),
            ("#PID<a@h.12.0>", "#PID<b@h.12.0>"),
        ] {
            assert!(!finds(query, text), "{query} in {text}");
        }
    }

    #[test]
    fn blank_queries_are_recognized() {
        for text in ["", " \t\r\n", "\u{a0}\u{3000}\u{feff}"] {
            assert!(Query::new(text).is_none(), "{text:?}");
        }
    }

    #[test]
    fn any_part_of_a_shown_name_finds_it() {
        let text = r#"{:"é\u0001", ~c"a\"", <<255, 1>>, [300, -1], "\\", #PID<a@h.1.0>, [a: []]}"#;
        for (start, _) in text.char_indices() {
            for (length, _) in text[start..].char_indices() {
                let part = &text[start..start + length];
                assert!(Query::new(part).is_none_or(|it| it.matches(text)), "{part}");
            }
        }
    }
}
