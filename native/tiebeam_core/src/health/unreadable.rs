//! Explains the children and ring partitions that fail to start with their stored states.
//!
//! A start may fail for any reason, such as a database that is down, and the state may be good. So
//! the reason comes first, and the command that discards the state is the last resort.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::advice::{Advice, command};
use super::failing::{Failure, by_work, count, describe, summary};
use super::problems::Problem;

/// Maximum number of supervisors and rings that are explained. The table has the others.
const MAX_EXPLAINED: usize = 10;

/// Returns a problem for each supervisor or ring. Its command is sent to `node`.
pub fn problems(failures: &[Failure], node: &str) -> Vec<Problem> {
    let groups = by_work(failures.iter().filter(|it| it.has_state));
    let problem = |group: Vec<&Failure>| {
        let (first, count) = (group[0], count(&group));
        let (target, state, discard) = match (&first.id, count) {
            (Some(id), 1) => (
                argument(id),
                "its stored state",
                "state itself is at fault, discard it",
            ),
            _ => (
                "--all",
                "their stored states",
                "states themselves are at fault, discard them",
            ),
        };
        let remedy =
            format!("Fix that cause, or roll back, and nothing is lost. Only if the {discard}");
        Problem {
            is_error: true,
            title: format!("{} failing with {state}", first.kind.count(count)),
            details: [(format!("{} on {}", describe(&group), first.node), None)].into(),
            advice: Advice {
                cause: Some(format!("The start fails with: {}", summary(&first.reason))),
                remedy: Some(remedy),
                command: Some(command(&["discard", node, argument(&first.name), target])),
            },
        }
    };
    groups
        .into_values()
        .take(MAX_EXPLAINED)
        .map(problem)
        .collect()
}

/// Returns the same problems as reasons why `/health` fails, which follow "this node".
pub fn reasons(failures: &[Failure], node: &str) -> Vec<String> {
    let reason = |Problem {
                      details, advice, ..
                  }| {
        let (work, _) = &details[0];
        format!("sees work that fails to start with its stored state: {work}. {advice}")
    };
    problems(failures, node).into_iter().map(reason).collect()
}

/// The CLI reads a term as the status spells it. A string that looks like no other term, and like
/// no option, also works without its quotes.
fn argument(term: &str) -> &str {
    let is_word = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_lowercase())
            && (text.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b"_.:/-".contains(&byte))
            && !matches!(*text, "nil" | "true" | "false")
    };
    let string = term.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    string.filter(is_word).unwrap_or(term)
}
