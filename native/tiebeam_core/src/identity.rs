//! The identity of a node: its name, creation and incarnation.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

/// Maximum length of a node name, in characters: the BEAM's atom limit.
pub const MAX_NODE_NAME_CHARS: usize = 255;

/// Maximum size of a node name, in bytes: [`MAX_NODE_NAME_CHARS`] characters of up to two bytes.
pub const MAX_NODE_NAME_BYTES: usize = MAX_NODE_NAME_CHARS * 2;

/// A node name, `name@host`. Cheap to clone, and ordered bytewise.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// Parses a node name.
    ///
    /// # Errors
    ///
    /// Fails unless the text is `name@host` with non-empty parts, and at most
    /// [`MAX_NODE_NAME_CHARS`] characters from `!` to `ÿ`. OTP's `net_kernel` allows no other
    /// characters, and every BEAM accepts these in an atom.
    pub fn parse(text: &str) -> Result<Self, NodeNameError> {
        let error = |reason| NodeNameError {
            reason,
            name: shortened(text),
        };
        if text.chars().count() > MAX_NODE_NAME_CHARS {
            return Err(error("is longer than 255 characters, the limit of an atom"));
        }
        match text.split_once('@') {
            Some((name, host)) if !name.is_empty() && !host.is_empty() => {}
            Some(_) | None => return Err(error("is not of the form name@host")),
        }
        if text.chars().any(|c| !('!'..='ÿ').contains(&c)) {
            return Err(error(
                "contains an invalid character; only ! to ÿ are allowed",
            ));
        }
        Ok(Self(text.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The part after the `@`.
    pub(crate) fn host(&self) -> &str {
        self.0.split_once('@').map_or("", |(_, host)| host)
    }

    /// The part before the `@`.
    pub(crate) fn alive(&self) -> &str {
        self.as_str().split('@').next().unwrap_or_default()
    }
}

/// At most 64 characters of `text`, for an error message.
fn shortened(text: &str) -> String {
    match text.char_indices().nth(64) {
        Some((end, _)) => text[..end].to_owned() + "…",
        None => text.to_owned(),
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An invalid node name, with the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("node name {name:?} {reason}")]
pub struct NodeNameError {
    name: String,
    reason: &'static str,
}

/// Identifies a node instance.
///
/// The creation distinguishes instances with the same name (OTP: `erlang:system_info(creation)`).
/// Creations are only compared for equality: the connection, not the number, shows which is newer.
/// Only the node itself raises its incarnation, to refute updates about it (SWIM, section 4.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's name.
    pub node: NodeName,
    /// The creation, which changes with each start of the node.
    pub creation: u32,
    /// The SWIM incarnation, which the node raises with each update about itself.
    pub incarnation: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}.{}", self.node, self.creation, self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn node_name_requires_host() {
        for good in ["a@b", "nonode@nohost", "rust@127.0.0.1", "a@ÿ", "a@b@c"] {
            assert_eq!(NodeName::parse(good).unwrap().as_str(), good);
        }
        for bad in ["", "a", "@", "a@", "@b", "a@b\n", "a b@c", "a@𝄞"] {
            assert!(NodeName::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn name_limit_counts_characters() {
        let name = |chars: usize| "é".repeat(chars - 2) + "@h";
        assert!(NodeName::parse(&name(MAX_NODE_NAME_CHARS)).is_ok());
        let error = NodeName::parse(&name(MAX_NODE_NAME_CHARS + 1)).unwrap_err();
        assert!(
            error.to_string().len() < 300,
            "an error repeats only the beginning of a long name"
        );
    }
}
