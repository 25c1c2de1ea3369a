//! Bindings for [`tiebeam_core::delivery`]: the sender's outbox, and the inbox that deduplicates
//! for local receivers. Targets, receivers and senders are binaries.

use std::sync::{Mutex, MutexGuard, PoisonError};

use rustler::{Atom, Binary, Env, NifTaggedEnum, ResourceArc};
use tiebeam_core::delivery::{Action, Event, Inbox, Outbox};
use tiebeam_core::{Duration, Instant};

use crate::terms::binary;

mod atoms {
    rustler::atoms! { ok }
}

type Bytes = Vec<u8>;

pub(crate) struct StoredMessage(Mutex<Outbox<Bytes, Bytes>>);

impl rustler::Resource for StoredMessage {}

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
    Failed(u64),
}

#[derive(NifTaggedEnum)]
enum ActionTerm<'a> {
    Look(Binary<'a>),
    /// `{send, copy, message, receiver, oldest}`
    Send(u64, u64, Binary<'a>, u64),
    /// `{forget, message, undelivered}`
    Forget(u64, usize),
}

/// `outbox_new() :: outbox`
#[rustler::nif]
fn outbox_new() -> ResourceArc<StoredMessage> {
    ResourceArc::new(StoredMessage(Mutex::default()))
}

/// `outbox_keep(outbox, now, target, copies, bytes, time) :: {:ok, message} | {:error, text}`
///
/// `time` is in milliseconds. `copies` is `nil` for a message to a name, which is delivered in
/// order.
#[rustler::nif]
fn outbox_keep(
    outbox: ResourceArc<StoredMessage>,
    now: u64,
    target: Binary<'_>,
    copies: Option<u32>,
    bytes: usize,
    time: u64,
) -> Result<u64, String> {
    let (now, time) = (Instant::from_micros(now), Duration::from_millis(time));
    let target = target.as_slice().to_vec();
    let mut outbox = outbox.0.lock().unwrap_or_else(PoisonError::into_inner);
    let enqueued = match copies {
        Some(copies) => outbox.keep(now, target, copies, bytes, time),
        None => outbox.keep_ordered(now, target, bytes, time),
    };
    enqueued.map_err(|full| full.to_string())
}

/// `outbox_step(outbox, now, event) :: {actions, deadline | nil}`. Times are microseconds.
#[rustler::nif]
fn outbox_step<'a>(
    env: Env<'a>,
    outbox: ResourceArc<StoredMessage>,
    now: u64,
    event: EventTerm<'a>,
) -> (Vec<ActionTerm<'a>>, Option<u64>) {
    let bytes = |binary: Binary<'_>| binary.as_slice().to_vec();
    let event = match event {
        EventTerm::Woke => Event::Woke,
        EventTerm::Found(target, receivers) => Event::Found {
            target: bytes(target),
            receivers: receivers.into_iter().map(bytes).collect(),
        },
        EventTerm::Answered(copy) => Event::Answered(copy),
        EventTerm::Failed(copy) => Event::Failed(copy),
    };
    let mut actions = Vec::new();
    let mut outbox = outbox.0.lock().unwrap_or_else(PoisonError::into_inner);
    outbox.step(Instant::from_micros(now), event, &mut actions);
    let actions = actions.into_iter().map(|action| match action {
        Action::Look(target) => ActionTerm::Look(binary(env, &target)),
        Action::Send {
            copy,
            message,
            receiver,
            oldest,
        } => ActionTerm::Send(copy, message, binary(env, &receiver), oldest),
        Action::Forget {
            message,
            undelivered,
        } => ActionTerm::Forget(message, undelivered),
    });
    let deadline = outbox.deadline().map(Instant::as_micros);
    (actions.collect(), deadline)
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
