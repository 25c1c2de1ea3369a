//! The core's problems, as the status has them.

use serde::Serialize;
use tiebeam_core::health::problems::Problem;

#[derive(Debug, Serialize)]
pub(super) struct ProblemRow {
    /// `error` or `warning`.
    severity: &'static str,
    title: String,
    details: Vec<Detail>,
    /// The next three as lines, for a terminal.
    advice: Vec<String>,
    cause: Option<String>,
    remedy: Option<String>,
    command: Option<String>,
}

#[derive(Debug, Serialize)]
struct Detail {
    subject: String,
    reason: Option<String>,
}

impl From<Problem> for ProblemRow {
    fn from(problem: Problem) -> Self {
        let detail = |(subject, reason)| Detail { subject, reason };
        Self {
            severity: if problem.is_error { "error" } else { "warning" },
            title: problem.title,
            details: problem.details.into_iter().map(detail).collect(),
            advice: problem.advice.lines(),
            cause: problem.advice.cause,
            remedy: problem.advice.remedy,
            command: problem.advice.command,
        }
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_core::health::problems::Facts;
    use tiebeam_wire::Term;

    use super::super::failing::parse;
    use super::*;

    #[test]
    fn problems_match_the_shared_vectors() {
        let vectors = include_str!("../../../tests/vectors/problems.txt");
        crate::vectors::replay(vectors, |words| {
            let (field, has_state) = (words[0], words[1] == "stored_state");
            let metadata = format!(
                r#"#{{reason => <<"econnrefused">>, since => 0, failures => 3,
                      stored_state => {has_state}}}"#
            );
            let metadata = Term::parse(&metadata).unwrap();
            let failure = |name: &&str| parse(&Term::parse(name).unwrap(), "b@h".into(), &metadata);
            let facts = Facts {
                node: "a@h".into(),
                failing: words[2..].iter().filter_map(failure).collect(),
                ..Facts::default()
            };
            let row = ProblemRow::from(facts.problems().remove(0));
            let row = tiebeam_wire::value::to_term(&row).unwrap();
            let value = row.as_map().unwrap().get_atom(field).unwrap().as_binary();
            value.map_or("-".into(), |text| String::from_utf8_lossy(text).into())
        });
    }
}
