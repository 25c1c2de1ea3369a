//! Backups of the key-value store. The work grows with the store, so it runs on dirty schedulers.

use rustler::{Binary, Encoder, Env, NifMap, NifResult, ResourceArc, Term};
use tiebeam_core::raft::backup::{self, ImportError, Put};

use crate::terms::binary;
use crate::{Member, with};

mod atoms {
    rustler::atoms! { invalid_backup, unsupported_format, conflict }
}

/// `backup_export(cluster) :: binary | nil`
#[rustler::nif(schedule = "DirtyIo")]
fn backup_export<'a>(env: Env<'a>, member: ResourceArc<Member>) -> NifResult<Option<Term<'a>>> {
    let backup = with(&member, |cluster| Ok(cluster.view().export()))?;
    Ok(backup.map(|backup| binary(env, &backup).encode(env)))
}

#[derive(NifMap)]
struct PlanMap<'a> {
    written: usize,
    replaced: Vec<Binary<'a>>,
    suspend: Vec<(Binary<'a>, Binary<'a>)>,
    deleted: Vec<Binary<'a>>,
    unordered: Vec<(Binary<'a>, Binary<'a>)>,
    ordered: Vec<(Binary<'a>, Binary<'a>)>,
    sweep: Vec<Binary<'a>>,
    resume: Vec<(Binary<'a>, Binary<'a>)>,
}

/// `backup_plan(backup, current, overwrite?) :: {:ok, plan} | {:error, reason}`
#[rustler::nif(schedule = "DirtyIo")]
fn backup_plan<'a>(
    env: Env<'a>,
    backup: Binary<'a>,
    current: Binary<'a>,
    overwrite: bool,
) -> Result<PlanMap<'a>, Term<'a>> {
    let keys = |keys: &[Vec<u8>]| keys.iter().map(|key| binary(env, key)).collect();
    let puts = |puts: &[Put]| {
        let put = |(key, value): &Put| (binary(env, key), binary(env, value));
        puts.iter().map(put).collect()
    };
    let plan = match overwrite {
        true => backup::plan_overwrite(&backup, &current),
        false => backup::plan(&backup, &current),
    };
    match plan {
        Ok(plan) => Ok(PlanMap {
            written: plan.written,
            replaced: keys(&plan.replaced),
            suspend: puts(&plan.suspend),
            deleted: keys(&plan.deleted),
            unordered: puts(&plan.unordered),
            ordered: puts(&plan.ordered),
            sweep: keys(&plan.sweep),
            resume: puts(&plan.resume),
        }),
        Err(ImportError::Conflict(key)) => Err((atoms::conflict(), binary(env, &key)).encode(env)),
        Err(ImportError::Format(format)) => Err((atoms::unsupported_format(), format).encode(env)),
        Err(_) => Err(atoms::invalid_backup().encode(env)),
    }
}
