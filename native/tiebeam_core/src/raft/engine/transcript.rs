//! Formats Raft messages for the simulator's transcripts.
//!
//! Available only with the Cargo feature `mutants`, which only the simulator enables. Not part of
//! the public API.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::codec;
use super::configuration::Configuration;
use super::entry::{Entry, MemberId, Payload};
use super::message::{Cause, Message};

/// Describes a message, or its decoding error.
pub fn describe(bytes: &[u8]) -> String {
    let packet = match codec::decode(bytes) {
        Ok(packet) => packet,
        Err(error) => return error.to_string(),
    };
    let description = match packet.message {
        Message::RequestVote {
            pre,
            last,
            last_term,
            cause,
        } => {
            let reason = match cause {
                Cause::Silence => "",
                Cause::Transfer => ", as its leader asked",
                Cause::Released => ", as its leader asked that gave up its lease",
            };
            let poll = if pre { "PreVote?" } else { "Vote?" };
            format!("{poll} log ends {last}/{last_term}{reason}")
        }
        Message::Vote {
            pre,
            granted,
            early,
        } => {
            let vote = if pre { "PreVote" } else { "Vote" };
            let reply = if granted { "yes" } else { "no" };
            let early = if early { ", a lease may hold" } else { "" };
            format!("{vote} {reply}{early}")
        }
        Message::Append {
            round,
            previous,
            previous_term,
            commit,
            entries,
        } => {
            let entries: Vec<String> = entries.iter().map(describe_entry).collect();
            format!(
                "Append #{round} after {previous}/{previous_term} commit {commit} [{}]",
                entries.join(", ")
            )
        }
        Message::Accepted { round, matched } => format!("Accepted #{round} up to {matched}"),
        Message::Rejected {
            round,
            previous,
            hint,
            hint_term,
        } => format!("Rejected #{round} after {previous}, try {hint}/{hint_term}"),
        Message::TimeoutNow { .. } => "TimeoutNow".to_string(),
        Message::Chunk { round, chunk } => {
            format!(
                "Snapshot #{round} of {}/{} from byte {}",
                chunk.index, chunk.term, chunk.offset
            )
        }
        Message::Received {
            round,
            index,
            bytes,
        } => format!("Received #{round} {bytes} bytes of snapshot {index}"),
    };
    format!(
        "{}->{} term {} {description}",
        packet.from, packet.to, packet.term
    )
}

/// Describes an entry: its index, its term and its content.
pub fn describe_entry(entry: &Entry) -> String {
    let description = match &entry.payload {
        Payload::Noop => "noop".to_string(),
        Payload::Command(bytes) => format!("{:?}", String::from_utf8_lossy(bytes)),
        Payload::Configuration(configuration) => describe_members(configuration),
    };
    format!("{}/{} {description}", entry.index, entry.term)
}

/// Lists the voters, the outgoing voters and the learners.
pub fn describe_members(configuration: &Configuration) -> String {
    let list = |members: Vec<MemberId>| {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        members.join(" ")
    };
    let mut text = format!("voters({})", list(configuration.voters().collect()));
    if configuration.is_joint() {
        let outgoing = list(configuration.outgoing().collect());
        text.push_str(&format!("&&({outgoing})"));
    }
    let learners = list(configuration.learners().collect());
    if !learners.is_empty() {
        text.push_str(&format!(" learners({learners})"));
    }
    text
}
