//! Recovers the text that Elixir's syntax hides behind escapes and numbers.

use alloc::string::String;
use alloc::vec::Vec;

/// Returns `false` if [`literal`] would not change this formatted term.
pub(super) fn hides_text(text: &str) -> bool {
    // Unlike `any`, this is vectorized.
    let is_special = |byte| (byte == b'\\') | (byte == b'<') | (byte == b'[') | (byte == b'~');
    text.bytes()
        .fold(false, |found, byte| found | is_special(byte))
        || text.contains(":\"")
}

/// Rewrites a term in Elixir syntax so that its text appears literally. Accepts any input,
/// including part of a term.
///
/// | from | to |
/// |---|---|
/// | `"a\"b"` | `"a"b"` |
/// | `<<97, 98, 255>>` | `"ab\u{1a}"` |
/// | `~c"ab"`, `[97, 98]` | `'ab'`, as older versions of Elixir print it |
/// | `:"émile"` | `:émile` |
/// | `#PID<a@host.12.0>` | `#PID<0.12.0>`, as its own node prints it |
/// | `{1,2}` | `{1, 2}` |
pub(super) fn literal(text: &str) -> String {
    let mut literal = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        rest = rewrite(first, after, &mut literal).unwrap_or_else(|| {
            literal.push(first);
            after
        });
    }
    literal
}

/// Rewrites the term that starts with `first`, if it needs it, and returns the text after it.
fn rewrite<'a>(first: char, after: &'a str, out: &mut String) -> Option<&'a str> {
    match first {
        '"' => Some(unquote(after, "\"", out)),
        ',' if !after.starts_with(' ') => {
            out.push_str(", ");
            Some(after)
        }
        '~' => Some(unquote(after.strip_prefix("c\"")?, "'", out)),
        ':' if !out.ends_with(char::is_alphanumeric) => {
            let quoted = after.strip_prefix('"')?;
            out.push(':');
            Some(unquote(quoted, "", out))
        }
        '<' => {
            let (bytes, rest) = numbers::<u8>(after.strip_prefix('<')?, ">>")?;
            out.push('"');
            for chunk in bytes.utf8_chunks() {
                out.push_str(chunk.valid());
                if !chunk.invalid().is_empty() {
                    // ASCII's substitute character, unlike U+FFFD, keeps folding on its fast path.
                    out.push('\u{1a}');
                }
            }
            out.push('"');
            Some(rest)
        }
        '[' => {
            let (codes, rest) = numbers::<u32>(after, "]")?;
            let text: Option<String> = codes.into_iter().map(char::from_u32).collect();
            out.extend(["'", &text?, "'"]);
            Some(rest)
        }
        '#' => {
            let pid = after.strip_prefix("PID<")?;
            let (pid, rest) = pid.split_at(pid.find(['>', '#'])?);
            let (node_end, _) = pid.rmatch_indices('.').nth(1)?;
            out.extend(["#PID<0", &pid[node_end..]]);
            Some(rest)
        }
        _ => None,
    }
}

/// Unescapes up to the closing quote, between two `quote`s. Returns the text after it.
fn unquote<'a>(mut text: &'a str, quote: &str, out: &mut String) -> &'a str {
    out.push_str(quote);
    while let Some(at) = text.bytes().position(|byte| matches!(byte, b'"' | b'\\')) {
        out.push_str(&text[..at]);
        let after = &text[at + 1..];
        if text[at..].starts_with('"') {
            out.push_str(quote);
            return after;
        }
        let (character, length) = unescape(after).unwrap_or(('\\', 0));
        out.push(character);
        text = &after[length..];
    }
    out.push_str(text);
    ""
}

/// Decodes the escape after a backslash, and returns its length.
fn unescape(text: &str) -> Option<(char, usize)> {
    let character = match text.chars().next()? {
        'u' => {
            let code = u32::from_str_radix(text.get(1..5)?, 16).ok()?;
            return Some((char::from_u32(code)?, 5));
        }
        'a' => '\u{7}',
        'b' => '\u{8}',
        't' => '\t',
        'n' => '\n',
        'v' => '\u{b}',
        'f' => '\u{c}',
        'r' => '\r',
        'e' => '\u{1b}',
        character @ ('"' | '\\' | '#') => character,
        _ => return None,
    };
    Some((character, 1))
}

/// Parses comma-separated numbers up to `close`. Also returns the text after it.
fn numbers<'a, T: TryFrom<u32>>(text: &'a str, close: &str) -> Option<(Vec<T>, &'a str)> {
    let mut numbers = Vec::with_capacity(32);
    let mut number: Option<u32> = None;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'0'..=b'9' => {
                let tens = number.unwrap_or(0).checked_mul(10)?;
                number = Some(tens.checked_add(u32::from(byte - b'0'))?);
            }
            b' ' => {}
            _ => {
                numbers.push(T::try_from(number.take()?).ok()?);
                if byte != b',' {
                    return Some((numbers, text[at..].strip_prefix(close)?));
                }
            }
        }
    }
    None
}
