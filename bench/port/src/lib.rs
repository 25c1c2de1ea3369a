//! An echo NIF on a dirty scheduler. It copies nothing, so it measures only the scheduler switch.

#[rustler::nif(schedule = "DirtyCpu")]
fn echo(term: rustler::Term<'_>) -> rustler::Term<'_> {
    term
}

rustler::init!("Elixir.Bench.Nif");
