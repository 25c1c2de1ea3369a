//! Identifies an application's nodes on a host.
//!
//! DNS yields addresses, and the part of a node name before the `@` may change with each release:
//! on Fly.io it is `my-app-` and the ID of the image. The host's epmd lists the names, but also
//! those of other applications, which may even have the same cookie.

use alloc::string::String;
use alloc::vec::Vec;

/// Stands for the node of a host that runs none, if any name would match.
const ANY_NODE: &str = "node";

/// The part of an application's node names before the `@`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basename<'a> {
    /// This node's own. Other nodes may differ in the release ID at its end.
    Own(&'a str),
    /// Any that starts with this text.
    Prefix(&'a str),
}

/// The result of [`Basename::identify`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identified {
    /// The basenames to dial.
    pub nodes: Vec<String>,
    /// Basenames that may be the application's under an unrelated name. They must not be dialled,
    /// and no Raft group may be bootstrapped beside them.
    pub unknown: Vec<String>,
}

impl<'a> Basename<'a> {
    /// Interprets the basename in a discovery result. `own` is this node's, if the strategy used
    /// that for want of a configured one. `None` means that the name is exact.
    pub fn parse(basename: &'a str, own: Option<&str>) -> Option<Self> {
        match basename.strip_suffix('*') {
            Some(prefix) => Some(Self::Prefix(prefix)),
            None => (own == Some(basename)).then_some(Self::Own(basename)),
        }
    }

    /// Whether a node with this basename belongs to the application.
    pub fn matches(self, basename: &str) -> bool {
        match self {
            Self::Own(own) => application(own).eq(application(basename)),
            Self::Prefix(prefix) => basename.starts_with(prefix),
        }
    }

    /// Selects among the basenames that a host's epmd lists.
    ///
    /// The result always has a node. A listed host without a matching one may hold the data, so it
    /// counts as a node that is down, under this node's own basename or the prefix.
    pub fn identify(self, registered: Vec<String>) -> Identified {
        let (nodes, others): (Vec<_>, _) =
            registered.into_iter().partition(|name| self.matches(name));
        let (nodes, unknown) = match self {
            _ if !nodes.is_empty() => (nodes, Vec::new()),
            Self::Own(own) => (Vec::from([own.into()]), others),
            Self::Prefix("") => (Vec::from([ANY_NODE.into()]), Vec::new()),
            Self::Prefix(prefix) => (Vec::from([prefix.into()]), Vec::new()),
        };
        Identified { nodes, unknown }
    }
}

/// The words of a basename, without a release ID at its end.
fn application(basename: &str) -> impl Iterator<Item = &str> {
    const SEPARATORS: [char; 2] = ['-', '_'];
    let stem = basename
        .rsplit_once(SEPARATORS)
        .filter(|(_, last)| is_release_id(last));
    stem.map_or(basename, |(stem, _)| stem).split(SEPARATORS)
}

/// Whether a word is a version number, a commit hash or a generated ID, rather than a role such as
/// `jobs` or `s3`.
fn is_release_id(word: &str) -> bool {
    let is_digit = |char: char| char.is_ascii_digit();
    word.strip_prefix('v').unwrap_or(word).starts_with(is_digit)
        || word.len() >= 6 && word.chars().all(|char| char.is_ascii_hexdigit())
        || word.len() >= 8 && word.contains(is_digit)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn releases_of_one_application_match() {
        for (own, other) in [
            ("my_app", "my_app"),
            ("my-app-01HZX3AAAA", "my-app-01J0B7BBBB"),
            ("my_app", "my-app-01J0B7BBBB"),
            ("shop_v1", "shop_v2"),
            ("shop-a29e387", "shop-deadbee"),
        ] {
            assert!(Basename::Own(own).matches(other), "{own} {other}");
            assert!(Basename::Own(other).matches(own), "{other} {own}");
        }
    }

    #[test]
    fn other_applications_do_not_match() {
        for other in [
            "rabbit",
            "my-app-jobs",
            "my-app-jobs-01AAAA",
            "my-app-2-01AAAA",
            "my-app-s3",
            "my-app2",
            "my",
            "rem-1a2b-my-app-01AAAA",
            "",
        ] {
            assert!(!Basename::Own("my-app-01AAAA").matches(other), "{other}");
        }
    }

    #[test]
    fn unrelated_node_is_unknown_only_where_the_application_is_missing() {
        let identify = |basename: Basename<'_>, names: &[&str]| {
            let found = basename.identify(names.iter().map(ToString::to_string).collect());
            (found.nodes.join(" "), found.unknown.join(" "))
        };
        let own = Basename::parse("app-1", Some("app-1")).unwrap();
        assert_eq!(
            identify(own, &["rabbit", "app-2"]),
            ("app-2".into(), "".into())
        );
        assert_eq!(
            identify(own, &["rabbit"]),
            ("app-1".into(), "rabbit".into())
        );
        assert_eq!(identify(own, &[]), ("app-1".into(), "".into()));
        let prefix = Basename::parse("b*", None).unwrap();
        assert_eq!(
            identify(prefix, &["rabbit", "blue"]),
            ("blue".into(), "".into())
        );
        assert_eq!(identify(prefix, &["rabbit"]), ("b".into(), "".into()));
        assert_eq!(identify(prefix, &[]), ("b".into(), "".into()));
        let any = Basename::parse("*", None).unwrap();
        assert_eq!(identify(any, &[]), ("node".into(), "".into()));
        assert_eq!(Basename::parse("app", None), None);
    }
}
