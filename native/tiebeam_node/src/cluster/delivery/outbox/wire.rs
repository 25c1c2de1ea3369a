//! The calls of an outbox and their replies, as in `Tiebeam.Outbox.Wire`.

use tiebeam_core::Duration;
use tiebeam_core::delivery::{Id, Parcel};
use tiebeam_wire::{Atom, Binary, Pid, Term};

use super::Target;
use crate::term::message::DELIVERY;
use crate::term::name::Name;
use crate::term::typed;

/// Tag of a batch that a stopping outbox offers to a peer.
const OFFER: &str = "$tiebeam_outbox";

/// The registered name that receives offers, given that of the cluster server.
pub(super) fn intake(process: &Atom) -> Option<Atom> {
    Atom::new(&format!("{}_outbox", process.as_str())).ok()
}

pub(super) fn delivery(id: &Id, message: Term) -> Term {
    Term::tuple([Term::atom(DELIVERY), id_term(id), message])
}

/// The meaning of a receiver's reply.
pub(super) enum Reply {
    Handled,
    Rejected,
    Error,
    Unknown,
}

impl Reply {
    pub(super) fn of(reply: &Term) -> Self {
        let tag = match reply.as_tuple() {
            Some([tag, _]) => tag,
            _ => reply,
        };
        match tag.as_atom().map(Atom::as_str) {
            Some("ok") => Self::Handled,
            Some("reject") => Self::Rejected,
            Some("error") => Self::Error,
            _ => Self::Unknown,
        }
    }
}

/// One message of an offer.
pub(super) struct Offered {
    pub(super) target: Target,
    pub(super) message: Term,
    pub(super) parcel: Parcel<Pid>,
}

pub(super) fn offer(is_continued: bool, messages: impl Iterator<Item = Offered>) -> Term {
    let messages = Term::List(messages.map(Offered::into_term).collect());
    Term::tuple([Term::atom(OFFER), Term::from(is_continued), messages])
}

/// Returns whether an offer continues an earlier one, and its messages up to the first invalid one.
pub(super) fn read_offer(request: &Term) -> Option<(bool, impl Iterator<Item = Offered>)> {
    let [tag, is_continued, messages] = request.as_tuple()? else {
        return None;
    };
    let messages = messages.as_list()?.iter().map_while(Offered::from_term);
    tag.is_atom(OFFER)
        .then(|| (is_continued.is_atom("true"), messages))
}

/// The reply to an offer: the number of adopted messages, or `nil`.
pub(super) fn taken(count: Option<usize>) -> Term {
    or_nil(count.map(|count| count as u64))
}

pub(super) fn read_taken(reply: &Term) -> Option<usize> {
    usize::try_from(reply.as_integer()?).ok()
}

impl Offered {
    fn into_term(self) -> Term {
        let target = match &self.target {
            Target::Name(name) => [Term::atom("name"), name.to_term()],
            Target::Group(group) => [Term::atom("group"), group.to_term()],
        };
        let millis = |time: Duration| time.as_micros() / 1000;
        let copies = self.parcel.copies.into_iter();
        let copies = copies.map(|(id, member)| Term::tuple([id_term(&id), or_nil(member)]));
        let parcel = Term::tuple([
            Term::from(millis(self.parcel.age)),
            or_nil(self.parcel.expires_in.map(millis)),
            Term::List(self.parcel.served.iter().map(Term::from).collect()),
            Term::List(copies.collect()),
        ]);
        Term::tuple([Term::tuple(target), self.message, parcel])
    }

    fn from_term(term: &Term) -> Option<Self> {
        let [target, message, parcel] = term.as_tuple()? else {
            return None;
        };
        let [kind, name] = target.as_tuple()? else {
            return None;
        };
        let name = Name::from_term(name).ok()?;
        let target = match kind.as_atom()?.as_str() {
            "name" => Target::Name(name),
            "group" => Target::Group(name),
            _ => return None,
        };
        Some(Self {
            target,
            message: message.clone(),
            parcel: read_parcel(parcel)?,
        })
    }
}

fn read_parcel(term: &Term) -> Option<Parcel<Pid>> {
    let [age, expires_in, served, copies] = term.as_tuple()? else {
        return None;
    };
    let expires_in: Option<u64> = typed::from_term(expires_in).ok()?;
    let served = served.as_list()?.iter().map(|pid| pid.as_pid().cloned());
    let copies = copies.as_list()?.iter().map(|copy| match copy.as_tuple()? {
        [id, member] => Some((read_id(id)?, member.as_pid().cloned())),
        _ => None,
    });
    Some(Parcel {
        age: Duration::from_millis(typed::from_term(age).ok()?),
        expires_in: expires_in.map(Duration::from_millis),
        served: served.collect::<Option<_>>()?,
        copies: copies.collect::<Option<_>>()?,
    })
}

fn id_term(id: &Id) -> Term {
    Term::tuple([Term::binary(id.sender), id.copy.into(), id.oldest.into()])
}

fn read_id(term: &Term) -> Option<Id> {
    let (sender, copy, oldest): (Binary, u64, u64) = typed::from_term(term).ok()?;
    let sender = sender.as_slice().try_into().ok()?;
    Some(Id {
        sender,
        copy,
        oldest,
    })
}

fn or_nil(value: Option<impl Into<Term>>) -> Term {
    value.map_or_else(|| Term::atom("nil"), Into::into)
}
