//! The status's rows of failing work, and the text of their exit reasons.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

/// Maximum size of a logged or published exit reason, which may contain a large state.
pub const MAX_REASON_BYTES: usize = 500;

/// How much of a longer reason's beginning is kept. The innermost cause is usually at its end.
const HEAD_BYTES: usize = 300;

const ELLIPSIS: &str = " … ";

/// Maximum length of a name in a problem, in characters.
const NAME_CHARS: usize = 80;

/// What fails, in the order of the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A singleton.
    Singleton,
    /// A pool's worker.
    Pool,
    /// A ring's partition.
    Ring,
    /// A dynamic supervisor's child.
    Child,
    /// A state machine's replica.
    StateMachine,
}

impl Kind {
    /// Returns its name in the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Singleton => "singleton",
            Self::Pool => "pool",
            Self::Ring => "ring",
            Self::Child => "child",
            Self::StateMachine => "state_machine",
        }
    }

    /// Returns a text such as `2 children`.
    pub(super) fn count(self, count: usize) -> String {
        let (one, many) = match self {
            Self::Singleton => ("singleton", "singletons"),
            Self::Pool => ("pool worker", "pool workers"),
            Self::Ring => ("ring partition", "ring partitions"),
            Self::Child => ("child", "children"),
            Self::StateMachine => ("state machine", "state machines"),
        };
        plural(count, one, many)
    }
}

/// Work that keeps failing on one node. Names are in Elixir syntax. Field order determines the sort
/// order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    /// What fails.
    pub kind: Kind,
    /// Its name. A child's is that of its supervisor.
    pub name: String,
    /// A child's ID, or a partition's number.
    pub id: Option<String>,
    /// Where it fails.
    pub node: String,
    /// Its last exit reason.
    pub reason: String,
    /// When it was first listed, in milliseconds since the Unix epoch.
    pub since: i64,
    /// Number of failures since it was last healthy.
    pub failures: i64,
    /// Whether it fails to start with a stored state, which stays until it is discarded.
    pub has_state: bool,
}

/// A row of the status: one failure, or all those of a ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// For a ring, the reason and the node are those of one partition. `since` is the earliest,
    /// `failures` the highest, and `id` is `None` unless only one partition fails.
    pub failure: Failure,
    /// For a ring, the numbers of partitions that fail, and of nodes on which they do.
    pub spread: Option<(usize, usize)>,
}

/// Returns the number of rows, and up to `limit` of them in order. Supervisors and other work take
/// turns, so that one with many failures hides no other.
pub fn rows(failures: &[Failure], limit: usize) -> (usize, Vec<Row>) {
    let mut rows = Vec::new();
    for ((kind, _), group) in by_work(failures.iter()) {
        match kind {
            Kind::Ring => rows.push((0, group[0], Some(group))),
            _ => rows.extend((group.into_iter().enumerate()).map(|(turn, it)| (turn, it, None))),
        }
    }
    let count = rows.len();
    rows.sort_by_key(|(turn, ..)| *turn);
    rows.truncate(limit);
    rows.sort_by_key(|(_, failure, _)| *failure);
    let row = |(_, first, ring): (_, &Failure, Option<Vec<&Failure>>)| {
        let mut failure = first.clone();
        let spread = ring.map(|all| {
            let partitions = BTreeSet::from_iter(all.iter().map(|it| &it.id)).len();
            failure.id.take_if(|_| partitions > 1);
            failure.since = all.iter().fold(first.since, |at, it| at.min(it.since));
            failure.failures = all.iter().fold(0, |count, it| count.max(it.failures));
            let nodes = BTreeSet::from_iter(all.iter().map(|it| &it.node));
            (partitions, nodes.len())
        });
        Row { failure, spread }
    };
    (count, rows.into_iter().map(row).collect())
}

/// Groups the failures by kind and name. Each group is sorted, and not empty.
pub(super) fn by_work<'a>(
    failures: impl Iterator<Item = &'a Failure>,
) -> BTreeMap<(Kind, &'a str), Vec<&'a Failure>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for failure in failures {
        let group = groups.entry((failure.kind, failure.name.as_str()));
        group.or_default().push(failure);
    }
    groups.values_mut().for_each(|group| group.sort());
    groups
}

/// Counts the children or partitions in a group. The same one may fail on several nodes.
pub(super) fn count(group: &[&Failure]) -> usize {
    BTreeSet::from_iter(group.iter().map(|it| &it.id)).len()
}

/// Names a group's work, with its first failure as an example.
pub(super) fn describe(group: &[&Failure]) -> String {
    let name = shorten(&group[0].name);
    match (group[0].id.as_deref().map(shorten), count(group)) {
        (None, _) => name,
        (Some(id), 1) => format!("{id} in {name}"),
        (Some(id), count) => format!("{count} in {name}, such as {id}"),
    }
}

pub(super) fn plural(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

pub(super) fn shorten(name: &str) -> String {
    match name.char_indices().nth(NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.into(),
    }
}

/// Converts bytes to text, with an escape such as `\xFC` for each byte that is not UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            // Writing to a string cannot fail.
            let _ = write!(text, "\\x{byte:02X}");
        }
    }
    text
}

/// Makes a formatted exit reason [`printable`], and at most [`MAX_REASON_BYTES`] long. A longer one
/// loses its stack trace, and then its middle.
pub fn reason_text(bytes: &[u8]) -> String {
    let mut text = printable(bytes);
    if text.len() > MAX_REASON_BYTES {
        text = Vec::from_iter(text.lines().filter(|line| !is_stack_frame(line))).join("\n");
    }
    if text.len() > MAX_REASON_BYTES {
        let tail = text.len() - (MAX_REASON_BYTES - HEAD_BYTES - ELLIPSIS.len());
        let middle = text.floor_char_boundary(HEAD_BYTES)..text.ceil_char_boundary(tail);
        text.replace_range(middle, ELLIPSIS);
    }
    text
}

/// Returns a reason on one line, without its stack trace.
pub(super) fn summary(reason: &str) -> String {
    let lines = reason.lines().filter(|line| !is_stack_frame(line));
    let text = Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ");
    let raised = text.strip_prefix("an exception was raised: ** ");
    raised.unwrap_or(&text).into()
}

/// Whether a line is like `    (app 1.0) lib/file.ex:7: Module.function/2`.
fn is_stack_frame(line: &str) -> bool {
    let has_location = |suffix| {
        let after = line.split_once(suffix).map(|(_, after)| after);
        after.is_some_and(|after| after.starts_with(|it: char| it.is_ascii_digit()))
    };
    line.starts_with("    ")
        && !line.trim_start().starts_with("** ")
        && [".ex:", ".exs:", ".erl:"].into_iter().any(has_location)
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::string::ToString;

    use super::*;

    pub(in crate::health) fn failure(kind: Kind, name: &str, id: usize) -> Failure {
        Failure {
            kind,
            name: name.into(),
            id: Some(id.to_string()),
            node: format!("n{}@h", id % 2),
            reason: format!("{name} is broken"),
            since: 1_000 - id as i64,
            failures: 3,
            has_state: false,
        }
    }

    #[test]
    fn many_failures_hide_no_other_work() {
        let mut failures = Vec::from_iter((0..256).map(|id| failure(Kind::Ring, "carts", id)));
        failures.extend((0..500).map(|id| failure(Kind::Child, "games", id)));
        failures.push(failure(Kind::Child, "rooms", 7));
        let (count, rows) = rows(&failures, 200);
        assert_eq!((count, rows.len()), (502, 200));
        let ring = &rows[0];
        assert_eq!((ring.spread, ring.failure.since), (Some((256, 2)), 745));
        assert_eq!(ring.failure.id, None);
        assert_eq!(rows[199].failure.name, "rooms");
    }

    #[test]
    fn reason_keeps_its_cause() {
        assert_eq!(reason_text(b"M\xFCller \xC3\xBC"), r"M\xFCller ü");
        let frames = "\n        (app 1.0) lib/app.ex:7: App.run/1".repeat(20);
        for padding in 0..4 {
            let request = "x".repeat(padding) + &"木".repeat(1_000);
            let reason = format!("exited in: call({request})\n    ** (EXIT) time out{frames}");
            let text = reason_text(reason.as_bytes());
            assert!(text.len() <= MAX_REASON_BYTES);
            assert!(
                text.starts_with("exited in") && text.ends_with("time out"),
                "{text}"
            );
        }
        let raised = format!("an exception was raised:\n    ** (KeyError) no key{frames}");
        assert_eq!(summary(&raised), "(KeyError) no key");
    }
}
