//! What the core and `Tiebeam.Raft.Watchdog` tell each other.

use rustler::{Atom, Encoder, Env, NifResult, ResourceArc, Term};
use tiebeam_core::Instant;
use tiebeam_core::raft::group::{ClaimLease, Expiry, LeaseUpdate};

use crate::raft::kind_atom;
use crate::terms::binary;
use crate::{Member, with};

mod atoms {
    rustler::atoms! { leadership, leases, suspended, lost, session }
}

/// `{:leadership, {:leases, [{kind, name, {pid, token, until | nil, :suspended | :lost} | nil}]}}`
pub(crate) fn updates<'a>(env: Env<'a>, updates: &[LeaseUpdate]) -> Term<'a> {
    let lease = |lease: &ClaimLease| {
        let status = match lease.suspends {
            true => atoms::suspended(),
            false => atoms::lost(),
        };
        let until = lease.until.map(Instant::as_micros);
        (binary(env, &lease.pid), lease.token, until, status)
    };
    let update = |update: &LeaseUpdate| {
        let name = binary(env, &update.name);
        (
            kind_atom(update.kind),
            name,
            update.lease.as_ref().map(lease),
        )
    };
    let updates: Vec<_> = updates.iter().map(update).collect();
    (atoms::leadership(), (atoms::leases(), updates)).encode(env)
}

/// `lease_expired(cluster, now, {:session, until} | {:claim, token}) :: :ok`
#[rustler::nif]
fn lease_expired(member: ResourceArc<Member>, now: u64, expiry: (Atom, u64)) -> NifResult<Atom> {
    let expiry = match expiry {
        (kind, until) if kind == atoms::session() => Expiry::Session(Instant::from_micros(until)),
        (_claim, token) => Expiry::Claim(token),
    };
    with(&member, |cluster| {
        cluster.lease_expired(Instant::from_micros(now), expiry);
        Ok(rustler::types::atom::ok())
    })
}
