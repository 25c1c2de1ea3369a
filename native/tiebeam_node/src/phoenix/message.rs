//! Node-to-node pubsub messages, and the event struct for channels and LiveViews.

use serde::{Deserialize, Serialize};
use tiebeam_wire::{Atom, Binary, Term};

/// Dispatcher for plain messages, which sends each one to every subscriber.
pub(super) const PUBSUB: &str = "Elixir.Phoenix.PubSub";

/// Dispatcher for events, which encodes each one once for all sockets on a topic, unless a channel
/// intercepts it.
pub(super) const CHANNELS: &str = "Elixir.Phoenix.Channel.Server";

/// The `Phoenix.Socket.Broadcast` struct: an event as sent by `MyAppWeb.Endpoint.broadcast/3`.
///
/// Subscribers receive it as a [`Term`], which [`from_term`](crate::from_term) decodes:
///
/// ```
/// use tiebeam_node::phoenix::Broadcast;
/// use tiebeam_node::{Term, from_term};
///
/// # let message = Term::parse("#{'__struct__' => 'Elixir.Phoenix.Socket.Broadcast',
/// #     topic => <<\"room:1\">>,
/// #     event => <<\"new_msg\">>, payload => #{body => <<\"hello\">>}}")?;
/// #[derive(serde::Deserialize)]
/// struct Said {
///     body: String,
/// }
///
/// let event: Broadcast<Said> = from_term(&message)?;
/// assert_eq!((event.event.as_str(), event.payload.body.as_str()), ("new_msg", "hello"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Elixir.Phoenix.Socket.Broadcast")]
pub struct Broadcast<T> {
    /// The topic, such as `room:1`.
    pub topic: String,
    /// The name of the event, such as `new_msg`.
    pub event: String,
    /// The event payload.
    pub payload: T,
}

/// Returns the message that makes another node dispatch `message` to its own subscribers.
pub(super) fn forward(topic: &str, message: Term, dispatcher: Atom) -> Term {
    Term::tuple([
        Term::atom("forward_to_local"),
        Term::binary(topic),
        message,
        Term::from(dispatcher),
    ])
}

/// Extracts the topic and message from a forwarded broadcast. The dispatcher is a BEAM module, and
/// is ignored.
pub(super) fn forwarded(message: Term) -> Option<(Binary, Term)> {
    let Term::Tuple(elements) = message else {
        return None;
    };
    match <[Term; 4]>::try_from(elements).ok()? {
        [tag, Term::Binary(topic), message, Term::Atom(_)] if tag.is_atom("forward_to_local") => {
            Some((topic, message))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_messages_are_not_forwarded() {
        for text in [
            "{forward_to_local, topic, 1, 'Elixir.Phoenix.PubSub'}",
            "{forward_to_local, <<\"topic\">>, 1}",
            "{forward_to_local, <<\"topic\">>, 1, <<\"dispatcher\">>}",
            "{forward, <<\"topic\">>, 1, 'Elixir.Phoenix.PubSub'}",
            "hello",
        ] {
            assert_eq!(forwarded(Term::parse(text).unwrap()), None, "{text}");
        }
    }
}
