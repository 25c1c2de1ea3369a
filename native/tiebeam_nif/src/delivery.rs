//! Bindings for [`tiebeam_core::delivery`]: the sender's outbox, and the inbox that deduplicates
//! for local receivers. Targets, receivers and senders are binaries.

use std::sync::{Mutex, MutexGuard, PoisonError};

use rustler::{Atom, Binary, Env, NifResult, NifTaggedEnum, ResourceArc};
use tiebeam_core::delivery::{Action, Event, Id, Inbox, MAX_KEPT_BYTES, Outbox, Parcel, Rejection};
use tiebeam_core::{Duration, Instant, NodeName};

use crate::shutdown::PlanTerm;
use crate::terms::binary;

mod atoms {
    rustler::atoms! { ok, message }
}

type Bytes = Vec<u8>;

pub(crate) struct StoredMessage(Mutex<Outbox<Bytes, Bytes>>);

impl rustler::Resource for StoredMessage {}

impl StoredMessage {
    fn outbox(&self) -> MutexGuard<'_, Outbox<Bytes, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Handled(Mutex<Inbox<Bytes>>);

impl rustler::Resource for Handled {}

impl Handled {
    fn inbox(&self) -> MutexGuard<'_, Inbox<Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(NifTaggedEnum)]
enum EventTerm<'a> {
    Woke,
    /// `{found, target, receivers}`
    Found(Binary<'a>, Vec<Binary<'a>>),
    Answered(u64),
    Declined(u64),
    Failed(u64),
    Stop(PlanTerm),
    Peers(Vec<String>),
    /// `{taken, offer, count | nil}`
    Taken(u64, Option<usize>),
}

#[derive(NifTaggedEnum)]
enum ActionTerm<'a> {
    Look(Binary<'a>),
    /// `{send, copy, message, receiver, id}`
    Send(u64, u64, Binary<'a>, IdTerm<'a>),
    Cancel(u64),
    /// `{forget, message, loss | nil}`
    Forget(u64, Option<String>),
    /// `{overdue, message, seconds}`
    Overdue(u64, u64),
    FindPeers,
    /// `{stalled, milliseconds}`
    Stalled(u64),
    /// `{offer, offer, peer, continued?, [{message, parcel}]}`
    Offer(u64, String, bool, Vec<(u64, ParcelTerm<'a>)>),
    Stopped,
}

#[derive(NifTaggedEnum)]
enum RejectionTerm {
    Full(String),
    /// `{too_long, message, bytes, limit}`
    TooLong(Atom, usize, usize),
}

/// `{sender, copy, oldest}`
type IdTerm<'a> = (Binary<'a>, u64, u64);

/// `{age, expires_in | nil, served, [{id, member | nil}]}`, in milliseconds.
type ParcelTerm<'a> = (
    u64,
    Option<u64>,
    Vec<Binary<'a>>,
    Vec<(IdTerm<'a>, Option<Binary<'a>>)>,
);

fn bytes(binary: Binary<'_>) -> Bytes {
    binary.as_slice().to_vec()
}

fn array<const N: usize>(binary: Binary<'_>) -> NifResult<[u8; N]> {
    binary
        .as_slice()
        .try_into()
        .map_err(|_| rustler::Error::BadArg)
}

fn id_term<'a>(env: Env<'a>, id: &Id) -> IdTerm<'a> {
    (binary(env, &id.sender), id.copy, id.oldest)
}

fn parcel_term<'a>(env: Env<'a>, parcel: &Parcel<Bytes>) -> ParcelTerm<'a> {
    let millis = |time: Duration| time.as_micros() / 1000;
    let pid = |pid: &Bytes| binary(env, pid);
    let copies = parcel.copies.iter();
    let copies = copies.map(|(id, member)| (id_term(env, id), member.as_ref().map(pid)));
    (
        millis(parcel.age),
        parcel.expires_in.map(millis),
        parcel.served.iter().map(pid).collect(),
        copies.collect(),
    )
}

fn parcel_of(term: ParcelTerm<'_>) -> NifResult<Parcel<Bytes>> {
    let (age, expires_in, served, copies) = term;
    let copies = copies.into_iter().map(|((sender, copy, oldest), member)| {
        let sender = array(sender)?;
        Ok((
            Id {
                sender,
                copy,
                oldest,
            },
            member.map(bytes),
        ))
    });
    Ok(Parcel {
        age: Duration::from_millis(age),
        expires_in: expires_in.map(Duration::from_millis),
        served: served.into_iter().map(bytes).collect(),
        copies: copies.collect::<NifResult<_>>()?,
    })
}

/// `outbox_new(id) :: outbox`
#[rustler::nif]
fn outbox_new(id: Binary<'_>) -> NifResult<ResourceArc<StoredMessage>> {
    let outbox = Outbox::new(array(id)?);
    Ok(ResourceArc::new(StoredMessage(Mutex::new(outbox))))
}

/// `outbox_keep(outbox, now, target, copies, size, time) :: {:ok, message} | {:error, reason}`
///
/// `time` is in milliseconds, or `nil`. `copies` is `nil` for a message to a name, which is
/// delivered in order.
#[rustler::nif]
fn outbox_keep(
    outbox: ResourceArc<StoredMessage>,
    now: u64,
    target: Binary<'_>,
    copies: Option<u32>,
    size: usize,
    time: Option<u64>,
) -> Result<u64, RejectionTerm> {
    let now = Instant::from_micros(now);
    let time = time.map(Duration::from_millis);
    let mut outbox = outbox.outbox();
    let enqueued = match copies {
        Some(copies) => outbox.keep(now, bytes(target), copies, size, time),
        None => outbox.keep_ordered(now, bytes(target), size, time),
    };
    enqueued.map_err(|rejection| match rejection {
        Rejection::Full(full) => RejectionTerm::Full(full.to_string()),
        Rejection::TooLong { bytes } => {
            RejectionTerm::TooLong(atoms::message(), bytes, MAX_KEPT_BYTES)
        }
    })
}

/// `outbox_accepts(outbox, continued?) :: boolean`
#[rustler::nif]
fn outbox_accepts(outbox: ResourceArc<StoredMessage>, is_continued: bool) -> bool {
    outbox.outbox().accepts(is_continued)
}

/// `outbox_adopt(outbox, now, target, ordered?, size, parcel) :: message | nil`
#[rustler::nif]
fn outbox_adopt(
    outbox: ResourceArc<StoredMessage>,
    now: u64,
    target: Binary<'_>,
    ordered: bool,
    size: usize,
    parcel: ParcelTerm<'_>,
) -> NifResult<Option<u64>> {
    let now = Instant::from_micros(now);
    let parcel = parcel_of(parcel)?;
    let adopted = outbox
        .outbox()
        .adopt(now, bytes(target), ordered, size, parcel);
    Ok(adopted.ok())
}

/// `outbox_step(outbox, now, event) :: {actions, deadline | nil}`. Times are microseconds.
#[rustler::nif]
fn outbox_step<'a>(
    env: Env<'a>,
    outbox: ResourceArc<StoredMessage>,
    now: u64,
    event: EventTerm<'a>,
) -> (Vec<ActionTerm<'a>>, Option<u64>) {
    let event = match event {
        EventTerm::Woke => Event::Woke,
        EventTerm::Found(target, receivers) => Event::Found {
            target: bytes(target),
            receivers: receivers.into_iter().map(bytes).collect(),
        },
        EventTerm::Answered(copy) => Event::Answered(copy),
        EventTerm::Declined(copy) => Event::Declined(copy),
        EventTerm::Failed(copy) => Event::Failed(copy),
        EventTerm::Stop(plan) => Event::Stop(plan.into()),
        EventTerm::Peers(peers) => {
            Event::Peers(peers.iter().flat_map(|it| NodeName::parse(it)).collect())
        }
        EventTerm::Taken(offer, count) => Event::Taken { offer, count },
    };
    let mut actions = Vec::new();
    let mut outbox = outbox.outbox();
    outbox.step(Instant::from_micros(now), event, &mut actions);
    let actions = actions.into_iter().map(|action| action_term(env, action));
    let deadline = outbox.deadline().map(Instant::as_micros);
    (actions.collect(), deadline)
}

fn action_term(env: Env<'_>, action: Action<Bytes, Bytes>) -> ActionTerm<'_> {
    match action {
        Action::Look(target) => ActionTerm::Look(binary(env, &target)),
        Action::Send {
            copy,
            message,
            receiver,
            id,
        } => ActionTerm::Send(copy, message, binary(env, &receiver), id_term(env, &id)),
        Action::Cancel(copy) => ActionTerm::Cancel(copy),
        Action::Forget { message, loss } => {
            ActionTerm::Forget(message, loss.map(|loss| loss.to_string()))
        }
        Action::Overdue { message, age } => {
            ActionTerm::Overdue(message, age.as_micros() / 1_000_000)
        }
        Action::FindPeers => ActionTerm::FindPeers,
        Action::Offer {
            offer,
            peer,
            is_continued,
            parcels,
        } => {
            let parcels = parcels.iter();
            let parcels = parcels.map(|(message, parcel)| (*message, parcel_term(env, parcel)));
            ActionTerm::Offer(offer, peer.to_string(), is_continued, parcels.collect())
        }
        Action::Stalled(total) => ActionTerm::Stalled(total.as_micros() / 1000),
        Action::Stopped => ActionTerm::Stopped,
    }
}

/// `inbox_new() :: inbox`
#[rustler::nif]
fn inbox_new() -> ResourceArc<Handled> {
    ResourceArc::new(Handled(Mutex::default()))
}

/// `inbox_is_new(inbox, sender, copy, oldest) :: boolean`
#[rustler::nif]
fn inbox_is_new(inbox: ResourceArc<Handled>, sender: Binary<'_>, copy: u64, oldest: u64) -> bool {
    let sender = sender.as_slice().to_vec();
    inbox.inbox().is_new(sender, copy, oldest)
}

/// `inbox_handled(inbox, sender, copy) :: :ok`
#[rustler::nif]
fn inbox_handled(inbox: ResourceArc<Handled>, sender: Binary<'_>, copy: u64) -> Atom {
    let sender = sender.as_slice().to_vec();
    inbox.inbox().handled(&sender, copy);
    atoms::ok()
}
