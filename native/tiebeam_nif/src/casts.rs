//! Bindings for [`tiebeam_core::placement::casts`]. All times are in milliseconds. The typespecs
//! are in `lib/tiebeam/native.ex`.

use rustler::{NifMap, NifUnitEnum};
use tiebeam_core::Duration;
use tiebeam_core::placement::casts::{
    self, Exchange, Exit, Fetch, Leftover, Owner, Route, Stopping,
};

use crate::dynamic_supervisor::millis;
use crate::mirror::mirror;

mirror!(OwnerTerm, Owner: Serving, Draining, Pending, Down);
mirror!(ExchangeTerm, Exchange: Asked, Empty, Last, More);
mirror!(LeftoverTerm, Leftover: Nothing, Expected, Owned, Ownerless);

#[derive(NifUnitEnum)]
enum Decision {
    Send,
    Wait,
    Refuse,
    Ask,
    Done,
    Reclaim,
    Leave,
}

#[derive(NifMap)]
struct ConstantsTerm {
    poll: u64,
    late_quiet: u64,
    batch_bytes: usize,
    max_held_bytes: usize,
    overhead_bytes: usize,
}

#[derive(NifMap)]
struct StoppingTerm {
    leftover: LeftoverTerm,
    has_successor: bool,
    has_reclaimed: bool,
    waited: u64,
    is_overdue: bool,
}

/// `cast_constants() :: constants`
#[rustler::nif]
fn cast_constants() -> ConstantsTerm {
    ConstantsTerm {
        poll: millis(casts::POLL_INTERVAL),
        late_quiet: millis(casts::LATE_QUIET_PERIOD),
        batch_bytes: casts::BATCH_BYTES,
        max_held_bytes: casts::MAX_HELD_BYTES,
        overhead_bytes: casts::CAST_OVERHEAD_BYTES,
    }
}

/// `cast_route(owner, successor?) :: :send | :wait | :refuse`
#[rustler::nif]
fn cast_route(owner: OwnerTerm, has_successor: bool) -> Decision {
    match casts::route(owner.into(), has_successor) {
        Route::Send => Decision::Send,
        Route::Wait => Decision::Wait,
        Route::Refuse => Decision::Refuse,
    }
}

/// `cast_fetch(exchange, age, total, responsive?) :: :ask | :wait | :done`
#[rustler::nif]
fn cast_fetch(exchange: ExchangeTerm, age: u64, total: u64, is_responsive: bool) -> Decision {
    let age = Duration::from_millis(age);
    let total = Duration::from_millis(total);
    match casts::fetch(exchange.into(), age, total, is_responsive) {
        Fetch::Ask => Decision::Ask,
        Fetch::Wait => Decision::Wait,
        Fetch::Done => Decision::Done,
    }
}

/// `cast_must_forward(age, responsive?) :: boolean`
#[rustler::nif]
fn cast_must_forward(age: u64, is_responsive: bool) -> bool {
    casts::must_forward(Duration::from_millis(age), is_responsive)
}

/// `casts_ceased(idle, waited) :: boolean`
#[rustler::nif]
fn casts_ceased(idle: u64, waited: u64) -> bool {
    casts::have_ceased(Duration::from_millis(idle), Duration::from_millis(waited))
}

/// `cast_exit(stopping) :: :wait | :reclaim | :leave`
#[rustler::nif]
fn cast_exit(term: StoppingTerm) -> Decision {
    let stopping = Stopping {
        leftover: term.leftover.into(),
        has_successor: term.has_successor,
        has_reclaimed: term.has_reclaimed,
        waited: Duration::from_millis(term.waited),
        is_overdue: term.is_overdue,
    };
    match stopping.exit() {
        Exit::Wait => Decision::Wait,
        Exit::Reclaim => Decision::Reclaim,
        Exit::Leave => Decision::Leave,
    }
}
