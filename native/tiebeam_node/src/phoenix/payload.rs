//! Checks event payloads. Phoenix serializes them inside its PubSub process, so a bad one would
//! crash the subscribers of every topic.

use tiebeam_wire::Term;
use tiebeam_wire::elixir::inspect;

/// Maximum length of the topic and the event name in Phoenix's binary frames, in bytes.
const BINARY_NAME_MAX: usize = 255;

/// Checks that a payload has one of the two forms that Phoenix accepts. Returns the first part
/// that JSON cannot represent, if any.
pub(super) fn check<'a>(
    topic: &str,
    event: &str,
    payload: &'a Term,
) -> Result<Option<&'a Term>, String> {
    match (payload, payload.as_tuple()) {
        (Term::Map(_), _) => Ok(not_json(payload)),
        (_, Some([tag, Term::Binary(_)])) if tag.is_atom("binary") => {
            if topic.len().max(event.len()) > BINARY_NAME_MAX {
                return Err(format!(
                    "the topic and name of a binary event must be at most {BINARY_NAME_MAX} bytes"
                ));
            }
            Ok(None)
        }
        _ => Err(format!(
            "expected a map or {{:binary, data}}, found {}; wrap it in a struct",
            inspect(payload).limit(100)
        )),
    }
}

fn not_json(term: &Term) -> Option<&Term> {
    match term {
        Term::Integer(_) | Term::Big(_) | Term::Float(_) | Term::Atom(_) => None,
        Term::Binary(bytes) if str::from_utf8(bytes).is_ok() => None,
        Term::List(elements) => elements.iter().find_map(not_json),
        // Only the struct's encoder on the web node knows what it can write.
        Term::Map(map) if map.get_atom("__struct__").is_some() => None,
        Term::Map(map) => map.iter().find_map(|(key, value)| match key {
            Term::List(_) | Term::Map(_) => Some(key),
            key => not_json(key).or_else(|| not_json(value)),
        }),
        other => Some(other),
    }
}
