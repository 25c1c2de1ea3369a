//! `tiebeam voters`: lists and changes the Raft group's membership, through any member.

use serde::{Deserialize, Serialize};
use tiebeam_node::wire::handshake::NodeName;
use tiebeam_node::{Atom, Term};

use crate::arguments::VotersArguments;
use crate::commands::leader;
use crate::failure::Failure;
use crate::{client, member, registry, table};

/// A member of the Raft group.
#[derive(Debug, Deserialize, Serialize)]
struct Row {
    node: String,
    voter: bool,
    /// Whether the leader has heard from it recently. Only the leader reports this and `matched`.
    heard: Option<bool>,
    /// Highest log index replicated to the member.
    matched: Option<u64>,
}

#[derive(Serialize)]
struct Done {
    /// Log index of the membership change.
    entry: u64,
}

pub(crate) async fn run(arguments: VotersArguments) -> Result<(), Failure> {
    let VotersArguments {
        member,
        add,
        remove,
        force_new_cluster,
        advance_tokens,
        json,
    } = arguments;
    let (request, done) = match (add, remove) {
        (Some(node), _) => (change("add_voter", &node)?, format!("{node} is a voter")),
        (_, Some(node)) => (
            change("remove_voter", &node)?,
            format!("{node} is not a voter"),
        ),
        _ if force_new_cluster => {
            let done = format!(
                "{} bootstrapped a new Raft group as its only voter",
                member.node
            );
            (Term::atom("force_new_cluster"), done)
        }
        _ if advance_tokens => {
            let done = "all further tokens are above the clock".to_owned();
            (Term::atom("advance_tokens"), done)
        }
        _ => (Term::atom("voters"), String::new()),
    };
    let reply = member::call(&member, request).await?;
    let unexpected = || registry::unexpected(&member.node, &reply);
    let reply = match reply.as_tuple() {
        Some([ok, reply]) if ok.is_atom("ok") => reply,
        Some([error, reason]) if error.is_atom("error") => {
            return Err(refused(&member.node, reason));
        }
        _ => return Err(unexpected()),
    };
    if let Some(entry) = reply.as_integer() {
        let entry = u64::try_from(entry).map_err(|_| unexpected())?;
        return match json {
            true => client::print_json(&Done { entry }),
            false => client::print(format_args!("{done}")),
        };
    }
    let mut rows: Vec<Row> = tiebeam_node::from_term(reply)?;
    rows.sort_by(|a, b| (b.voter, &a.node).cmp(&(a.voter, &b.node)));
    match json {
        true => client::print_json(&rows),
        false => client::print(format_args!("{}", table(&rows))),
    }
}

fn change(operation: &'static str, node: &str) -> Result<Term, Failure> {
    let node = NodeName::parse(node).map_err(Failure::usage)?;
    let node = Atom::new(node.as_str())?;
    Ok(Term::tuple([Term::atom(operation), Term::from(node)]))
}

/// Converts an error reason into a message with a remedy.
fn refused(target: &str, reason: &Term) -> Failure {
    let reason = match reason.as_tuple() {
        Some([tag, Term::Atom(node)]) if tag.is_atom("no_member") => format!(
            "{} is not in the Raft group; start it with --voters and connect it",
            node.as_str()
        ),
        Some([tag, Term::Binary(text)]) if tag.is_atom("invalid") || tag.is_atom("refused") => {
            String::from_utf8_lossy(text.as_slice()).into_owned()
        }
        _ if reason.is_atom("unknown") => {
            "timed out, but the change may still be applied; list the voters to check".to_owned()
        }
        _ => leader::refusal(reason)
            .unwrap_or_else(|| format!("failed to change the voters: {reason}")),
    };
    Failure::new(format!("{target}: {reason}"))
}

fn table(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let format_bool = |yes| if yes { "yes" } else { "no" }.to_owned();
        let unknown = || "-".to_owned();
        [
            row.node.clone(),
            format_bool(row.voter),
            row.heard.map_or_else(unknown, format_bool),
            row.matched.map_or_else(unknown, |entry| entry.to_string()),
        ]
    };
    table::table(["NODE", "VOTES", "HEARD", "LOG"], rows.iter().map(cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_members_print_as_table() {
        let reply = Term::parse(
            "[#{node => a@h, member => 7, voter => true, heard => true, matched => 12}, #{node => \
             b@h, member => 9, voter => false, heard => nil, matched => nil}]",
        );
        let rows: Vec<Row> = tiebeam_node::from_term(&reply.unwrap()).unwrap();
        assert_eq!(
            table(&rows),
            "NODE  VOTES  HEARD  LOG\n\
             a@h   yes    yes    12\n\
             b@h   no     -      -"
        );
    }
}
