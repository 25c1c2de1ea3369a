//! The core's problems, as the status has them.

use serde::Serialize;
use tiebeam_core::health::problems::Problem;

#[derive(Debug, Serialize)]
pub(super) struct ProblemRow {
    /// `error` or `warning`.
    severity: &'static str,
    title: String,
    details: Vec<Detail>,
    advice: Vec<String>,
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
            advice: problem.advice,
        }
    }
}
