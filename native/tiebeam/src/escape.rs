//! Escapes text from peers, so that it cannot inject lines into logs and tables, or control
//! sequences into a terminal.

use std::borrow::Cow;

/// Escapes non-printing characters as in a Rust string literal.
pub(crate) fn plain(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return text.into();
    }
    let mut plain = String::new();
    for character in text.chars() {
        match is_hidden(character) {
            true => plain.extend(character.escape_default()),
            false => plain.push(character),
        }
    }
    plain.into()
}

/// Whether this is a control character, a line or paragraph separator, or a bidirectional control.
fn is_hidden(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(plain("木 \"a\" 'b' \\n"), "木 \"a\" 'b' \\n");
        assert_eq!(
            plain("a\nERROR b\u{1b}[2J\u{9b}\u{202e}"),
            "a\\nERROR b\\u{1b}[2J\\u{9b}\\u{202e}"
        );
    }
}
