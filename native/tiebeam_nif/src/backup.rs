//! Backups of the key-value store. The work grows with the store, so it runs on dirty schedulers.

use rustler::{Binary, Encoder, Env, NifResult, ResourceArc, Term};
use tiebeam_core::leadership::backup::{self, ImportError, Put};

use crate::terms::binary;
use crate::{Member, with};

mod atoms {
    rustler::atoms! { invalid_backup, unsupported_format, conflict }
}

/// `backup_export(cluster) :: binary | nil`
#[rustler::nif(schedule = "DirtyCpu")]
fn backup_export<'a>(env: Env<'a>, member: ResourceArc<Member>) -> NifResult<Option<Term<'a>>> {
    let backup = with(&member, |cluster| Ok(cluster.view().export()))?;
    Ok(backup.map(|backup| binary(env, &backup).encode(env)))
}

/// `backup_plan(backup, current) :: {:ok, {unordered, ordered}} | {:error, reason}`
#[rustler::nif(schedule = "DirtyCpu")]
fn backup_plan<'a>(
    env: Env<'a>,
    backup: Binary<'a>,
    current: Binary<'a>,
) -> Result<(Term<'a>, Term<'a>), Term<'a>> {
    let puts = |puts: &[Put]| {
        let put = |(key, value): &Put| (binary(env, key), binary(env, value));
        puts.iter().map(put).collect::<Vec<_>>().encode(env)
    };
    match backup::plan(&backup, &current) {
        Ok(plan) => Ok((puts(&plan.unordered), puts(&plan.ordered))),
        Err(ImportError::Conflict(key)) => Err((atoms::conflict(), binary(env, &key)).encode(env)),
        Err(ImportError::Format(format)) => Err((atoms::unsupported_format(), format).encode(env)),
        Err(_) => Err(atoms::invalid_backup().encode(env)),
    }
}
