//! Reads the settings that deployments pass through environment variables.
//!
//! Env files and templates leave quotes, spaces and carriage returns in a value. Taken literally,
//! such a value names another directory, cluster or host, and the node starts a Raft group of its
//! own. So a value is read as it was meant, or refused.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use core::net::Ipv6Addr;

/// A value with this prefix is taken literally.
const VERBATIM: &str = "verbatim:";

/// The data directory that asks for memory instead.
const MEMORY: &str = ":memory:";

const QUOTES: [char; 2] = ['"', '\''];

/// A setting whose value may come from an environment variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting<'a> {
    /// The cluster ID.
    ClusterId,
    /// The data directory.
    DataDir {
        /// The user's home directory, which a leading `~` stands for.
        home: Option<&'a str>,
    },
    /// This node's zone.
    Zone,
    /// The DNS name that discovery resolves.
    Query,
    /// One name in a list of nodes.
    Node,
}

/// A value that cannot be read with confidence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {setting}: {reason}")]
#[non_exhaustive]
pub struct SettingError {
    setting: &'static str,
    /// The value, what is wrong with it, and the remedy.
    pub reason: String,
}

impl Setting<'_> {
    /// Returns the value without the quotes and whitespace around it, or `None` if it is empty.
    ///
    /// ```
    /// use tiebeam_core::Setting;
    ///
    /// assert_eq!(Setting::Zone.read("\"ams\"\r"), Ok(Some("ams".into())));
    /// assert_eq!(Setting::Zone.read(""), Ok(None));
    /// assert!(Setting::Node.read("app@10.0.0.5:4369").is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed. A cluster ID is refused instead of trimmed, because the
    /// untrimmed one may be that of a running cluster.
    pub fn read(self, text: &str) -> Result<Option<String>, SettingError> {
        if let Some(literal) = text.strip_prefix(VERBATIM) {
            return Ok(Some(literal.to_owned()));
        }
        let value = Self::trim(text);
        let result = match self {
            Self::ClusterId if value != text => Err(
                "has quotes or whitespace around it; remove them. If a cluster already runs with \
                 exactly this ID, put verbatim: before it instead",
            ),
            _ if value.is_empty() => return Ok(None),
            Self::ClusterId => Ok(value.to_owned()),
            Self::Node => node(value),
            _ if value.starts_with(QUOTES) || value.ends_with(QUOTES) => {
                Err("has an unmatched quote; remove it")
            }
            _ if value.contains(char::is_control) => Err("contains a control character; remove it"),
            Self::DataDir { .. } if value == MEMORY => return Ok(None),
            Self::DataDir { home } => directory(value, home),
            Self::Zone => Ok(value.to_owned()),
            Self::Query if is_host(value) => Ok(value.to_owned()),
            Self::Query => Err("is not a DNS name; give one name, without a scheme or a port"),
        };
        result.map(Some).map_err(|reason| SettingError {
            setting: self.name(),
            reason: format!("{text:?} {reason}"),
        })
    }

    /// Whether a data directory is the explicit request for memory, which reads as no directory.
    pub fn is_memory(text: &str) -> bool {
        Self::trim(text) == MEMORY
    }

    /// Strips the whitespace, byte-order mark and pairs of quotes around any value.
    pub fn trim(mut text: &str) -> &str {
        loop {
            text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
            let inside = |quote: &char| text.strip_prefix(*quote)?.strip_suffix(*quote);
            match QUOTES.iter().find_map(inside) {
                Some(inner) => text = inner,
                None => return text,
            }
        }
    }

    /// Whether a value ends in a comment, which Docker and systemd keep as part of it. Quotes and
    /// `verbatim:` mark a `#` as intended.
    pub fn ends_in_comment(text: &str) -> bool {
        let text = text.trim();
        let is_literal = Self::trim(text) != text || text.starts_with(VERBATIM);
        !is_literal && text.split_whitespace().any(|word| word.starts_with('#'))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::ClusterId => "cluster ID",
            Self::DataDir { .. } => "data directory",
            Self::Zone => "zone",
            Self::Query => "query",
            Self::Node => "node name",
        }
    }
}

fn directory(path: &str, home: Option<&str>) -> Result<String, &'static str> {
    if path.starts_with('$') || path.contains("${") || path.contains("$(") {
        return Err("contains a variable that was not expanded; write the full path");
    }
    let Some(rest) = path.strip_prefix('~') else {
        return Ok(path.to_owned());
    };
    let home = home.filter(|home| !home.is_empty() && (rest.is_empty() || rest.starts_with('/')));
    home.map(|home| format!("{home}{rest}"))
        .ok_or("starts with an unknown home directory; write the full path")
}

fn node(name: &str) -> Result<String, &'static str> {
    let is_basename = |text: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        !text.is_empty() && text.chars().all(is_allowed)
    };
    match name.split_once('@') {
        Some((basename, host)) if is_basename(basename) && is_host(host) => Ok(name.to_owned()),
        _ => Err(
            "is not of the form name@host; write a host name or an address without a port, only \
             letters, digits, _ and - before the @, and commas between nodes",
        ),
    }
}

/// Whether the text is a host name or an IP address.
fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
        !label.is_empty() && label.chars().all(is_allowed)
    };
    let (address, interface) = text.split_once('%').unwrap_or((text, "any"));
    let name = text.strip_suffix('.').unwrap_or(text);
    name.split('.').all(is_label) || address.parse::<Ipv6Addr>().is_ok() && is_label(interface)
}

#[cfg(test)]
mod tests {
    use super::Setting::{ClusterId, DataDir, Node, Query, Zone};
    use super::*;

    const DATA_DIR: Setting<'_> = DataDir {
        home: Some("/home/app"),
    };

    #[test]
    fn quotes_and_whitespace_are_dropped() {
        for (setting, value) in [
            (DATA_DIR, "/my data"),
            (Zone, "ams"),
            (Query, "app.internal."),
            (Node, "app@10.0.0.5"),
        ] {
            for form in [
                "@",
                "@\r",
                " @ ",
                "\"@\"\r\n",
                "'@'",
                "\" '@' \"",
                "\u{feff}@",
            ] {
                let text = form.replace('@', value);
                assert_eq!(setting.read(&text), Ok(Some(value.into())), "{text:?}");
                assert_eq!(setting.read(&form.replace('@', "")), Ok(None), "{form:?}");
            }
        }
    }

    #[test]
    fn tilde_is_the_home_directory() {
        assert_eq!(DATA_DIR.read("'~/db'"), Ok(Some("/home/app/db".into())));
        assert_eq!(DATA_DIR.read("~"), Ok(Some("/home/app".into())));
        assert!(DataDir { home: None }.read("~/db").is_err());
    }

    #[test]
    fn cluster_id_never_changes_silently() {
        assert_eq!(ClusterId.read(""), Ok(None));
        assert_eq!(ClusterId.read("my shop"), Ok(Some("my shop".into())));
        for id in ["\"shop\"", "shop\r", " shop", "\"\""] {
            assert!(ClusterId.read(id).is_err(), "{id:?}");
            assert_eq!(
                ClusterId.read(&format!("verbatim:{id}")),
                Ok(Some(id.into()))
            );
        }
    }

    #[test]
    fn hosts_may_be_names_or_addresses() {
        for host in [
            "h",
            "app-0.my_app.svc",
            "10.0.0.5",
            "fdaa::3",
            "fe80::1%eth0",
        ] {
            assert!(Node.read(&format!("app@{host}")).is_ok(), "{host}");
            assert!(Query.read(host).is_ok(), "{host}");
        }
    }

    #[test]
    fn malformed_values_are_refused() {
        let refuses = |setting: Setting<'_>, values: &[&str]| {
            for value in values {
                assert!(setting.read(value).is_err(), "{setting:?} {value:?}");
            }
        };
        refuses(
            DATA_DIR,
            &["\"/data", "~bob/db", "$HOME/db", "/${APP}", "/da\rta"],
        );
        refuses(Zone, &["ams'"]);
        refuses(
            Query,
            &[
                "app:53",
                "http://app",
                "a b",
                "a,b",
                "app..svc",
                "${APP}.internal",
            ],
        );
        refuses(
            Node,
            &[
                "a@h:4369",
                "a@10.0.0.5:1",
                "a@[::1]:1",
                "a@h;",
                "[a@h",
                "a@h]",
                "a",
            ],
        );
    }
}
