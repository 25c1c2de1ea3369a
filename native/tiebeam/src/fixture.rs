//! Services for the conformance tests, mirroring the Erlang module `fixture` on a BEAM node.
//!
//! Each function behaves like its Erlang counterpart, so that a test cannot distinguish the two
//! nodes. Only the public API of `tiebeam_node` is used.
//!
//! This is part of the CLI rather than a separate crate, because a published crate can only depend
//! on published crates.

mod counters;
mod delivery;
#[cfg(feature = "networking")]
mod discovery;
mod echo;
mod erlang;
mod functions;
mod global;
mod groups;
mod member;
mod messages;
mod signals;
mod stream;
mod supervised;
mod terms;

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_node::{
    Args, ClusterHandle, Exception, Node, Process, Signal, Singleton, SpawnError, Term,
};
use tokio::sync::Notify;

use self::erlang::spawn;
use self::terms::ok;

/// Timeout for `fixture:rpc/4` and for ring and pool calls.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of an exported function.
type Outcome = Result<Term, Exception>;

/// Hosts the services on a node. The returned value is notified when a node calls `fixture:stop()`.
pub(crate) fn host(node: &Node) -> Result<Arc<Notify>, SpawnError> {
    let echo = node.spawn("echo")?;
    node.run(echo, echo::echo_loop);
    let sink = node.spawn("sink")?;
    node.run(sink, echo::sink_loop);

    export(node, "add", functions::add);
    export(node, "raise", functions::raise);
    export(node, "throw", functions::throw);
    export(node, "exit", functions::exit);
    export(node, "sleep", functions::sleep_for);
    export(node, "spawn_echo", echo::spawn_echo);
    export(node, "echo_loop", echo::echo_as_function);
    export(node, "spawn_linked", signals::spawn_linked);
    export(node, "watch", signals::watch);
    export(node, "watch_name", signals::watch);
    export(
        node,
        "monitor_then_demonitor",
        signals::monitor_then_demonitor,
    );
    export(node, "linker", signals::linker);
    export(node, "link_then_unlink", signals::link_then_unlink);
    export(node, "exit_signal", signals::exit_signal);
    export(node, "remote_spawn", signals::remote_spawn);
    export(node, "call", messages::call);
    export(node, "cast", messages::cast);
    export(node, "send", messages::send);
    export(node, "flood", messages::flood);
    export(node, "rpc", messages::rpc);
    node.pg()?;
    export(node, "pg_start", groups::pg_start);
    export(node, "pg_join", groups::pg_join);
    export(node, "pg_leave", groups::pg_leave);
    export(node, "pg_members", groups::pg_members);
    export(node, "global_register", global::global_register);
    export(node, "global_unregister", global::global_unregister);
    export(node, "global_whereis", global::global_whereis);
    export(node, "global_names", global::global_names);
    export(node, "global_trans", global::global_trans);
    export(node, "spawn_relay", echo::spawn_relay);
    export(node, "keep_greater", global::keep_greater);
    export(node, "supervise", supervised::supervise);
    // No BEAM counterpart: this starts servers that use Rust-only features.
    export(node, "start_stream", stream::start_stream);
    #[cfg(feature = "networking")]
    {
        let own = node.clone();
        export(node, "resolve", move |_, args| {
            discovery::resolve(own.clone(), args)
        });
    }

    let stop = Arc::new(Notify::new());
    let notify = Arc::clone(&stop);
    export(node, "stop", move |process, []| {
        let stop = Arc::clone(&notify);
        stop_after(process, stop)
    });
    Ok(stop)
}

/// Hosts the services that need a cluster. They have no counterpart in the Erlang module, and
/// interoperate with `Tiebeam.Singleton`, `Tiebeam.Ring`, `Tiebeam.Pool`,
/// `Tiebeam.DynamicSupervisor` and `Tiebeam.Outbox` on a BEAM.
pub(crate) fn host_member(node: &Node, cluster: &ClusterHandle) -> Result<(), SpawnError> {
    let ring_cluster = cluster.clone();
    export(node, "take_part", move |process, args| {
        member::join_ring(process, ring_cluster.clone(), args)
    });
    let call_cluster = cluster.clone();
    export(node, "call_ring", move |_, args| {
        member::call_ring(call_cluster.clone(), args)
    });
    let pool_cluster = cluster.clone();
    export(node, "work", move |_, args| {
        member::work(pool_cluster.clone(), args)
    });
    let children_cluster = cluster.clone();
    export(node, "run_children", move |_, args| {
        member::run_children(children_cluster.clone(), args)
    });
    let pool_cluster = cluster.clone();
    export(node, "call_pool", move |_, args| {
        member::call_pool(pool_cluster.clone(), args)
    });
    let counters_cluster = cluster.clone();
    export(node, "run_counters", move |_, args| {
        counters::run_counters(counters_cluster.clone(), args)
    });
    let publish_cluster = cluster.clone();
    export(node, "publish", move |_, args| {
        member::publish(publish_cluster.clone(), args)
    });
    let readiness_cluster = cluster.clone();
    export(node, "is_ready", move |_, []| {
        member::is_ready(readiness_cluster.clone())
    });
    let receiver_cluster = cluster.clone();
    export(node, "till", move |process, args| {
        delivery::start_receiver(process, receiver_cluster.clone(), args)
    });
    let outbox = cluster.start_outbox()?;
    let post_outbox = outbox.clone();
    export(node, "post", move |_, args| {
        delivery::post(post_outbox.clone(), args)
    });
    export(node, "posted", move |_, []| {
        delivery::posted(outbox.clone())
    });
    let leader_cluster = cluster.clone();
    export(node, "leads", move |_, []| {
        member::is_leader(leader_cluster.clone())
    });
    let server_cluster = cluster.clone();
    export(node, "serve_singleton", move |_, args| {
        member::serve_singleton(server_cluster.clone(), args)
    });
    let caller_cluster = cluster.clone();
    export(node, "call_singleton", move |_, args| {
        member::call_singleton(caller_cluster.clone(), args)
    });
    let voters_cluster = cluster.clone();
    export(node, "stand_by", move |process, args| {
        member::start_standby(process, voters_cluster.clone(), args, identity)
    });
    let cluster = cluster.clone();
    export(node, "stand_by_eventually", move |process, args| {
        member::start_standby(process, cluster.clone(), args, Singleton::eventual)
    });
    Ok(())
}

/// Exports a function of arity `N` in the `fixture` module.
fn export<const N: usize, F, Fut>(node: &Node, name: &str, body: F)
where
    F: Fn(Process, [Term; N]) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Outcome> + Send + 'static,
{
    node.export_process("fixture", name, N, move |process, Args(args)| {
        let args = <[Term; N]>::try_from(args).expect("functions are looked up by arity");
        body(process, args)
    });
}

/// Stops the node after replying to this call.
async fn stop_after(process: Process, stop: Arc<Notify>) -> Outcome {
    let caller = process.pid().clone();
    spawn(&process, move |mut process| async move {
        let monitor = process.monitor(caller);
        while let Some(signal) = process.recv().await {
            if matches!(signal, Signal::Down { reference, .. } if reference == monitor) {
                stop.notify_one();
                break;
            }
        }
        Ok(())
    })?;
    Ok(ok())
}
