//! Unit tests of the membership rules, on a virtual clock.

mod chaos;
mod disconnect;
mod hello;
mod multi_node;
mod net;
mod node;
mod rules;
mod verdicts;

use alloc::string::String;

use super::*;

fn name(text: &str) -> NodeName {
    NodeName::parse(text).unwrap()
}

/// A notice about a member as a short text, for example `up b@h#1`.
fn format_notice(notice: &Notice) -> Option<String> {
    let (change, member) = match notice {
        Notice::Up(member) => ("up", member),
        Notice::Down(member) => ("down", member),
        Notice::Left(member) => ("left", member),
        Notice::Refreshed(member) => ("refreshed", member),
        Notice::Suspect(member) => ("suspect", member),
        Notice::Recovered(member) => ("recovered", member),
        Notice::Updated(member) => ("updated", member),
        Notice::Forgotten(member) => ("forgotten", member),
        Notice::Contested { member, reason } => {
            return Some(std::format!("contested {}: {reason}", member.node));
        }
        Notice::Conflict { kept, refused } => {
            return Some(std::format!(
                "conflict {}#{} {refused}",
                kept.node,
                kept.creation
            ));
        }
        Notice::Refused { node, cluster } => {
            return Some(std::format!("refused {node} of {cluster}"));
        }
        Notice::Ignored { from, why } => return Some(std::format!("ignored {from}: {why}")),
        Notice::Broadcast { from, bytes } => {
            return Some(std::format!("broadcast {from}: {}", bytes.escape_ascii()));
        }
        Notice::Stalled { .. } => return Some("stalled".into()),
        Notice::Health { .. } => return None,
    };
    Some(std::format!("{change} {}#{}", member.node, member.creation))
}
