//! Splits a list of specs, whose targets may be lists themselves.

use crate::util::list::is_separator;

const KINDS: [&str; 8] = [
    "static", "epmd", "hosts", "dns", "srv", "k8s", "k8s-api", "gossip",
];

/// Splits at the separators that precede a spec. Other separators are part of one, as in
/// `epmd:a,b`.
pub(super) fn split(text: &str) -> Vec<String> {
    let mut specs: Vec<String> = Vec::new();
    let mut separator = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        if !word.is_empty() {
            match specs.last_mut() {
                Some(spec) if continues(spec, &separator, word) => spec.extend([&separator, word]),
                _ => specs.push(word.to_owned()),
            }
            separator.clear();
        }
        separator.push_str(&part[word.len()..]);
    }
    specs
}

fn continues(spec: &str, separator: &str, word: &str) -> bool {
    let has_target = word[kind(word).len()..].starts_with(':');
    match kind(spec) {
        // A DNS name contains no separator.
        "dns" | "srv" | "k8s" => false,
        _ if !KINDS.contains(&kind(word)) => true,
        // A host or a label may be named like a kind. It starts a spec only after whitespace, and
        // only if that kind needs no target.
        "epmd" | "k8s-api" if !has_target => {
            separator == "," || !matches!(kind(word), "hosts" | "gossip")
        }
        _ => false,
    }
}

fn kind(spec: &str) -> &str {
    spec.split([':', '?']).next().unwrap_or(spec)
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn separators_within_specs_are_kept() {
        for specs in [
            &["dns:a", "srv:b?interval=1", "gossip", "hosts"][..],
            &["static:a@h,b@h", "epmd:h,gossip", "gossip:45892"],
            &["static:a@h, b@h", "epmd:h\ni", "static:c@h d@h"],
            &["epmd:h,dns?name=app*", "hosts:/my files/hosts"],
            &["k8s-api:app=a,tier=b,dns", "gossip:1?ttl=2"],
            &["k8s-api:app in (a, dns, b)", "dns:a", "misspelled:b"],
            &[],
        ] {
            for separator in [",", ", ", " ", "\n", ",\r\n\t"] {
                let text = specs.join(separator);
                assert_eq!(split(&text), specs);
                assert_eq!(split(&format!("{separator}{text}{separator}")), specs);
            }
        }
    }

    #[test]
    fn whitespace_ends_host_list_before_spec() {
        assert_eq!(split("epmd:h gossip"), ["epmd:h", "gossip"]);
    }
}
