//! Messages with a correlation id, for following a request through the logs of several nodes.

use serde::Serialize;
use serde::ser::{SerializeTuple, Serializer};
use tiebeam_wire::{Atom, Term};
use tracing::{Span, info_span};

use crate::term::message::{DecodeError, FromTerm};
use crate::term::typed;

/// The tag of a correlated message.
const CORRELATED: &str = "$tiebeam_correlated";

/// Maximum id length, in bytes. Receivers drop longer ids, because the id appears in every log
/// line.
const MAX_ID_BYTES: usize = 64;

/// A message with a correlation id, encoded as `{'$tiebeam_correlated', Id, Message}`. Compatible
/// with `Tiebeam.Correlation` on the BEAM.
///
/// A request is assigned an id when it enters the system. Every resulting message carries that id
/// across nodes, and each handler runs in a span that records it:
///
/// ```
/// use tiebeam_node::{Correlated, FromTerm, to_term};
/// use tracing::Instrument;
///
/// # #[derive(serde::Serialize)] struct Reserve { item: String }
/// # async fn reserve(_: &Correlated<Reserve>) {}
/// # async fn handle(order: Correlated<String>) {
/// let span = order.span(); // correlated{correlation_id="9f86d081884c7d65"}
/// async {
///     tracing::info!("an order");
///     let next = order.follow(Reserve { item: order.message.clone() }); // keeps the id
///     reserve(&next).await;
/// }
/// .instrument(span)
/// .await;
/// # }
/// let order = Correlated::begin("tea");
/// let received = Correlated::<String>::from_term(&to_term(&order)?)?;
/// assert_eq!((received.id(), received.message.as_str()), (order.id(), "tea"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// `Correlated<M>` also decodes from a plain `M`, without an id. `M` may be
/// [`Versioned`](crate::Versioned).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Correlated<M> {
    id: Option<String>,
    /// The message itself.
    pub message: M,
}

impl<M> Correlated<M> {
    /// Creates the first message of a new request, with a random id.
    pub fn begin(message: M) -> Self {
        let id = Some(format!("{:016x}", rand::random::<u64>()));
        Self { id, message }
    }

    /// Creates a message with an existing id, such as an HTTP request id. The id is omitted if it
    /// is empty or longer than 64 bytes.
    pub fn with_id(id: impl Into<String>, message: M) -> Self {
        Self {
            id: Some(id.into()).filter(|id| fits(id)),
            message,
        }
    }

    /// The id, if the message has one.
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// Creates another message with the same id.
    pub fn follow<N>(&self, message: N) -> Correlated<N> {
        Correlated {
            id: self.id.clone(),
            message,
        }
    }

    /// Returns an info-level span with a `correlation_id` field, or a disabled span if there is no
    /// id.
    pub fn span(&self) -> Span {
        match &self.id {
            Some(id) => info_span!("correlated", correlation_id = id),
            None => Span::none(),
        }
    }
}

fn fits(id: &str) -> bool {
    (1..=MAX_ID_BYTES).contains(&id.len())
}

impl<M: Serialize> Serialize for Correlated<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(id) = &self.id else {
            return self.message.serialize(serializer);
        };
        let mut tuple = serializer.serialize_tuple(3)?;
        tuple.serialize_element(&Atom::of(CORRELATED))?;
        tuple.serialize_element(id)?;
        tuple.serialize_element(&self.message)?;
        tuple.end()
    }
}

impl<M: FromTerm> FromTerm for Correlated<M> {
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        let (id, message) = match term.as_tuple() {
            Some([Term::Atom(tag), id, message]) if *tag == CORRELATED => {
                (typed::from_term(id).ok(), message)
            }
            _ => (None, term),
        };
        Ok(Self {
            id: id.filter(|id: &String| fits(id)),
            message: M::from_term(message)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Correlated<String> {
        Correlated::from_term(&Term::parse(text).unwrap()).unwrap()
    }

    #[test]
    fn envelope_matches_elixir() {
        let message = Correlated::with_id("abc", "tea");
        let term = typed::to_term(&message).unwrap();
        let text = "{'$tiebeam_correlated', <<\"abc\">>, <<\"tea\">>}";
        assert_eq!(term, Term::parse(text).unwrap());
        assert_eq!(read(text).id(), Some("abc"));
        let next = message.follow(7);
        assert_eq!((next.id(), next.message), (Some("abc"), 7));
    }

    #[test]
    fn missing_id_omits_envelope() {
        let plain = read("<<\"tea\">>");
        assert_eq!((plain.id(), plain.message.as_str()), (None, "tea"));
        assert_eq!(typed::to_term(&plain).unwrap(), Term::from("tea"));
        assert!(plain.span().is_none());
    }

    /// An invalid id from a peer does not reach the log, and the message is still read.
    #[test]
    fn invalid_id_is_omitted() {
        let long = "a".repeat(MAX_ID_BYTES + 1);
        for id in ["<<>>", "17", "<<255>>", &format!("<<\"{long}\">>")] {
            let read = read(&format!("{{'$tiebeam_correlated', {id}, <<\"tea\">>}}"));
            assert_eq!((read.id(), read.message.as_str()), (None, "tea"), "{id}");
        }
        assert_eq!(Correlated::with_id(long, ()).id(), None);
    }
}
