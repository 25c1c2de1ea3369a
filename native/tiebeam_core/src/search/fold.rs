//! Removes the differences that a search ignores.

use alloc::string::String;

use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfkc_quick};

/// Normalizes a text to NFKC and lower case, with one space for each run of whitespace.
pub(super) fn fold(text: &str) -> String {
    let uncommon = text.chars().filter(|it| fold_common(*it).is_none());
    let folded = if text.is_ascii() {
        text.to_ascii_lowercase()
    } else if is_nfkc_quick(uncommon) == IsNormalized::Yes {
        fold_characters(text.chars())
    } else {
        fold_characters(text.nfkc())
    };
    // Unlike `any`, this is vectorized.
    let has_breaks = (folded.bytes()).fold(false, |found, byte| found | matches!(byte, 9..=13));
    match has_breaks || folded.contains("  ") {
        true => collapse_whitespace(&folded),
        false => folded,
    }
}

fn fold_characters(characters: impl Iterator<Item = char>) -> String {
    let mut folded = String::with_capacity(64);
    for character in characters {
        if let Some(common) = fold_common(character) {
            folded.push(common);
            continue;
        }
        match character {
            // These letters do not survive a round trip through upper case.
            'ß' | 'ẞ' => folded.push_str("ss"),
            'ς' => folded.push('σ'),
            'İ' | 'ı' => folded.push('i'),
            // Chat programs and editors replace quotes, and insert invisible characters.
            '“' | '”' | '„' => folded.push('"'),
            '‘' | '’' => folded.push('\''),
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}' => {}
            _ if character.is_whitespace() => folded.push(' '),
            _ => folded.extend(character.to_lowercase()),
        }
    }
    folded
}

/// Folds common characters that normalization leaves alone. Looking them up in Unicode's tables
/// would double the time of a search.
fn fold_common(character: char) -> Option<char> {
    match character {
        '\0'..='\x7f' => Some(character.to_ascii_lowercase()),
        'À'..='Ö' | 'Ø'..='Þ' | 'А'..='Я' => char::from_u32(u32::from(character) + 32),
        'à'..='ÿ' | 'а'..='џ' | '\u{4e00}'..='\u{9fff}' | '가'..='힣' => Some(character),
        _ => None,
    }
}

fn collapse_whitespace(text: &str) -> String {
    let mut collapsed = String::with_capacity(text.len());
    for character in text.chars() {
        if !character.is_whitespace() {
            collapsed.push(character);
        } else if !collapsed.ends_with(' ') {
            collapsed.push(' ');
        }
    }
    collapsed
}

#[cfg(test)]
mod tests {
    use unicode_normalization::char::canonical_combining_class;

    use super::*;

    #[test]
    fn common_characters_agree_with_the_tables() {
        for character in '\0'..='\u{ffff}' {
            let Some(folded) = fold_common(character) else {
                continue;
            };
            assert!(character.to_lowercase().eq([folded]), "{character}");
            assert_eq!(is_nfkc_quick([character].into_iter()), IsNormalized::Yes);
            assert_eq!(canonical_combining_class(character), 0);
        }
    }
}
