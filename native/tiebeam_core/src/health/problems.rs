//! Decides what the status page, `tiebeam status` and `Tiebeam.Status.print` report, and in which
//! words. A status without problems means that all work runs, and that the Raft group has all the
//! voters that its configuration calls for.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::failing::{Failure, Kind, by_work, count, describe, plural, shorten, summary};
use super::{Advice, HealthError, unreadable};
use crate::activity::UNOWNED_ADVICE;

/// Maximum number of names or failures that one problem lists. The tables have the rest.
const EXAMPLES: usize = 3;

/// The usage from which the store is nearly full, in percent.
const STORE_WARNING: usize = 80;

/// What a node knows. Names of work are in Elixir syntax.
#[derive(Debug, Default)]
pub struct Facts {
    /// This node.
    pub node: String,
    /// Whether it has left its cluster, and so knows nothing current about it.
    pub has_left: bool,
    /// The reasons why `/health` fails.
    pub unhealthy: Vec<Trouble>,
    /// The reason why `/ready` fails.
    pub not_ready: Option<Trouble>,
    /// Why singletons, locks and writes are unavailable.
    pub unavailable: Option<Advice>,
    /// Whether a leader is known.
    pub has_leader: bool,
    /// `None` if this node does not know the voters.
    pub voters: Option<Voters>,
    /// [`View::outdated_nodes`](crate::View::outdated_nodes).
    pub outdated: Vec<String>,
    /// The alive members.
    pub alive: Vec<String>,
    /// The suspected members.
    pub suspects: Vec<String>,
    /// [`View::dead_listed`](crate::View::dead_listed). Other dead members may be gone for good.
    pub dead_listed: Vec<String>,
    /// [`View::unlinked`](crate::View::unlinked).
    pub unlinked: Vec<String>,
    /// The nodes that placement avoids because of a fault.
    pub avoided: Vec<String>,
    /// All failing work.
    pub failing: Vec<Failure>,
    /// The name and the error of each state machine that does not run on this node.
    pub machines: Vec<(String, String)>,
    /// The kind, the name and the number of stored children of all work without an owner.
    pub unowned: Vec<(String, String, usize)>,
    /// The name and the state of each singleton that is not active.
    pub halted: Vec<(String, String)>,
    /// Why calls to the witness fail.
    pub witness_error: Option<String>,
    /// The size of the store and its limit, in bytes.
    pub store: Option<(usize, usize)>,
}

/// A reason why a check fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// What it is about.
    pub topic: Topic,
    /// Its line in the check's response.
    pub text: String,
}

/// What a failed check is about, which decides whether another problem already reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// Too many voters are down.
    NoQuorum,
    /// There is no leader.
    NoLeader,
    /// A stored state or a state machine.
    Work,
    /// Anything else.
    Other,
}

impl Topic {
    /// Returns the topic of an error.
    pub const fn of(error: HealthError) -> Self {
        match error {
            HealthError::NoQuorum => Self::NoQuorum,
            HealthError::NoLeader | HealthError::Minority => Self::NoLeader,
            HealthError::UnreadableState(_) | HealthError::MachineDown(_) => Self::Work,
            _ => Self::Other,
        }
    }
}

impl From<HealthError> for Trouble {
    fn from(error: HealthError) -> Self {
        Self {
            topic: Topic::of(error),
            text: format!("this node {error}"),
        }
    }
}

/// The fields of a [`Quorum`](crate::raft::group::Quorum).
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct Voters {
    pub voters: Vec<String>,
    pub lost: Vec<String>,
    pub alive: usize,
    pub needed: usize,
    pub expected: usize,
    pub tolerates: usize,
}

/// Something that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Whether something does not run. Otherwise this is a warning.
    pub is_error: bool,
    /// A few words.
    pub title: String,
    /// What is affected, each with its error if it has one. Contains the application's text.
    pub details: Vec<(String, Option<String>)>,
    /// Its cause, remedy and command.
    pub advice: Advice,
}

impl Problem {
    fn error(title: impl Into<String>) -> Self {
        Self {
            is_error: true,
            title: title.into(),
            details: Vec::new(),
            advice: Advice::default(),
        }
    }

    fn warning(title: impl Into<String>) -> Self {
        Self {
            is_error: false,
            ..Self::error(title)
        }
    }

    fn naming(mut self, names: &[impl AsRef<str>]) -> Self {
        let listed = names.iter().take(EXAMPLES).map(|it| shorten(it.as_ref()));
        let others = if names.len() > EXAMPLES {
            " and others"
        } else {
            ""
        };
        let text = Vec::from_iter(listed).join(", ") + others;
        self.details
            .extend((!names.is_empty()).then_some((text, None)));
        self
    }

    fn with_details(mut self, mut details: impl Iterator<Item = (String, Option<String>)>) -> Self {
        self.details.extend(details.by_ref().take(EXAMPLES));
        let others = details.count();
        (self.details).extend((others > 0).then(|| (format!("and {others} more"), None)));
        self
    }

    fn with_subjects(self, subjects: impl IntoIterator<Item = String>) -> Self {
        self.with_details(subjects.into_iter().map(|subject| (subject, None)))
    }

    fn with_errors<'a>(self, errors: impl Iterator<Item = (String, &'a str)>) -> Self {
        self.with_details(errors.map(|(subject, error)| (subject, Some(summary(error)))))
    }

    fn because(mut self, cause: impl Into<String>) -> Self {
        let mut cause = cause.into();
        (cause.get_mut(..1).into_iter()).for_each(str::make_ascii_uppercase);
        self.advice.cause = Some(cause);
        self
    }

    fn advising(mut self, remedy: impl Into<String>) -> Self {
        self.advice.remedy = Some(remedy.into());
        self
    }
}

/// Returns the problems of a node that is in no cluster.
pub fn without_cluster(not_ready: Option<Trouble>) -> Vec<Problem> {
    let none = Problem::warning("No cluster").because("This node is not a member of a cluster");
    let not_ready = not_ready.map(|it| Problem::warning("Not ready").because(it.text));
    [none].into_iter().chain(not_ready).collect()
}

impl Facts {
    /// Returns all problems, the most serious first.
    pub fn problems(&self) -> Vec<Problem> {
        if self.has_left {
            return [Problem::warning("Shutting down").because("This node has left its cluster")]
                .into();
        }
        let mut all = Vec::from_iter(self.raft());
        all.extend(unreadable::problems(&self.failing, &self.node));
        all.extend(self.failing_work());
        all.extend(self.stopped_machines());
        all.extend(self.unowned_work());
        all.extend(self.checks());
        all.extend(self.halted_singletons());
        all.extend(self.outdated_peers());
        if let Some(voters) = self.voters.as_ref().filter(|_| !self.is_outdated()) {
            all.extend(voters.without_data());
            all.extend(voters.shortage(&self.alive));
        }
        all.extend(self.dead_members());
        all.extend(self.broken_links());
        all.extend(self.surroundings());
        all.sort_by_key(|problem| !problem.is_error);
        all
    }

    fn is_outdated(&self) -> bool {
        self.outdated.contains(&self.node)
    }

    /// A node without the Raft log does not know the voters, but its check can tell.
    fn is_quorum_lost(&self) -> bool {
        match &self.voters {
            Some(voters) => voters.alive < voters.needed,
            None => (self.unhealthy.iter()).any(|it| it.topic == Topic::NoQuorum),
        }
    }

    fn raft(&self) -> Option<Problem> {
        let problem = match self.unavailable.is_some() {
            _ if self.is_outdated() => Problem::error("This node needs a reset"),
            _ if self.is_quorum_lost() => Problem::error("Quorum lost"),
            true if self.has_leader => Problem::warning("Raft group unavailable"),
            false if self.has_leader || self.voters.is_none() => return None,
            _ => Problem::warning("No leader"),
        };
        let mut advice = self.unavailable.clone().unwrap_or_default();
        advice.cause = (advice.cause)
            .map(|cause| format!("Singletons, locks and writes are unavailable: {cause}"));
        Some(Problem { advice, ..problem })
    }

    fn failing_work(&self) -> Vec<Problem> {
        let groups = by_work(self.failing.iter().filter(|it| !it.has_state));
        let problem = |kind: Kind| {
            let own = || groups.values().filter(move |group| group[0].kind == kind);
            let total = own().map(|group| count(group)).sum();
            let errors = own().map(|group| (describe(group), group[0].reason.as_str()));
            let title = format!("{} failing", kind.count(total));
            (total > 0).then(|| Problem::error(title).with_errors(errors))
        };
        let kinds = [Kind::Singleton, Kind::Pool, Kind::Ring, Kind::Child];
        kinds.into_iter().filter_map(problem).collect()
    }

    /// This node knows of its own replicas before it lists them as failing.
    fn stopped_machines(&self) -> Option<Problem> {
        let own = (self.machines.iter()).map(|(name, error)| (name, &self.node, error));
        let is_remote = |it: &&Failure| it.kind == Kind::StateMachine && it.node != self.node;
        let remote =
            (self.failing.iter().filter(is_remote)).map(|it| (&it.name, &it.node, &it.reason));
        let replicas = BTreeSet::from_iter(own.chain(remote));
        let count = BTreeSet::from_iter(replicas.iter().map(|(name, ..)| name)).len();
        let errors = (replicas.iter())
            .map(|(name, node, error)| (format!("{} on {node}", shorten(name)), error.as_str()));
        (count > 0).then(|| {
            Problem::error(format!("{} failing", Kind::StateMachine.count(count)))
                .with_errors(errors)
                .advising("See \"A halted state machine\" in the Recovery guide")
        })
    }

    fn unowned_work(&self) -> Option<Problem> {
        let names = (self.unowned.iter()).map(|(kind, name, _)| format!("{kind} {name}"));
        let mut problem = Problem::error("Work without an owner").naming(&Vec::from_iter(names));
        let (text, _) = problem.details.first_mut()?;
        let children = self.unowned.iter().map(|(.., count)| count).sum();
        if children > 0 {
            let stored = plural(children, "stored child runs", "stored children run");
            *text += &format!(": {stored} nowhere");
        }
        Some(problem.advising(format!(
            "Unless a failover is under way, start {UNOWNED_ADVICE}"
        )))
    }

    fn checks(&self) -> Vec<Problem> {
        let is_leaderless = self.is_quorum_lost() || self.is_outdated();
        let is_news = |trouble: &&Trouble| match trouble.topic {
            Topic::NoQuorum | Topic::NoLeader => !is_leaderless,
            Topic::Work => false,
            Topic::Other => true,
        };
        let unhealthy = self.unhealthy.iter().filter(is_news);
        let not_ready =
            (self.not_ready.iter().filter(is_news)).filter(|it| !self.unhealthy.contains(it));
        (unhealthy.map(|it| Problem::error("Unhealthy").because(&it.text)))
            .chain(not_ready.map(|it| Problem::warning("Not ready").because(&it.text)))
            .collect()
    }

    fn halted_singletons(&self) -> Option<Problem> {
        let names = (self.halted.iter()).map(|(name, state)| format!("{name} ({state})"));
        let count = plural(self.halted.len(), "singleton", "singletons");
        (!self.halted.is_empty())
            .then(|| Problem::error(format!("{count} not active")).naming(&Vec::from_iter(names)))
    }

    fn outdated_peers(&self) -> Option<Problem> {
        let count = plural(self.outdated.len(), "node needs", "nodes need");
        (!self.outdated.is_empty() && !self.is_outdated()).then(|| {
            Problem::warning(format!("{count} a reset"))
                .naming(&self.outdated)
                .because("Such a node has the data of the Raft group that this one was forced from")
                .advising(
                    "Unless it joins within seconds, reset it: see \"Resetting a node\" in the \
                     Recovery guide",
                )
        })
    }

    /// Voters have a problem of their own.
    fn dead_members(&self) -> Option<Problem> {
        let is_voter = |node| (self.voters.as_ref()).is_some_and(|it| it.voters.contains(node));
        let dead = Vec::from_iter(self.dead_listed.iter().filter(|node| !is_voter(node)));
        let title = format!("{} down", plural(dead.len(), "member", "members"));
        (!dead.is_empty()).then(|| {
            (Problem::warning(title).naming(&dead)).advising(
                "Restart such a node, or remove it from the seed nodes and from discovery",
            )
        })
    }

    fn broken_links(&self) -> Option<Problem> {
        let link = |peer| format!("between {} and {peer}", self.node);
        let links = Vec::from_iter(self.unlinked.iter().map(link));
        let title = format!("{} down", plural(links.len(), "link", "links"));
        (!links.is_empty()).then(|| {
            (Problem::warning(title).with_subjects(links))
                .because("Other members reach both ends, but names and groups need a direct link")
                .advising("Check the network between the two nodes")
        })
    }

    fn surroundings(&self) -> impl Iterator<Item = Problem> {
        let witness = self.witness_error.as_deref().map(|error| {
            let errors = [("witness".to_string(), error)];
            Problem::warning("Witness unavailable").with_errors(errors.into_iter())
        });
        let usage = (self.store).map(|(bytes, limit)| bytes.saturating_mul(100) / limit.max(1));
        let store = usage.filter(|usage| *usage >= STORE_WARNING).map(|usage| {
            Problem::warning(format!("Store {usage}% full"))
                .because("Writes fail once it is full")
                .advising(
                    "Delete unused keys, and discard the states of rings that you have removed",
                )
        });
        let suspects = (!self.suspects.is_empty()).then(|| {
            let count = plural(self.suspects.len(), "member", "members");
            Problem::warning(format!("{count} not responding")).naming(&self.suspects)
        });
        let avoided = Vec::from_iter(BTreeSet::from_iter(&self.avoided));
        let avoided = (!avoided.is_empty()).then(|| {
            let count = plural(avoided.len(), "node", "nodes");
            (Problem::warning(format!("{count} avoided")).naming(&avoided))
                .advising("The status page has the reasons, under \"Supervisors, rings and pools\"")
        });
        [witness, store, suspects, avoided].into_iter().flatten()
    }
}

impl Voters {
    fn without_data(&self) -> Option<Problem> {
        let count = plural(self.lost.len(), "voter", "voters");
        let remedy = match self.alive < self.needed {
            true => "Only a leader can grant a new vote, so follow the advice for the lost quorum",
            false => {
                "Stop no other voter until it votes again. If that does not happen soon, see \
                 \"Replacing a voter\" in the Recovery guide"
            }
        };
        (!self.lost.is_empty()).then(|| {
            (Problem::warning(format!("{count} restarted without data")).naming(&self.lost))
                .because("A node that has lost its data does not vote, although it is alive")
                .advising(remedy)
        })
    }

    /// Reports voters that are down, or that have left without a successor.
    fn shortage(&self, alive: &[String]) -> Option<Problem> {
        if self.alive < self.needed {
            return None;
        }
        let (count, expected) = (self.voters.len(), self.expected);
        let margin = match self.tolerates {
            0 => "No further voter may fail".into(),
            more => format!(
                "{} may fail",
                plural(more, "further voter", "further voters")
            ),
        };
        let missing = count.saturating_sub(self.alive + self.lost.len());
        if missing > 0 {
            let is_down = |node: &&String| !alive.contains(node) && !self.lost.contains(node);
            let title = format!("Degraded: {} down", plural(missing, "voter", "voters"));
            let down = Vec::from_iter(self.voters.iter().filter(is_down));
            let problem = Problem::warning(title).naming(&down).because(margin);
            return Some(problem.advising(
                "Bring the voters back, or repair the network, before you stop another one",
            ));
        }
        (count < expected).then(|| {
            (Problem::warning(format!("Degraded: {count} of {expected} voters")).because(margin))
                .advising(
                    "Start another node that may vote. With `voters:`, also add it as a voter",
                )
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::super::failing::tests::failure;
    use super::*;

    fn cluster(voters: usize, alive: usize, expected: usize) -> Facts {
        let names = |count| Vec::from_iter((0..count).map(|number| format!("n{number}@h")));
        let needed = voters / 2 + 1;
        Facts {
            node: "n0@h".into(),
            has_leader: true,
            alive: names(alive),
            voters: Some(Voters {
                voters: names(voters),
                lost: Vec::new(),
                alive,
                needed,
                expected,
                tolerates: alive.saturating_sub(needed),
            }),
            ..Facts::default()
        }
    }

    fn titles(facts: &Facts) -> Vec<String> {
        facts.problems().into_iter().map(|it| it.title).collect()
    }

    #[test]
    fn missing_voters_are_a_problem_whether_they_died_or_left() {
        for (facts, expected) in [
            (cluster(1, 1, 1), vec![]),
            (cluster(3, 3, 3), vec![]),
            (cluster(3, 2, 3), vec!["Degraded: 1 voter down"]),
            (cluster(2, 2, 3), vec!["Degraded: 2 of 3 voters"]),
            (cluster(3, 3, 5), vec!["Degraded: 3 of 5 voters"]),
            (cluster(3, 1, 3), vec!["Quorum lost"]),
        ] {
            assert_eq!(titles(&facts), expected);
        }
        let advice = cluster(2, 2, 3).problems()[0].advice.lines();
        assert_eq!(advice[0], "No further voter may fail.");
    }

    #[test]
    fn each_kind_of_failure_has_its_reason() {
        let mut facts = cluster(3, 2, 3);
        facts.failing = Vec::from_iter((0..256).map(|id| failure(Kind::Ring, "carts", id)));
        facts.failing.push(failure(Kind::Child, "games", 7));
        facts.machines.push(("bank".into(), "badarith".into()));
        facts.failing.push(failure(Kind::StateMachine, "bank", 1));
        let problems = facts.problems();
        let rows = problems.iter().map(|it| {
            let (subject, reason) = &it.details[0];
            (it.title.as_str(), subject.as_str(), reason.as_deref())
        });
        assert_eq!(
            Vec::from_iter(rows),
            [
                (
                    "256 ring partitions failing",
                    "256 in carts, such as 0",
                    Some("carts is broken")
                ),
                ("1 child failing", "7 in games", Some("games is broken")),
                ("1 state machine failing", "bank on n0@h", Some("badarith")),
                ("Degraded: 1 voter down", "n2@h", None),
            ]
        );
    }

    #[test]
    fn failed_check_is_not_repeated_beside_its_cause() {
        let mut facts = cluster(3, 1, 3);
        facts.unhealthy = vec![HealthError::Minority.into(), HealthError::Overloaded.into()];
        facts.not_ready = Some(HealthError::Overloaded.into());
        assert_eq!(titles(&facts), ["Quorum lost", "Unhealthy"]);
        facts.has_left = true;
        assert_eq!(titles(&facts), ["Shutting down"]);
    }

    #[test]
    fn unreadable_states_get_their_reason_and_one_command() {
        let mut facts = cluster(3, 3, 3);
        facts.failing = Vec::from_iter((0..8).map(|id| failure(Kind::Ring, "\"carts\"", id)));
        facts.failing.iter_mut().for_each(|it| it.has_state = true);
        let [problem] = &facts.problems()[..] else {
            panic!("{facts:?}");
        };
        assert_eq!(
            problem.title,
            "8 ring partitions failing with their stored states"
        );
        let advice = problem.advice.lines();
        assert!(advice[0].contains("is broken"), "{advice:?}");
        assert_eq!(advice[2], "tiebeam discard n0@h carts --all");
    }

    #[test]
    fn absent_members_are_named_once() {
        let mut facts = cluster(3, 2, 3);
        facts.dead_listed = vec!["n2@h".into(), "web@h".into()];
        facts.unlinked = vec!["n1@h".into()];
        let problems = facts.problems();
        let rows = (problems.iter()).map(|it| format!("{}: {}", it.title, it.details[0].0));
        assert_eq!(
            Vec::from_iter(rows),
            [
                "Degraded: 1 voter down: n2@h",
                "1 member down: web@h",
                "1 link down: between n0@h and n1@h"
            ]
        );
    }

    #[test]
    fn outdated_voter_gets_only_the_advice_to_reset() {
        let mut facts = cluster(3, 2, 3);
        facts.outdated = vec!["n0@h".into()];
        assert_eq!(titles(&facts), ["This node needs a reset"]);
        let mut facts = cluster(3, 3, 3);
        facts.outdated = vec!["old@h".into()];
        assert_eq!(titles(&facts), ["1 node needs a reset"]);
    }
}
