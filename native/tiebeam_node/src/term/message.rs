//! Tagged, versioned messages, for compatibility between nodes on different releases.
//!
//! Versioning is optional: ordinary serde types are plain terms that Elixir can match on. A
//! versioned message has the envelope
//!
//! ```text
//! {'$tiebeam_message', <<"orders.place">>, 2, Payload}
//! ```
//!
//! with its tag, version and payload. A newer receiver migrates the payload one version at a time.
//! If the version is unsupported or the envelope is missing, the receiver fails a call with
//!
//! ```text
//! {'$tiebeam_version', {<<"orders.place">>, 1}, {<<"orders.place">>, 2} | nil}
//! ```
//!
//! where the first pair is the expected version, and the second the received one.
//! [`Node::call`](crate::Node::call) returns this as
//! [`CallError::Version`](crate::CallError::Version), and `GenServer.call` exits with it.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::{SerializeTuple, Serializer};
use tiebeam_wire::{Atom, Term};

use crate::term::typed;

/// The first element of an envelope.
const ENVELOPE: &str = "$tiebeam_message";
/// The tag of a version mismatch error.
const REFUSED: &str = "$tiebeam_version";
/// The tag of an outbox message.
pub(crate) const DELIVERY: &str = "$tiebeam_delivery";

/// A versioned message type. Wrap it in [`Versioned`] to send or receive it.
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use tiebeam_node::{FromTerm, Message, Migration, Term, Versioned, from_term, to_term};
///
/// #[derive(Serialize, Deserialize, Debug, PartialEq)]
/// struct Order {
///     item: String,
///     count: u32,
/// }
///
/// impl Message for Order {
///     const TAG: &'static str = "orders.place";
///     const VERSION: u32 = 2;
///     // Version 1 was just the item.
///     const MIGRATIONS: &'static [Migration] = &[Migration {
///         from: 1,
///         with: |item| to_term(&Order { item: from_term(&item)?, count: 1 }),
///     }];
/// }
///
/// let order = Order { item: "tea".into(), count: 1 };
/// let term = to_term(&Versioned(&order))?;
/// let text = "{'$tiebeam_message', <<\"orders.place\">>, 2, #{item => <<\"tea\">>, count => 1}}";
/// assert_eq!(term, Term::parse(text)?);
///
/// let old = Term::parse("{'$tiebeam_message', <<\"orders.place\">>, 1, <<\"tea\">>}")?;
/// let Versioned(migrated) = Versioned::<Order>::from_term(&old)?;
/// assert_eq!(migrated, order);
///
/// let newer = Term::parse("{'$tiebeam_message', <<\"orders.place\">>, 3, nil}")?;
/// let refused = Versioned::<Order>::from_term(&newer).unwrap_err();
/// assert_eq!(refused.to_string(), "expected orders.place version 2, got orders.place version 3");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Message {
    /// Identifies this message type, such as `orders.place`. It must be the same on all nodes, and
    /// never change.
    const TAG: &'static str;
    /// The current version. Increment it for every change that older receivers would reject or
    /// misinterpret.
    const VERSION: u32;
    /// Migrations for older payloads, each advancing by one version. Versions without a migration
    /// are rejected.
    const MIGRATIONS: &'static [Migration] = &[];
}

impl<M: Message> Message for &M {
    const TAG: &'static str = M::TAG;
    const VERSION: u32 = M::VERSION;
    const MIGRATIONS: &'static [Migration] = M::MIGRATIONS;
}

/// Migrates a payload from one version to the next.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The version to migrate from.
    pub from: u32,
    /// The migration function. Its error is returned to the sender.
    pub with: fn(Term) -> Result<Term, typed::Error>,
}

/// A message in its envelope, with tag and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versioned<M>(pub M);

impl<M: Message + Serialize> Serialize for Versioned<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut envelope = serializer.serialize_tuple(4)?;
        envelope.serialize_element(&Atom::of(ENVELOPE))?;
        envelope.serialize_element(M::TAG)?;
        envelope.serialize_element(&M::VERSION)?;
        envelope.serialize_element(&self.0)?;
        envelope.end()
    }
}

/// A type that can be decoded from a term: any deserializable type, optionally in a [`Versioned`]
/// envelope.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be decoded from a term",
    label = "the reply type is unknown, or serde cannot deserialize it",
    note = "annotate the reply type: `let reply: String = ..`, or `let _: Term = ..` for any term",
    note = "derive `serde::Deserialize` for your own types"
)]
pub trait FromTerm: Sized {
    /// Decodes the value from a term.
    ///
    /// # Errors
    /// The term is not of this type, or its version is not supported.
    fn from_term(term: &Term) -> Result<Self, DecodeError>;

    /// Decodes a request or a reply whose content may be [deferred](Term::is_deferred). After an
    /// error, `term` still stands for the same message.
    #[doc(hidden)]
    fn from_received(term: &mut Term) -> Result<Self, DecodeError> {
        term.decode_deferred();
        Self::from_term(term)
    }
}

#[diagnostic::do_not_recommend]
impl<T: DeserializeOwned> FromTerm for T {
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        typed::from_term(term).map_err(DecodeError::Type)
    }

    fn from_received(term: &mut Term) -> Result<Self, DecodeError> {
        // The type may keep a `Term` of an envelope, which must have no deferred part.
        if !term.is_deferred() {
            term.decode_deferred();
        }
        Self::from_term(term)
    }
}

impl<M: Message + DeserializeOwned> FromTerm for Versioned<M> {
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        let refused = |got| {
            DecodeError::Version(VersionMismatch {
                expected: MessageVersion {
                    tag: M::TAG.to_owned(),
                    version: M::VERSION,
                },
                got,
            })
        };
        let Some((got, payload)) = opened(term) else {
            return Err(refused(None));
        };
        if got.tag != M::TAG {
            return Err(refused(Some(got)));
        }
        if got.version == M::VERSION {
            return typed::from_term(payload)
                .map(Self)
                .map_err(DecodeError::Type);
        }
        let mut upgraded = payload.clone();
        // Each migration advances the version, so the loop terminates.
        for version in got.version..M::VERSION {
            let Some(step) = M::MIGRATIONS.iter().find(|step| step.from == version) else {
                return Err(refused(Some(got)));
            };
            upgraded = (step.with)(upgraded).map_err(DecodeError::Type)?;
        }
        if got.version > M::VERSION {
            return Err(refused(Some(got)));
        }
        typed::from_term(&upgraded)
            .map(Self)
            .map_err(DecodeError::Type)
    }

    fn from_received(term: &mut Term) -> Result<Self, DecodeError> {
        // A migration needs the tree.
        let is_current = matches!(term.as_tuple(), Some([_, _, version, payload])
            if payload.is_deferred() && version.as_integer() == Some(M::VERSION.into()));
        if !is_current {
            term.decode_deferred();
        }
        Self::from_term(term)
    }
}

/// Splits an envelope into its tag and version, and its payload.
fn opened(term: &Term) -> Option<(MessageVersion, &Term)> {
    match term.as_tuple()? {
        [Term::Atom(envelope), version @ .., payload] if *envelope == ENVELOPE => {
            Some((MessageVersion::from_elements(version)?, payload))
        }
        _ => None,
    }
}

/// The tag and the version of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MessageVersion {
    /// The tag that identifies the message type.
    pub tag: String,
    /// The version of the message.
    pub version: u32,
}

impl MessageVersion {
    fn from_elements(elements: &[Term]) -> Option<Self> {
        let [tag, version] = elements else {
            return None;
        };
        Some(Self {
            tag: typed::from_term(tag).ok()?,
            version: typed::from_term(version).ok()?,
        })
    }

    fn to_term(&self) -> Term {
        Term::tuple([
            Term::from(self.tag.as_str()),
            Term::from(i64::from(self.version)),
        ])
    }
}

impl fmt::Display for MessageVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} version {}", self.tag, self.version)
    }
}

/// The receiver does not support a message's tag or version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionMismatch {
    /// The expected tag and version.
    pub expected: MessageVersion,
    /// The received tag and version, or `None` if the message had no envelope.
    pub got: Option<MessageVersion>,
}

impl VersionMismatch {
    fn to_term(&self) -> Term {
        let got = match &self.got {
            Some(got) => got.to_term(),
            None => Term::atom("nil"),
        };
        Term::tuple([Term::atom(REFUSED), self.expected.to_term(), got])
    }

    /// Parses a version mismatch from the reason of a failed call.
    pub(crate) fn from_reason(reason: &Term) -> Option<Self> {
        let [Term::Atom(refused), Term::Tuple(expected), got] = reason.as_tuple()? else {
            return None;
        };
        if *refused != REFUSED {
            return None;
        }
        Some(Self {
            expected: MessageVersion::from_elements(expected)?,
            got: got.as_tuple().and_then(MessageVersion::from_elements),
        })
    }
}

impl fmt::Display for VersionMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.got {
            Some(got) => write!(f, "expected {}, got {got}", self.expected),
            None => write!(f, "expected {}, got an unversioned message", self.expected),
        }
    }
}

impl std::error::Error for VersionMismatch {}

/// A decode error: the term does not match the expected type or version.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The term has the wrong type.
    #[error("{0}")]
    Type(typed::Error),
    /// The message has the wrong tag or an unsupported version.
    #[error("{0}")]
    Version(VersionMismatch),
}

impl DecodeError {
    /// Extracts the text of a `bad_request` error from a reply.
    pub(crate) fn from_reply(reply: &Term) -> Option<String> {
        match reply.as_tuple()? {
            [error, reason] if error.is_atom("error") => match reason.as_tuple()? {
                [refused, text] if refused.is_atom("bad_request") => typed::from_term(text).ok(),
                _ => None,
            },
            _ => None,
        }
    }

    /// The server's reply to a request that failed to decode: `{error, {bad_request, Text}}`, or a
    /// version mismatch error.
    pub fn to_reply(&self) -> Term {
        Term::tuple([Term::atom("error"), self.to_reason()])
    }

    /// The reason with which a call fails.
    pub(crate) fn to_reason(&self) -> Term {
        match self {
            Self::Type(error) => {
                Term::tuple([Term::atom("bad_request"), Term::from(error.to_string())])
            }
            Self::Version(mismatch) => mismatch.to_term(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize, Debug, PartialEq, Clone)]
    struct Place {
        item: String,
        count: u32,
        zone: String,
    }

    /// Version 1 is just the item, 2 adds the count, and 3 adds the zone.
    impl Message for Place {
        const TAG: &'static str = "orders.place";
        const VERSION: u32 = 3;
        const MIGRATIONS: &'static [Migration] = &[
            Migration {
                from: 1,
                with: |item| typed::to_term(&(item, 1)),
            },
            Migration {
                from: 2,
                with: |payload| {
                    let (item, count) = typed::from_term(&payload)?;
                    typed::to_term(&Place {
                        item,
                        count,
                        zone: "here".to_owned(),
                    })
                },
            },
        ];
    }

    #[derive(Serialize, Deserialize, Debug)]
    struct Cancel(String);

    impl Message for Cancel {
        const TAG: &'static str = "orders.cancel";
        const VERSION: u32 = 3;
    }

    fn read(text: &str) -> Result<Place, DecodeError> {
        let term = Term::parse(text).unwrap();
        Versioned::<Place>::from_term(&term).map(|versioned| versioned.0)
    }

    fn tea_order(count: u32, zone: &str) -> Place {
        Place {
            item: "tea".to_owned(),
            count,
            zone: zone.to_owned(),
        }
    }

    #[test]
    fn versioned_message_round_trips() {
        let order = tea_order(2, "there");
        let term = typed::to_term(&Versioned(&order)).unwrap();
        assert_eq!(Versioned::<Place>::from_term(&term), Ok(Versioned(order)));
    }

    #[test]
    fn old_versions_migrate_stepwise() {
        let one = read("{'$tiebeam_message', <<\"orders.place\">>, 1, <<\"tea\">>}");
        assert_eq!(one, Ok(tea_order(1, "here")));
        let two = read("{'$tiebeam_message', <<\"orders.place\">>, 2, {<<\"tea\">>, 5}}");
        assert_eq!(two, Ok(tea_order(5, "here")));
    }

    #[test]
    fn failed_migration_reports_reason() {
        let bad = read("{'$tiebeam_message', <<\"orders.place\">>, 2, {<<\"tea\">>, many}}");
        let Err(DecodeError::Type(error)) = bad else {
            panic!("{bad:?}");
        };
        assert_eq!(error.path(), "[1]");
    }

    #[test]
    fn mismatch_reports_both_versions() {
        let order = |version| {
            Some(MessageVersion {
                tag: "orders.place".to_owned(),
                version,
            })
        };
        let cancel = typed::to_term(&Versioned(Cancel("tea".to_owned()))).unwrap();
        let cases = [
            (
                "{'$tiebeam_message', <<\"orders.place\">>, 4, nil}".to_owned(),
                order(4),
            ),
            // No migration starts at a version that never existed.
            (
                "{'$tiebeam_message', <<\"orders.place\">>, 0, nil}".to_owned(),
                order(0),
            ),
            (
                cancel.to_string(),
                Some(MessageVersion {
                    tag: "orders.cancel".to_owned(),
                    version: 3,
                }),
            ),
            ("place".to_owned(), None),
            (
                "{'$tiebeam_message', <<\"orders.place\">>, -1, nil}".to_owned(),
                None,
            ),
            ("{'$tiebeam_message', nil}".to_owned(), None),
            ("{'$tiebeam_message'}".to_owned(), None),
            ("{}".to_owned(), None),
        ];
        for (text, got) in cases {
            let refused = read(&text).unwrap_err();
            let DecodeError::Version(mismatch) = &refused else {
                panic!("{text}: {refused:?}");
            };
            assert_eq!(Some(&mismatch.expected), order(3).as_ref());
            assert_eq!(mismatch.got, got, "{text}");
            assert_eq!(
                VersionMismatch::from_reason(&refused.to_reason()).as_ref(),
                Some(mismatch),
                "the caller reads what the server says"
            );
        }
    }

    #[test]
    fn other_errors_are_not_version_mismatches() {
        for text in ["taken", "{bad_request, <<>>}", "{version, {<<>>, 1}, nil}"] {
            assert_eq!(
                VersionMismatch::from_reason(&Term::parse(text).unwrap()),
                None
            );
        }
    }
}
