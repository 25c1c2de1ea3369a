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

/// Maximum number of words in an [`outline`]. The cause comes before the data that it is about.
const OUTLINE_WORDS: usize = 5;

/// Returns a problem for each supervisor or ring. Its command is sent to `node`.
pub fn problems(failures: &[Failure], node: &str) -> Vec<Problem> {
    explain(failures, node, summary)
}

fn explain(failures: &[Failure], node: &str, format_reason: fn(&str) -> String) -> Vec<Problem> {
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
                cause: Some(format!(
                    "The start fails with: {}",
                    format_reason(&first.reason)
                )),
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

/// Returns the same problems as reasons why `/health` fails, which follow "this node". That check
/// has no authentication, so it only outlines the exit reason.
pub fn reasons(failures: &[Failure], node: &str) -> Vec<String> {
    let reason = |problem: Problem| {
        let (work, advice) = (&problem.details[0].0, &problem.advice);
        format!("sees work that fails to start with its stored state: {work}. {advice}")
    };
    let problems = explain(failures, node, outline);
    problems.into_iter().map(reason).collect()
}

/// Keeps the first exception modules and atoms of an exit reason. Its strings, numbers and messages
/// may contain the state.
fn outline(reason: &str) -> String {
    let summary = summary(reason);
    // After a truncation, the inside of a string would look like its outside.
    let text = without_strings(summary.split('…').next().unwrap_or_default());
    // A Rust node's reason is a term in Erlang syntax, whose atoms have no colon.
    let term = text.split(';').next().unwrap_or_default().trim_end();
    let is_term = !term.replace(" => ", "").contains(' ');
    let text = if is_term { term } else { text.as_str() };
    let is_atom = |word: &str| {
        let name = word.strip_prefix(':').or(is_term.then_some(word));
        name.is_some_and(|name| {
            name.starts_with(|first: char| first.is_ascii_lowercase())
                && (name.bytes()).all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        })
    };
    let mut words: Vec<&str> = Vec::new();
    let mut previous = "**";
    for word in text.split([' ', ',', ';', '{', '}', '[', ']']) {
        let is_module = previous == "**" && word.starts_with('(');
        previous = word;
        let word = word.trim_matches(['(', ')', '.']);
        if (is_module || is_atom(word)) && words.len() < OUTLINE_WORDS && !words.contains(&word) {
            words.push(word);
        }
    }
    words.push("… (see the status)");
    words.join(" ")
}

/// Removes all that is in quotes. An apostrophe within a word opens none.
fn without_strings(text: &str) -> String {
    let (mut kept, mut quote) = (String::new(), None);
    let mut characters = text.chars();
    while let Some(next) = characters.next() {
        match quote {
            Some(_) if next == '\\' => _ = characters.next(),
            Some(closing) if next == closing => quote = None,
            Some(_) => {}
            None if next == '"' || next == '\'' && !kept.ends_with(char::is_alphanumeric) => {
                quote = Some(next);
            }
            None => kept.push(next),
        }
    }
    kept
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outline_has_no_strings_numbers_or_messages() {
        for (reason, expected) in [
            (":econnrefused; its stored state is kept", ":econnrefused "),
            ("econnrefused; its stored state is kept", "econnrefused "),
            (
                "an exception was raised:\n    ** (MatchError) no match: {:error, :econnrefused}",
                "MatchError :error :econnrefused ",
            ),
            (
                "(DB.Error) can't connect (Ada) to db:5432 as ada - :nxdomain.",
                "DB.Error :nxdomain ",
            ),
            (
                r#"bad return value: {:stop, %{card: "a \" :pin", total: 12, to: ' :ada'}}"#,
                ":stop ",
            ),
            (r#"{panic,<<"pin, ada">>,#{total => 12}}"#, "panic total "),
            (r#"{panic,<<"pin … ada,">>}"#, "panic "),
            ("{:a, :b, :a, :c, :d, :e, :f}", ":a :b :c :d :e "),
            (r#""ada""#, ""),
        ] {
            assert_eq!(outline(reason), format!("{expected}… (see the status)"));
        }
    }
}
