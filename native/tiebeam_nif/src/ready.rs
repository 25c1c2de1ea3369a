//! Encodes the core's effects as one list of Elixir terms, in execution order.

use rustler::{Atom, Encoder, Env, NifResult, Term};
use tiebeam_core::raft::group::{Readiness, Report, SessionLease};
use tiebeam_core::{Answer, Cluster, Diagnostic, Question, Ready, Task};

use crate::deferred_effects::{self, CHUNK, DeferredEffects};
use crate::requested::Requested;
use crate::terms::{self, binary, node_atom};
use crate::{raft, registry, watchdog, witness};

mod atoms {
    rustler::atoms! {
        sample, check, names, send, observe, ask_host, evict, evict_at, notify, answer, unclaimed,
        log, info, warning, error, event, node, term, deferred_effects, purging,
    }
}

/// The state that is reported to the driver whenever it changes.
#[derive(Clone, Copy)]
pub(crate) struct Published {
    lease: SessionLease,
    lagging: bool,
    purging: bool,
}

impl Published {
    pub(crate) fn from_cluster(cluster: &Cluster) -> Self {
        let view = cluster.view();
        Self {
            lease: view.session_lease(),
            lagging: view.is_lagging(),
            purging: cluster.is_purging(),
        }
    }
}

/// Takes all effects of a step that started in the state `before`. Returns
/// `[{:deferred_effects, deferred}]` if there are many.
pub(crate) fn drain<'a>(
    env: Env<'a>,
    cluster: &mut Cluster,
    before: Published,
    requested: &Requested<'_>,
) -> NifResult<Vec<Term<'a>>> {
    let ready = cluster.ready();
    let after = Published::from_cluster(cluster);
    if ready.names.len() + ready.reports.len() + ready.answers.len() + ready.tasks.len()
        <= 2 * CHUNK
    {
        return encode(env, ready, before, after, requested);
    }
    let deferred = DeferredEffects::new(|env| {
        let effects = encode(env, ready, before, after, requested)?;
        let is_names = |term: &Term<'_>| matches!(term.decode::<(Atom, Term<'_>)>(), Ok((tag, _)) if tag == atoms::names());
        let runs = effects.split_inclusive(is_names);
        Ok(runs
            .flat_map(|run| run.chunks(CHUNK))
            .map(|chunk| chunk.encode(env))
            .collect())
    })?;
    Ok(vec![(atoms::deferred_effects(), deferred).encode(env)])
}

fn encode<'a>(
    env: Env<'a>,
    ready: Ready,
    before: Published,
    after: Published,
    requested: &Requested<'_>,
) -> NifResult<Vec<Term<'a>>> {
    let Ready {
        diagnostics,
        questions,
        names,
        reports,
        ended_watches,
        lease_updates,
        writes,
        messages,
        tasks,
        notices,
        answers,
        purge_batches,
        claim_events,
        witness_calls,
    } = ready;
    let mut list = Vec::new();
    if after.lease != before.lease {
        list.push(raft::session_lease(env, after.lease));
    }
    // A purge may also begin and end within the step.
    let has_purge = before.purging || after.purging || !purge_batches.is_empty();
    if has_purge && !before.purging {
        list.push((atoms::purging(), true).encode(env));
    }
    for message in &diagnostics {
        list.push(diagnostic(env, message)?);
    }
    for query in &questions {
        list.push(match query {
            Question::Sample { node } => (atoms::sample(), node_atom(env, node)?).encode(env),
            Question::Check { id, pid } => (atoms::check(), id, binary(env, pid)).encode(env),
        });
    }
    for changes in deferred_effects::split(&names) {
        let mut names = Vec::with_capacity(changes.len());
        for change in changes {
            names.extend(registry::change(env, change, requested)?);
        }
        if !names.is_empty() {
            list.push((atoms::names(), names).encode(env));
        }
    }
    for report in &reports {
        list.push(raft::report(env, report)?);
        if matches!(report, Report::Readiness(Readiness::Ready)) {
            list.push(raft::caught_up(env));
        }
    }
    if !ended_watches.is_empty() {
        list.push(raft::unwatched(env, &ended_watches));
    }
    if !lease_updates.is_empty() {
        list.push(watchdog::updates(env, &lease_updates));
    }
    for disk in writes {
        list.push(raft::persist(env, disk));
    }
    for (to, bytes) in &messages {
        list.push((atoms::send(), node_atom(env, to)?, binary(env, bytes)).encode(env));
    }
    for task in &tasks {
        list.extend(self::task(env, task)?);
    }
    for notice in &notices {
        list.push((atoms::notify(), terms::notice(env, notice)?).encode(env));
    }
    for (call, reply) in &answers {
        let term = || terms::encode_reply(env, reply);
        match requested.claimed(env, *call) {
            None => list.push((atoms::answer(), call.0, term()?).encode(env)),
            // The caller of a claim has already received `:ok`.
            Some(_) if *reply == Answer::Registry(tiebeam_core::registry::Answer::Done) => {}
            Some(row) => list.push((atoms::unclaimed(), row, term()?).encode(env)),
        }
    }
    if after.lagging != before.lagging {
        list.push(raft::lagging(env, after.lagging));
    }
    for batch in &purge_batches {
        list.push((atoms::names(), vec![registry::purge_batch(env, batch)?]).encode(env));
    }
    if has_purge && !after.purging {
        list.push((atoms::purging(), false).encode(env));
    }
    for event in &claim_events {
        list.push(raft::claim_event(env, event)?);
    }
    list.extend(
        witness_calls
            .into_iter()
            .map(|call| witness::call(env, call)),
    );
    Ok(list)
}

/// Returns `{:notify, {:log, level, text, metadata}}`. The singleton's name stays encoded.
fn diagnostic<'a>(env: Env<'a>, diagnostic: &Diagnostic) -> NifResult<Term<'a>> {
    let level = match diagnostic.is_warning() {
        true if diagnostic.is_error() => atoms::error(),
        true => atoms::warning(),
        false => atoms::info(),
    };
    let mut metadata = vec![(atoms::event(), Atom::from_str(env, diagnostic.event())?).encode(env)];
    if let Some(node) = diagnostic.node() {
        metadata.push((atoms::node(), node_atom(env, node)?).encode(env));
    }
    if let Some(term) = diagnostic.term() {
        metadata.push((atoms::term(), term).encode(env));
    }
    if let Some((kind, name)) = diagnostic.work() {
        metadata.push((Atom::from_str(env, kind)?, binary(env, name)).encode(env));
    }
    let notice = (atoms::log(), level, diagnostic.to_string(), metadata);
    Ok((atoms::notify(), notice).encode(env))
}

/// Returns `None` for a conflict about a malformed name: see [`registry::resolve`].
fn task<'a>(env: Env<'a>, task: &Task) -> NifResult<Option<Term<'a>>> {
    Ok(Some(match task {
        Task::Observe { node, probe } => {
            (atoms::observe(), node_atom(env, node)?, probe).encode(env)
        }
        Task::AskHost {
            node,
            creation,
            linger,
        } => {
            let linger = linger.as_micros() / 1_000;
            (atoms::ask_host(), node_atom(env, node)?, creation, linger).encode(env)
        }
        Task::Evict { node } => (atoms::evict(), node_atom(env, node)?).encode(env),
        Task::EvictAt { at, node } => {
            let (at, node) = (node_atom(env, at)?, node_atom(env, node)?);
            (atoms::evict_at(), at, node).encode(env)
        }
        Task::Lost(loss) => registry::lost(env, loss)?,
        Task::Promoted { key, pid } => registry::promoted(env, key, pid)?,
        Task::Resolve { id, older, younger } => {
            return registry::resolve(env, *id, older, younger);
        }
    }))
}
