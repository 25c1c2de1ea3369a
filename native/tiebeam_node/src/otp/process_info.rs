//! `erlang:process_info/1,2` for the processes of this node.

use std::sync::atomic::Ordering;

use tiebeam_wire::Term;

use crate::node::Node;
use crate::node::function::{Args, Exception};
use crate::node::process::Target;
use crate::node::process::entry::Entry;

/// The items of `process_info/1`.
pub(super) const ITEMS: [&str; 9] = [
    "registered_name",
    "current_function",
    "message_queue_len",
    "links",
    "monitors",
    "monitored_by",
    "trap_exit",
    "group_leader",
    "dictionary",
];

/// The further items that tools ask for. Others raise `badarg`, like unknown items on the BEAM.
const TOOL_ITEMS: [&str; 11] = [
    "status",
    "initial_call",
    "current_stacktrace",
    "memory",
    "heap_size",
    "total_heap_size",
    "stack_size",
    "garbage_collection",
    "reductions",
    "binary",
    "priority",
];

pub(super) fn export(node: &Node) {
    for arity in [1, 2] {
        node.export_process("erlang", "process_info", arity, |process, Args(args)| {
            let info = process_info(process.node(), &args[0], args.get(1));
            async move { info.ok_or_else(|| Exception::error(Term::atom("badarg"))) }
        });
    }
}

/// Returns `None` for invalid arguments.
fn process_info(node: &Node, pid: &Term, request: Option<&Term>) -> Option<Term> {
    let pid = pid.as_pid().filter(|pid| pid.node == *node.name())?;
    let known = |item: &Term| {
        ITEMS
            .into_iter()
            .chain(TOOL_ITEMS)
            .find(|known| item.is_atom(known))
    };
    let items = match request {
        None => ITEMS.to_vec(),
        Some(Term::List(items)) => items.iter().map(known).collect::<Option<_>>()?,
        Some(item) => vec![known(item)?],
    };
    let Some(entry) = node.router().process(pid).filter(|entry| entry.is_alive()) else {
        return Some(Term::atom("undefined"));
    };
    let pairs = items.into_iter().map(|name| (name, item(&entry, name)));
    // OTP omits a missing name, unless it was requested in a list.
    let is_list = matches!(request, Some(Term::List(_)));
    let mut pairs = pairs
        .filter(|(name, value)| is_list || *name != "registered_name" || value.as_atom().is_some())
        .map(|(name, value)| Term::tuple([Term::atom(name), value]));
    Some(match request {
        Some(Term::Atom(_)) => pairs.next().unwrap_or(Term::list([])),
        _ => Term::List(pairs.collect()),
    })
}

/// Returns the value of one of the [`ITEMS`] or [`TOOL_ITEMS`].
pub(super) fn item(entry: &Entry, name: &str) -> Term {
    let state = entry.state();
    match name {
        "registered_name" => state
            .names
            .first()
            .cloned()
            .map_or(Term::list([]), Term::from),
        "current_function" => Term::atom("undefined"),
        "message_queue_len" => Term::from(entry.mailbox.len() as u64),
        "links" => Term::List(state.links.active().map(Term::from).collect()),
        "monitors" => {
            let monitors = state.monitoring.values().map(|(target, node)| {
                let target = match target {
                    Target::Pid(pid) => Term::from(pid),
                    Target::Name(name) => Term::tuple([name.clone().into(), node.clone().into()]),
                };
                Term::tuple([Term::atom("process"), target])
            });
            Term::List(monitors.collect())
        }
        "monitored_by" => {
            let watchers = state.watched_by.values();
            Term::List(watchers.map(|(pid, _)| Term::from(pid)).collect())
        }
        "trap_exit" => Term::from(state.trap_exit),
        "group_leader" => Term::from(&state.group_leader),
        "status" if !entry.mailbox.is_read_by_task() => Term::atom("undefined"),
        "status" if entry.is_waiting.load(Ordering::Relaxed) => Term::atom("waiting"),
        "status" => Term::atom("running"),
        "initial_call" => Term::tuple([Term::atom("undefined"), Term::atom("undefined"), 0.into()]),
        "priority" => Term::atom("normal"),
        // The allocator does not attribute the rest to a process.
        "memory" => Term::from(entry.mailbox.bytes() as u64),
        // A Rust process has no BEAM heap or stack, and performs no reductions.
        "heap_size" | "total_heap_size" | "stack_size" | "reductions" => Term::from(0),
        // Nor has it a dictionary, a garbage collector or Erlang stack frames.
        _ => Term::list([]),
    }
}
