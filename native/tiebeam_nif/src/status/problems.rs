//! Bindings for [`tiebeam_core::health::problems`] and [`tiebeam_core::health::failing`]. The
//! typespecs are in `lib/tiebeam/native.ex`.

use rustler::{Binary, NifMap, NifUnitEnum};
use tiebeam_core::health::failing::{self, Failure, Kind, printable};
use tiebeam_core::health::problems::{Facts, Problem, Topic, Trouble, Voters};
use tiebeam_core::health::{Advice, unreadable};

use crate::mirror::mirror;

mirror!(KindTerm, Kind: Singleton, Pool, Ring, Child, StateMachine);
mirror!(TopicTerm, Topic: NoQuorum, NoLeader, Work, Other);

/// An application's text, which may not be UTF-8.
struct Text(String);

impl<'a> rustler::Decoder<'a> for Text {
    fn decode(term: rustler::Term<'a>) -> rustler::NifResult<Self> {
        Ok(Self(printable(&term.decode::<Binary<'_>>()?)))
    }
}

impl rustler::Encoder for Text {
    fn encode<'a>(&self, env: rustler::Env<'a>) -> rustler::Term<'a> {
        self.0.encode(env)
    }
}

#[derive(NifMap)]
struct FailureTerm {
    kind: KindTerm,
    name: Text,
    id: Option<Text>,
    node: String,
    reason: Text,
    since: i64,
    failures: i64,
    has_state: bool,
}

impl From<FailureTerm> for Failure {
    fn from(term: FailureTerm) -> Self {
        Self {
            kind: term.kind.into(),
            name: term.name.0,
            id: term.id.map(|id| id.0),
            node: term.node,
            reason: term.reason.0,
            since: term.since,
            failures: term.failures,
            has_state: term.has_state,
        }
    }
}

impl From<Failure> for FailureTerm {
    fn from(failure: Failure) -> Self {
        Self {
            kind: match failure.kind {
                Kind::Singleton => KindTerm::Singleton,
                Kind::Pool => KindTerm::Pool,
                Kind::Ring => KindTerm::Ring,
                Kind::Child => KindTerm::Child,
                Kind::StateMachine => KindTerm::StateMachine,
            },
            name: Text(failure.name),
            id: failure.id.map(Text),
            node: failure.node,
            reason: Text(failure.reason),
            since: failure.since,
            failures: failure.failures,
            has_state: failure.has_state,
        }
    }
}

#[derive(NifMap)]
struct VotersTerm {
    voters: Vec<String>,
    lost: Vec<String>,
    alive: usize,
    needed: usize,
    expected: usize,
    tolerates: usize,
}

#[derive(NifMap)]
pub(super) struct AdviceTerm {
    cause: Option<String>,
    remedy: Option<String>,
    command: Option<String>,
}

impl From<Advice> for AdviceTerm {
    fn from(advice: Advice) -> Self {
        Self {
            cause: advice.cause,
            remedy: advice.remedy,
            command: advice.command,
        }
    }
}

#[derive(NifMap)]
struct TroubleTerm {
    topic: TopicTerm,
    line: Text,
}

impl From<TroubleTerm> for Trouble {
    fn from(term: TroubleTerm) -> Self {
        Self {
            topic: term.topic.into(),
            text: term.line.0,
        }
    }
}

#[derive(NifMap)]
struct FactsTerm {
    node: String,
    has_left: bool,
    unhealthy: Vec<TroubleTerm>,
    not_ready: Option<TroubleTerm>,
    unavailable: Option<AdviceTerm>,
    has_leader: bool,
    voters: Option<VotersTerm>,
    outdated: Vec<String>,
    alive: Vec<String>,
    suspects: Vec<String>,
    dead_listed: Vec<String>,
    unlinked: Vec<String>,
    avoided: Vec<String>,
    failing: Vec<FailureTerm>,
    machines: Vec<(String, Text)>,
    unowned: Vec<(String, String, usize)>,
    halted: Vec<(String, String)>,
    witness_error: Option<Text>,
    store: Option<(usize, usize)>,
}

#[derive(NifUnitEnum)]
enum Severity {
    Error,
    Warning,
}

#[derive(NifMap)]
struct Detail {
    subject: String,
    reason: Option<String>,
}

#[derive(NifMap)]
struct ProblemTerm {
    severity: Severity,
    title: String,
    details: Vec<Detail>,
    advice: Vec<String>,
    cause: Option<String>,
    remedy: Option<String>,
    command: Option<String>,
}

impl From<Problem> for ProblemTerm {
    fn from(problem: Problem) -> Self {
        let detail = |(subject, reason)| Detail { subject, reason };
        Self {
            severity: match problem.is_error {
                true => Severity::Error,
                false => Severity::Warning,
            },
            title: problem.title,
            details: problem.details.into_iter().map(detail).collect(),
            advice: problem.advice.lines(),
            cause: problem.advice.cause,
            remedy: problem.advice.remedy,
            command: problem.advice.command,
        }
    }
}

/// `status_problems(facts) :: [problem]`
#[rustler::nif(schedule = "DirtyCpu")]
fn status_problems(term: FactsTerm) -> Vec<ProblemTerm> {
    let machines = term.machines.into_iter();
    let facts = Facts {
        node: term.node,
        has_left: term.has_left,
        unhealthy: term.unhealthy.into_iter().map(Trouble::from).collect(),
        not_ready: term.not_ready.map(Trouble::from),
        unavailable: term.unavailable.map(|advice| Advice {
            cause: advice.cause,
            remedy: advice.remedy,
            command: advice.command,
        }),
        has_leader: term.has_leader,
        voters: term.voters.map(|quorum| Voters {
            voters: quorum.voters,
            lost: quorum.lost,
            alive: quorum.alive,
            needed: quorum.needed,
            expected: quorum.expected,
            tolerates: quorum.tolerates,
        }),
        outdated: term.outdated,
        alive: term.alive,
        suspects: term.suspects,
        dead_listed: term.dead_listed,
        unlinked: term.unlinked,
        avoided: term.avoided,
        failing: term.failing.into_iter().map(Failure::from).collect(),
        machines: machines.map(|(name, error)| (name, error.0)).collect(),
        unowned: term.unowned,
        halted: term.halted,
        witness_error: term.witness_error.map(|text| text.0),
        store: term.store,
    };
    facts.problems().into_iter().map(Into::into).collect()
}

/// `unreadable_states(failures, node) :: [reason]`
#[rustler::nif(schedule = "DirtyCpu")]
fn unreadable_states(failures: Vec<FailureTerm>, node: String) -> Vec<String> {
    unreadable::reasons(&Vec::from_iter(failures.into_iter().map(Into::into)), &node)
}

type RowTerm = (FailureTerm, Option<(usize, usize)>);

/// `failing_rows(failures, limit) :: {count, [{failure, {partitions, nodes} | nil}]}`
#[rustler::nif(schedule = "DirtyCpu")]
fn failing_rows(failures: Vec<FailureTerm>, limit: usize) -> (usize, Vec<RowTerm>) {
    let failures = Vec::from_iter(failures.into_iter().map(Failure::from));
    let (count, rows) = failing::rows(&failures, limit);
    let rows = rows.into_iter().map(|row| (row.failure.into(), row.spread));
    (count, rows.collect())
}

/// `reason_text(binary) :: text`
#[rustler::nif]
fn reason_text(reason: Binary<'_>) -> String {
    failing::reason_text(&reason)
}

/// `printable(binary) :: text`
#[rustler::nif(name = "printable")]
fn printable_text(text: Text) -> Text {
    text
}
