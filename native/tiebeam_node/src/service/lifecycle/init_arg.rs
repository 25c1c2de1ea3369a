//! The init argument of a service. It may hold secrets, so a supervisor sends it on the channel.

mod redaction;

use std::fmt;

use serde::de::DeserializeOwned;
use tiebeam_wire::decode::decode;

use self::redaction::describe;
use super::InitError;
use super::environment::Variables;
use crate::service::channel::Channel;
use crate::service::channel::parts::Frames;
use crate::service::contract::probe;
use crate::term::{Map, Term, from_term};

pub(crate) struct InitArg {
    term: Option<Term>,
    /// The variable without its quotes. Only the type shows whether they came from an env file, or
    /// belong to a charlist or an atom.
    unquoted: Option<Term>,
}

/// The error of [`Context::init_arg`](crate::service::Context::init_arg).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct InitArgError(String);

impl InitArg {
    pub(crate) fn read(variables: &Variables) -> Result<Self, String> {
        if let (Some(channel), Some(_)) = (Channel::get(), variables.text("INIT_ARG_FOLLOWS")) {
            let term = receive(channel)
                .map_err(|error| format!("failed to receive the init argument: {error}"))?;
            return Ok(Self {
                term: Some(term),
                unquoted: None,
            });
        }
        let unquoted = variables.read("INIT_ARG", |text| {
            Term::parse(text)
                .map_err(|error| format!("expected {} at offset {}", error.expected, error.at))
        });
        match variables.literal("INIT_ARG").map(Term::parse) {
            Some(Ok(term)) => Ok(Self {
                term: Some(term),
                unquoted: unquoted.ok().flatten(),
            }),
            _ => Ok(Self {
                term: unquoted?,
                unquoted: None,
            }),
        }
    }

    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, InitArgError> {
        match (Self::decode_term(self.term.as_ref()), &self.unquoted) {
            (Err(_), Some(unquoted)) => Self::decode_term(Some(unquoted)),
            (result, _) => result,
        }
    }

    fn decode_term<T: DeserializeOwned>(term: Option<&Term>) -> Result<T, InitArgError> {
        let source = match Channel::get() {
            Some(_) => "the option :init_arg",
            None => "TIEBEAM_INIT_ARG",
        };
        let result = match term {
            Some(term) if is_unknown(term) => Err(format!(
                "{source} is not set; give it a value, or nil for the default"
            )),
            Some(term) => check_keys::<T>(term)
                .and_then(|()| from_term(term).map_err(|error| describe::<T>(&error, term)))
                .map_err(|error| format!("invalid value for {source}: {error}")),
            None => from_term(&Term::atom("nil"))
                .or_else(|_| from_term(&Map::new().into()))
                .map_err(|_| format!("{source} is required")),
        };
        result.map_err(InitArgError)
    }
}

fn receive(channel: &Channel) -> Result<Term, InitError> {
    let frame = Frames::default().read(&mut *channel.input.lock())?;
    Ok(decode(&frame.ok_or("incomplete frame")?.term)?)
}

/// Whether this is what the VM sends when it starts the service without its supervisor, whose
/// options it cannot see. The reference distinguishes it from a configured value.
fn is_unknown(term: &Term) -> bool {
    matches!(term.as_tuple(), Some([tag, Term::Reference(_)]) if tag.is_atom("$unknown"))
}

/// Refuses the keys of a keyword list that a struct would ignore.
fn check_keys<T: DeserializeOwned>(term: &Term) -> Result<(), String> {
    let (Some(pairs), Some(fields)) = (term.as_list(), probe::fields::<T>()) else {
        return Ok(());
    };
    let mut keys = pairs.iter().filter_map(|value| {
        value
            .as_atom()
            .or_else(|| value.as_tuple()?.first()?.as_atom())
    });
    match keys.find(|key| !fields.contains(&key.as_str())) {
        Some(key) => Err(format!(
            "unknown key :{key}; the keys are :{}",
            fields.join(", :")
        )),
        None => Ok(()),
    }
}

impl fmt::Debug for InitArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitArg").finish_non_exhaustive()
    }
}
