//! The functions that Phoenix LiveDashboard calls on the node that it shows.
//!
//! LiveDashboard offers every connected node, hidden ones too. It loads its module `SystemInfo`
//! there, ignores the result, and crashes if one of the module's callbacks is undefined. A Rust
//! node has processes to show; its other tables are empty and its VM counters are zero.

use tiebeam_wire::{Map, Term};

use super::process_info::{self, ITEMS};
use crate::node::Node;
use crate::node::function::{Args, Exception};

const MODULE: &str = "Elixir.Phoenix.LiveDashboard.SystemInfo";

/// The callbacks for tables that a Rust node does not have.
const EMPTY_TABLES: [&str; 4] = [
    "applications_info_callback",
    "ets_callback",
    "ports_callback",
    "sockets_callback",
];

pub(super) fn export(node: &Node) {
    let export = |module, function, arity, body: fn(&Node, &[Term]) -> Option<Term>| {
        node.export_process(module, function, arity, move |process, Args(args)| {
            let reply = body(process.node(), &args);
            async move { reply.ok_or_else(|| Exception::error(Term::atom("badarg"))) }
        });
    };
    export("code", "is_loaded", 1, |_, _| Some(Term::from(false)));
    export("code", "load_binary", 3, |_, _| {
        Some(Term::tuple([Term::atom("error"), Term::atom("badfile")]))
    });
    export(MODULE, "capabilities_callback", 1, |_, _| {
        Some(map([
            ("system_info", Term::atom("nil")),
            ("dashboard_running?", Term::from(false)),
            ("applications", Term::list([])),
            ("modules", Term::list([])),
            ("processes", Term::list([])),
        ]))
    });
    export(MODULE, "info_callback", 2, |node, _| Some(info(node)));
    export(MODULE, "usage_callback", 0, |node, _| Some(usage(node)));
    export(MODULE, "processes_callback", 5, processes);
    export(MODULE, "process_info_callback", 1, process);
    export(MODULE, "memory_allocators_callback", 1, |_, _| {
        Some(Term::tuple([Term::list([]), map([])]))
    });
    for function in EMPTY_TABLES {
        export(MODULE, function, 4, |_, _| {
            Some(Term::tuple([Term::list([]), Term::from(0)]))
        });
    }
}

fn info(node: &Node) -> Term {
    let banner = concat!("Tiebeam ", env!("CARGO_PKG_VERSION"), " (a Rust node)");
    let system = map([
        ("banner", Term::from(banner)),
        ("system_architecture", Term::from(std::env::consts::ARCH)),
        ("elixir_version", Term::from("None")),
        ("phoenix_version", Term::from("None")),
        ("app_version", Term::from("None")),
    ]);
    let limits = map([
        ("atoms", Term::from(0)),
        ("ports", Term::from(0)),
        (
            "processes",
            Term::from(node.router().limits().processes as u64),
        ),
    ]);
    map([
        ("system_info", system),
        ("system_limits", limits),
        ("system_usage", usage(node)),
        ("environment", Term::atom("nil")),
    ])
}

fn usage(node: &Node) -> Term {
    let zero = || Term::from(0);
    let memory = ["total", "process", "atom", "binary", "code", "ets", "other"];
    let uptime = u64::try_from(node.uptime().as_millis()).unwrap_or(u64::MAX);
    map([
        ("processes", Term::from(node.processes().len() as u64)),
        ("uptime", Term::from(uptime)),
        ("atoms", zero()),
        ("ports", zero()),
        ("io", Term::tuple([zero(), zero()])),
        ("memory", map(memory.map(|kind| (kind, zero())))),
        ("total_run_queue", zero()),
        ("cpu_run_queue", zero()),
    ])
}

/// Returns `{Rows, Count, State}`, searched by name. Every sort order is by queue length, the only
/// sortable column that is not zero.
fn processes(node: &Node, args: &[Term]) -> Option<Term> {
    let [search, _sort_by, direction, limit, _state] = args else {
        return None;
    };
    let search = search.as_binary().map(|text| text.as_slice());
    let search = String::from_utf8_lossy(search.unwrap_or_default());
    let limit = usize::try_from(limit.as_integer()?).ok()?;
    let rows = node.processes().into_iter().filter_map(|pid| {
        let entry = node.router().process(&pid)?;
        let name = entry.state().names.first().map(ToString::to_string);
        let name = name.unwrap_or_default();
        let found = name.to_lowercase().contains(&*search);
        found.then(|| (entry.mailbox.len(), name, pid))
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|a, b| (a.0, &a.1, a.2.id).cmp(&(b.0, &b.1, b.2.id)));
    if direction.is_atom("desc") {
        rows.reverse();
    }
    let count = Term::from(rows.len() as u64);
    let rows = rows.into_iter().take(limit).map(|(queued, name, pid)| {
        keyword([
            ("pid", Term::from(pid)),
            ("name_or_initial_call", Term::from(name)),
            ("message_queue_len", Term::from(queued as u64)),
            ("current_function", Term::atom("undefined")),
            ("memory", Term::from(0)),
            ("reductions_diff", Term::from(0)),
        ])
    });
    Some(Term::tuple([Term::List(rows.collect()), count, map([])]))
}

fn process(node: &Node, args: &[Term]) -> Option<Term> {
    let Some(entry) = node.router().process(args[0].as_pid()?) else {
        return Some(Term::atom("error"));
    };
    let items = ITEMS.map(|name| (name, process_info::item(&entry, name)));
    let items = items.into_iter().chain([("ancestors", Term::list([]))]);
    Some(Term::tuple([Term::atom("ok"), keyword(items)]))
}

fn map<const N: usize>(pairs: [(&'static str, Term); N]) -> Term {
    let mut map = Map::with_capacity(N);
    for (key, value) in pairs {
        map.insert(Term::atom(key), value);
    }
    Term::from(map)
}

fn keyword(pairs: impl IntoIterator<Item = (&'static str, Term)>) -> Term {
    let pair = |(key, value)| Term::tuple([Term::atom(key), value]);
    Term::List(pairs.into_iter().map(pair).collect())
}
