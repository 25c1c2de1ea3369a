//! Lists of node or host names, as people type them. `Tiebeam.Arguments` has the same rule.

use tiebeam_core::{Setting, SettingError};

/// Returns whether a character separates the items of a list.
pub(crate) fn is_separator(character: char) -> bool {
    character == ',' || character.is_ascii_whitespace()
}

/// Splits a list at commas and whitespace, and skips empty items. Quotes around the list or an item
/// are dropped, because Docker's env files leave them in the value.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let items = text
        .split(is_separator)
        .map(|item| item.trim_matches(['"', '\'']));
    items.filter(|item| !item.is_empty())
}

/// Collects names. Each element may itself be a list.
pub(crate) fn flatten(lists: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    let mut names = Vec::new();
    for list in lists {
        names.extend(split_list(&list.into()).map(str::to_owned));
    }
    names
}

/// Checks that each item is a name that a node can have.
pub(crate) fn read_nodes(names: &[String]) -> Result<Vec<String>, SettingError> {
    let read = |name: &String| Setting::Node.read(name).transpose();
    names.iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_never_part_of_a_name() {
        for text in [
            "\"a@h,b@h\"",
            "'a@h b@h'",
            "\"a@h\", \"b@h\"",
            "\" a@h, b@h \"\r\n",
        ] {
            assert_eq!(
                split_list(text).collect::<Vec<_>>(),
                ["a@h", "b@h"],
                "{text}"
            );
        }
        assert_eq!(split_list("\"\"").next(), None);
    }
}
