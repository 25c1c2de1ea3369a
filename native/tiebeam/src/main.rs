//! The `tiebeam` CLI: runs a Rust node in an Erlang cluster, and queries other nodes.
#![forbid(unsafe_code)]

mod arguments;
mod client;
mod commands;
mod escape;
mod failure;
#[cfg(feature = "fixture")]
mod fixture;
mod log;
mod member;
mod registry;
mod sd_notify;
mod table;

use std::process::ExitCode;

use tiebeam_node::application::cli::warn_of_unknown_variables;
use tokio::runtime::Runtime;
use tracing::level_filters::LevelFilter;

use crate::arguments::{Arguments, Command, TaskKind};
use crate::failure::Failure;

/// Maximum number of Tokio worker threads. The CLI's tasks are mostly I/O-bound. More threads cost
/// memory and wakeups, and gain nothing until four are busy.
const WORKERS_MAX: usize = 4;

fn main() -> ExitCode {
    let Arguments {
        command,
        log_format,
    } = Arguments::read();
    let level = match command {
        // The demo kills a node, which would make the others log warnings.
        Command::Demo(_) => LevelFilter::ERROR,
        _ => LevelFilter::WARN,
    };
    log::start(log_format, level);
    if !matches!(command, Command::Completions(_)) {
        warn_of_unknown_variables();
    }
    match run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            log::failure(log_format, &failure);
            failure.code()
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores.min(WORKERS_MAX))
        .enable_all()
        .build()
        .map_err(|error| {
            Failure::new(format!(
                "failed to start threads: {error}; raise this user's limits"
            ))
        })?;
    finish(runtime, async {
        match command {
            Command::Node(arguments) => commands::node::run(*arguments).await,
            Command::Demo(arguments) => commands::demo::run(arguments).await,
            Command::Kv(arguments) => commands::kv::run(arguments).await,
            Command::Leader(arguments) => commands::leader::run(arguments).await,
            Command::Locks(arguments) => commands::locks::run(arguments).await,
            Command::Status(arguments) => commands::status::run(arguments).await,
            Command::Singletons(arguments) => commands::work::singletons(arguments).await,
            Command::Children(arguments) => commands::work::children(arguments).await,
            Command::Members(arguments) => commands::members::run(arguments).await,
            Command::Names(arguments) => commands::names::run(arguments).await,
            Command::Groups(arguments) => commands::groups::run(arguments).await,
            Command::Ping(arguments) => commands::ping::run(arguments).await,
            Command::Rings(arguments) => commands::placement::list(TaskKind::Ring, arguments).await,
            Command::Pools(arguments) => commands::placement::list(TaskKind::Pool, arguments).await,
            Command::Move(arguments) => commands::placement::relocate(arguments).await,
            Command::Rebalance(arguments) => commands::placement::rebalance(arguments).await,
            Command::Cordon(arguments) => {
                commands::placement::request_on_node("cordon", &arguments).await
            }
            Command::Uncordon(arguments) => {
                commands::placement::request_on_node("uncordon", &arguments).await
            }
            Command::Drain(arguments) => commands::placement::drain(arguments).await,
            Command::Weight(arguments) => commands::placement::set_weight(arguments).await,
            Command::Label(arguments) => commands::placement::label(arguments).await,
            Command::Discard(arguments) => commands::discard::run(arguments).await,
            Command::Withdraw(arguments) => commands::withdraw::run(arguments).await,
            Command::Stepdown(arguments) => commands::stepdown::run(arguments).await,
            Command::Voters(arguments) => commands::voters::run(arguments).await,
            Command::Rpc(arguments) => commands::rpc::run(arguments).await,
            Command::Watch(arguments) => commands::watch::run(arguments).await,
            Command::Completions(arguments) => commands::completions::run(arguments),
        }
    })
}

/// Runs `work` to completion, then shuts down without waiting for blocking tasks such as DNS
/// lookups. Dropping the runtime would wait for them.
fn finish<T>(runtime: Runtime, work: impl Future<Output = T>) -> T {
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn exit_ignores_blocked_threads() {
        let (reply_tx, reply_rx) = mpsc::channel::<()>();
        let runtime = Runtime::new().unwrap();
        let result = finish(runtime, async {
            let (request_tx, request_rx) = tokio::sync::oneshot::channel();
            tokio::task::spawn_blocking(move || {
                let _ = request_tx.send(());
                reply_rx.recv()
            });
            request_rx.await
        });
        assert_eq!(result, Ok(()));
        // Unblock the thread only after `finish` has returned.
        drop(reply_tx);
    }
}
