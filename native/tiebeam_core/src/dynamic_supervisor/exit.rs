//! Classifies a child's exit from the facts that its host reports.

use super::Exit;

/// The details of `{shutdown, Detail}` that report success. A command exits with `{exited, 0}`.
const DONE: [&str; 7] = [
    "normal",
    "ok",
    "done",
    "finished",
    "complete",
    "completed",
    "exited",
];

/// The shape of an exit reason. The default is that of any other term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ExitReason<'a> {
    /// An atom.
    Atom(&'a str),
    /// `{Tag, Detail}`, with the name of `Detail` if that is an atom or a tuple that starts with
    /// one, and otherwise an empty string.
    Tagged(&'a str, &'a str),
    /// Any other term.
    #[default]
    Other,
}

/// How far a child had come when it exited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// Its start function failed, or returned `ignore`.
    Start,
    /// It was in a deferred initialization that its start included.
    Continue,
    /// It had started.
    #[default]
    Run,
}

/// What a host knows about a child's exit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExitFacts<'a> {
    /// The exit reason, or the error of the start function.
    pub reason: ExitReason<'a>,
    /// How far the child had come.
    pub phase: Phase,
    /// Whether the start had a handoff state. The child may then find that its work is over.
    pub has_state: bool,
    /// Whether the host stopped or killed the child on its own initiative.
    pub is_interrupted: bool,
    /// Whether another process has won the child's name.
    pub is_displaced: bool,
    /// Whether this node lacks the child's code.
    pub is_code_missing: bool,
    /// Whether the child has an unexpired [link warning](super::partition::Effect::WarnLinks).
    pub is_link_warned: bool,
}

impl<'a> ExitFacts<'a> {
    /// Creates the facts of an exit in which the host had no part.
    pub fn new(reason: ExitReason<'a>, phase: Phase) -> Self {
        Self {
            reason,
            phase,
            ..Self::default()
        }
    }

    /// Classifies the exit.
    pub fn classify(&self) -> Exit {
        use ExitReason::{Atom, Tagged};
        let is_done = match self.reason {
            Atom(reason) => matches!(reason, "normal" | "shutdown"),
            Tagged(tag, detail) => tag == "shutdown" && DONE.contains(&detail),
            ExitReason::Other => false,
        };
        match (self.phase, self.reason) {
            _ if self.is_interrupted => Exit::Interrupted,
            _ if self.is_displaced => Exit::Displaced,
            // A Rust host kills with this reason, which may also arrive through a link.
            (_, Tagged("shutdown", "killed")) => Exit::Interrupted,
            (Phase::Start, Atom("ignore")) => Exit::Ignored,
            (Phase::Start | Phase::Continue, Tagged("already_started", _)) => Exit::NameTaken,
            (Phase::Start, _) if !(is_done && self.has_state) => self.failure(),
            (_, Atom("normal")) => Exit::Normal,
            (_, Atom("shutdown" | "killed")) if self.is_link_warned => Exit::Interrupted,
            // A linked supervisor exits so when it gives up, as it does while a database is down.
            (Phase::Start | Phase::Continue, Atom("shutdown")) if self.has_state => self.failure(),
            (_, Tagged("shutdown", "name_conflict")) => Exit::Displaced,
            (_, Tagged("shutdown", "registry_stopped" | "cluster_stopped")) => Exit::Interrupted,
            _ if is_done => Exit::Shutdown,
            (_, Tagged("shutdown", _)) => Exit::Aborted,
            _ => self.failure(),
        }
    }

    fn failure(&self) -> Exit {
        match self.phase {
            _ if self.is_code_missing => Exit::MissingCode,
            Phase::Start | Phase::Continue => Exit::StartFailed,
            Phase::Run => Exit::Crashed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ExitReason::{Atom, Other, Tagged};
    use super::*;

    #[test]
    fn reason_and_phase_decide() {
        use Exit::*;
        let cases = [
            (Atom("normal"), [StartFailed, Normal, Normal]),
            (Atom("shutdown"), [StartFailed, Shutdown, Shutdown]),
            (Atom("ignore"), [Ignored, StartFailed, Crashed]),
            (Atom("killed"), [StartFailed, StartFailed, Crashed]),
            (Tagged("normal", ""), [StartFailed, StartFailed, Crashed]),
            (Tagged("shutdown", ""), [StartFailed, Aborted, Aborted]),
            (
                Tagged("shutdown", "done"),
                [StartFailed, Shutdown, Shutdown],
            ),
            (Tagged("shutdown", "killed"), [Interrupted; 3]),
            (
                Tagged("shutdown", "name_conflict"),
                [StartFailed, Displaced, Displaced],
            ),
            (
                Tagged("shutdown", "cluster_stopped"),
                [StartFailed, Interrupted, Interrupted],
            ),
            (
                Tagged("already_started", ""),
                [NameTaken, NameTaken, Crashed],
            ),
            (Other, [StartFailed, StartFailed, Crashed]),
        ];
        for (reason, expected) in cases {
            let phases = [Phase::Start, Phase::Continue, Phase::Run];
            let exits = phases.map(|phase| ExitFacts::new(reason, phase).classify());
            assert_eq!(exits, expected, "{reason:?}");
        }
    }

    #[test]
    fn a_start_with_a_state_may_end_normally() {
        for (reason, expected) in [
            (Atom("normal"), Exit::Normal),
            (Atom("shutdown"), Exit::StartFailed),
            (Tagged("shutdown", "done"), Exit::Shutdown),
            (Tagged("shutdown", "no_database"), Exit::StartFailed),
            (Other, Exit::StartFailed),
        ] {
            let mut facts = ExitFacts::new(reason, Phase::Start);
            facts.has_state = true;
            assert_eq!(facts.classify(), expected, "{reason:?}");
        }
        let mut facts = ExitFacts::new(Atom("shutdown"), Phase::Continue);
        facts.has_state = true;
        assert_eq!(facts.classify(), Exit::StartFailed);
    }

    #[test]
    fn link_warning_covers_only_reasons_of_a_stop() {
        let cases = [
            (Atom("shutdown"), Exit::Interrupted),
            (Atom("killed"), Exit::Interrupted),
            (Atom("normal"), Exit::Normal),
            (Tagged("shutdown", "game_over"), Exit::Aborted),
            (Other, Exit::Crashed),
        ];
        for (reason, expected) in cases {
            let mut facts = ExitFacts::new(reason, Phase::Run);
            facts.is_link_warned = true;
            assert_eq!(facts.classify(), expected, "{reason:?}");
        }
    }

    #[test]
    fn missing_code_explains_only_failures() {
        for (reason, expected) in [(Other, Exit::MissingCode), (Atom("normal"), Exit::Normal)] {
            let mut facts = ExitFacts::new(reason, Phase::Run);
            facts.is_code_missing = true;
            assert_eq!(facts.classify(), expected);
        }
    }
}
