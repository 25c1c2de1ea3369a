//! Oversized messages, which are discarded as they arrive without closing the connection.

use crate::control::{self, Control};
use crate::decode::{Decoder, Head};
use crate::frame::Fault;
use crate::term::{Pid, Reference};

/// A dropped message, as far as it could be decoded from its prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Oversized {
    /// The control message.
    pub control: Control,
    /// The caller and its monitor reference, if the message was an OTP `gen` call.
    pub caller: Option<(Pid, Reference)>,
    /// The name of the quantity that exceeds its limit.
    pub what: &'static str,
    /// The limit.
    pub limit: usize,
}

/// Reads the control tuple and the caller.
pub(crate) fn read(
    decoder: &mut Decoder<'_>,
    description: &'static str,
    limit: usize,
) -> Result<Oversized, Fault> {
    let (control, _payload) = control::read(decoder)?;
    Ok(with_caller(control, decoder, description, limit))
}

/// Reads just enough of the payload to identify the caller.
pub(crate) fn with_caller(
    control: Control,
    decoder: &mut Decoder<'_>,
    what: &'static str,
    limit: usize,
) -> Oversized {
    Oversized {
        control,
        caller: caller(decoder),
        what,
        limit,
    }
}

/// Reads the caller from `{'$gen_call', {Pid, Reference}, ..}` or, since OTP 24,
/// `{'$gen_call', {Pid, [alias | Reference]}, ..}`. The latter tag may have an atom as a mark:
/// `[[alias | Reference] | Mark]`.
fn caller(decoder: &mut Decoder<'_>) -> Option<(Pid, Reference)> {
    if decoder.peek() == Some(crate::decode::tag::VERSION) {
        decoder.version().ok()?;
    }
    if decoder.tuple().ok()? != 3 || decoder.atom().ok()? != "$gen_call" {
        return None;
    }
    if decoder.tuple().ok()? != 2 {
        return None;
    }
    let pid = decoder.pid().ok()?;
    let mut enter_pair = || {
        let at = decoder.position();
        let is_pair = matches!(decoder.head(), Ok(Head::List(1)));
        if !is_pair {
            decoder.rewind(at);
        }
        is_pair
    };
    let has_alias = enter_pair();
    let has_mark = has_alias && enter_pair();
    if has_alias {
        decoder.atom().ok()?;
    }
    let reference = decoder.reference().ok()?;
    if has_mark {
        decoder.atom().ok()?;
    }
    Some((pid, reference))
}
