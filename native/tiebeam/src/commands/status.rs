//! `tiebeam status`: prints what a member's status page shows in its header.

use serde::Deserialize;
use serde_json::Value;
use tiebeam_node::Term;

use crate::arguments::MembersArguments;
use crate::escape::plain;
use crate::failure::Failure;
use crate::{client, member, registry};

/// How deep the status is nested, with room for later releases.
const MAX_DEPTH: usize = 16;

#[derive(Deserialize)]
struct Status {
    node: String,
    cluster: Cluster,
    problems: Vec<Problem>,
}

#[derive(Deserialize)]
struct Cluster {
    health: Health,
    leader: Option<String>,
    quorum: Option<Quorum>,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Health {
    troubles: Vec<String>,
}

#[derive(Deserialize)]
struct Quorum {
    voters: Vec<String>,
    alive: usize,
    needed: usize,
}

#[derive(Deserialize)]
struct Member {
    status: String,
}

#[derive(Deserialize)]
struct Problem {
    severity: String,
    title: String,
    details: Vec<Detail>,
    advice: Vec<String>,
}

#[derive(Deserialize)]
struct Detail {
    subject: String,
    reason: Option<String>,
}

pub(crate) async fn run(arguments: MembersArguments) -> Result<(), Failure> {
    let MembersArguments { member, json } = arguments;
    let reply = member::call(&member, Term::atom("status")).await?;
    let unexpected = || registry::unexpected(&member.node, &reply);
    let document = to_json(&reply, MAX_DEPTH).ok_or_else(unexpected)?;
    let status = Status::deserialize(&document).map_err(|_| unexpected())?;
    match json {
        true => client::print_json(&document)?,
        false => client::print(format_args!("{}", status.lines().join("\n")))?,
    }
    match status.cluster.health.troubles.is_empty() {
        true => Ok(()),
        false => Err(Failure::silent()),
    }
}

impl Status {
    /// `Tiebeam.Status.print` lays the problems out alike.
    fn lines(&self) -> Vec<String> {
        let cluster = &self.cluster;
        let headline = self.problems.first().map_or("Healthy", |it| &it.title);
        let passes = cluster.health.troubles.is_empty();
        let alive = cluster.members.iter().filter(|it| it.status == "alive");
        let mut lines = vec![
            format!("node     {}", self.node),
            format!("status   {headline}"),
            format!("/health  {}", if passes { "passes" } else { "fails" }),
            format!("members  {} alive", alive.count()),
        ];
        if let Some(Quorum {
            voters,
            alive,
            needed,
        }) = &cluster.quorum
        {
            let (count, leader) = (voters.len(), cluster.leader.as_deref().unwrap_or("none"));
            lines.push(format!("leader   {leader}"));
            lines.push(format!(
                "voters   {alive} of {count} alive, {needed} needed"
            ));
        }
        for problem in &self.problems {
            lines.extend([
                String::new(),
                format!("{}: {}", problem.severity, problem.title),
            ]);
            lines.extend(problem.details.iter().map(|detail| match &detail.reason {
                Some(reason) => format!("  {}: {reason}", detail.subject),
                None => format!("  {}", detail.subject),
            }));
            lines.extend(problem.advice.iter().map(|line| format!("  {line}")));
        }
        lines.iter().map(|line| plain(line).into_owned()).collect()
    }
}

/// Converts a term as the member does for `/status`.
fn to_json(term: &Term, depth: usize) -> Option<Value> {
    let inner = |term| to_json(term, depth.checked_sub(1)?);
    Some(match term {
        Term::Atom(atom) => match atom.as_str() {
            "nil" => Value::Null,
            word @ ("true" | "false") => (word == "true").into(),
            text => text.into(),
        },
        Term::Binary(text) => String::from_utf8_lossy(text.as_slice()).into(),
        Term::List(items) => items.iter().map(inner).collect::<Option<_>>()?,
        Term::Map(map) => {
            let pair = |(key, value)| Some((inner(key)?.as_str()?.to_owned(), inner(value)?));
            Value::Object(map.iter().map(pair).collect::<Option<_>>()?)
        }
        number => tiebeam_node::from_term(number).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_print_as_text_with_their_remedies() {
        let reply = r#"#{node => a@h, uptime => 1.5,
            cluster => #{health => #{troubles => []}, leader => nil, quorum => nil, members => []},
            problems => [#{severity => error, title => <<"1 child failing">>, advice => [<<"Fix it.">>],
                           details => [#{subject => <<"7">>, reason => <<"a\e[2J">>}]}]}"#;
        let document = to_json(&Term::parse(reply).unwrap(), MAX_DEPTH).unwrap();
        assert_eq!(document["uptime"], 1.5);
        let lines = Status::deserialize(&document).unwrap().lines();
        assert_eq!(lines[1], "status   1 child failing");
        assert_eq!(
            lines[5..],
            ["error: 1 child failing", r"  7: a\u{1b}[2J", "  Fix it."]
        );
    }
}
