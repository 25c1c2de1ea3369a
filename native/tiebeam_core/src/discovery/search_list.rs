//! DNS search list expansion: see `search` and `ndots` in resolv.conf(5).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// Maximum lengths of a name and of one of its labels, in bytes (RFC 1035).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// Returns the fully qualified candidates for `name`, in query order and without trailing dots.
/// `search` is the search list. A `name` with a trailing dot is already fully qualified. A
/// domain that gives no valid name is skipped.
pub fn full_names<'a>(
    name: &str,
    search: impl IntoIterator<Item = &'a str>,
    ndots: usize,
) -> Vec<String> {
    if let Some(full) = name.strip_suffix('.') {
        return [full.to_string()].into();
    }
    let domains = search.into_iter().map(|domain| domain.trim_matches('.'));
    let domains: Vec<_> = domains.filter(|domain| is_valid(domain)).collect();
    // A name within a search domain is probably fully qualified, so try it first regardless of
    // `ndots`.
    let has_suffix = |domain: &&str| {
        let before = name.strip_suffix(*domain);
        before.is_some_and(|before| before.ends_with('.'))
    };
    let first = name.matches('.').count() >= ndots || domains.iter().any(has_suffix);
    let names = domains.iter().map(|domain| format!("{name}.{domain}"));
    let mut names: Vec<_> = names.filter(|name| name.len() <= MAX_NAME).collect();
    names.insert(if first { 0 } else { names.len() }, name.to_string());
    names
}

fn is_valid(domain: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    domain.split('.').all(|label| {
        (1..=MAX_LABEL).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(is_allowed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_domains_are_skipped() {
        let (long, deep) = ("x".repeat(64), "x.".repeat(126));
        let domains = ["a..b", "--", "a,b", "büro", &long, &deep, "shop_net"];
        assert_eq!(full_names("app", domains, 1), ["app.shop_net", "app"]);
    }

    #[test]
    fn lookup_tries_search_domains() {
        let domains = ["prod.svc.cluster.local", "svc.cluster.local.", ".", ""];
        let full = |name, ndots| full_names(name, domains, ndots).join(" ");
        let app = "app.prod.svc.cluster.local app.svc.cluster.local";
        assert_eq!(full("app", 1), format!("{app} app"));
        let in_prod = "app.prod.prod.svc.cluster.local app.prod.svc.cluster.local";
        assert_eq!(full("app.prod", 1), format!("app.prod {in_prod}"));
        assert_eq!(full("app.prod", 5), format!("{in_prod} app.prod"));
        assert_eq!(full("app.example.", 5), "app.example");
        assert!(full("app.svc.cluster.local", 5).starts_with("app.svc.cluster.local app."));
    }
}
