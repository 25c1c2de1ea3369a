//! Lists of node or host names, as people type them. `Tiebeam.Arguments` has the same rule.

/// Returns whether a character separates the items of a list.
pub(crate) fn is_separator(character: char) -> bool {
    character == ',' || character.is_ascii_whitespace()
}

/// Splits a list at commas and whitespace, and skips empty items.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_separator).filter(|item| !item.is_empty())
}

/// Collects names. Each element may itself be a list.
pub(crate) fn flatten(lists: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    let mut names = Vec::new();
    for list in lists {
        names.extend(split_list(&list.into()).map(str::to_owned));
    }
    names
}
