//! What a replica logs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::{Discriminant, discriminant};

use super::effect::{Effect, Effects};
use super::settings::Settings;
use crate::membership::Kind;
use crate::time::{Duration, Instant};

/// Each kind of diagnostic is logged once in this time, because most recur with each snapshot.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) enum Diagnostic {
    /// The state differed from the snapshot after this many commands.
    Diverged(u64),
    /// The replica had no checkpoint for the snapshot after this many commands.
    UnexpectedSnapshot(u64),
    /// The replica cannot reproduce the stored state.
    Lossy,
    /// The replica cannot load the snapshot, for this reason.
    Unreadable(String),
    /// The command at this revision and index cannot be applied, for this reason.
    Halted(u64, usize, String),
    /// The replica had applied the batch at this revision, which was then withdrawn.
    Withdrawn(u64),
    /// The state cannot be encoded, for this reason.
    Unencodable(String),
    /// The state has this size, which is too large for a snapshot.
    Oversized(usize),
    /// A snapshot was not written, for this reason.
    WriteFailed(String),
}

impl Diagnostic {
    pub(super) fn text(&self, settings: &Settings) -> String {
        let name = String::from_utf8_lossy(&settings.name);
        let (iteration, option) = match settings.kind {
            Kind::Rust => (
                "the iteration order of a map or set differs between nodes, so iterate a BTreeMap \
                 or BTreeSet instead of a HashMap or HashSet, and sort a map's keys in Elixir",
                "allow_data_loss(true)",
            ),
            Kind::Beam | Kind::Plain => (
                "the order of a map's keys differs between nodes, so sort a map or MapSet before \
                 iterating it",
                "allow_data_loss: true",
            ),
        };
        match self {
            Self::Diverged(count) => format!(
                "state machine {name} diverged from the snapshot after {count} commands, and \
                 reloads it; unless a deploy is changing the state, check that all nodes run the \
                 same code, and that commands are deterministic: {iteration}"
            ),
            Self::UnexpectedSnapshot(count) => format!(
                "state machine {name} reloads, because this replica expected no snapshot after \
                 {count} commands; check that snapshot_every is the same on all nodes"
            ),
            Self::Lossy if settings.allow_data_loss => format!(
                "this replica of state machine {name} cannot reproduce the stored state, and \
                 overwrites its snapshot if no other replica writes one, as `{option}` permits"
            ),
            Self::Lossy => format!(
                "this replica of state machine {name} cannot reproduce the stored state, and \
                 writes no snapshot, so commands will be rejected unless another replica does; \
                 keep the whole state, or set `{option}` if this release is meant to drop or \
                 change data"
            ),
            Self::Unreadable(reason) => format!(
                "failed to load the snapshot of state machine {name}: {reason}; this replica \
                 rejects requests until it can load a later one, so deploy a release that can read \
                 the state, or restore a backup"
            ),
            // The reason comes last, because the status truncates long errors.
            Self::Halted(revision, index, reason) => format!(
                "state machine {name} has halted at revision {revision}: if any release has applied \
                 this command, deploy or roll back to it; otherwise run `tiebeam withdraw {} \
                 {revision} {index}`; {reason}",
                settings.node
            ),
            Self::Withdrawn(revision) => format!(
                "state machine {name} reloads, because this replica has applied the commands at \
                 revision {revision}, which were then withdrawn; unless a deploy is under way, check \
                 that all nodes run the same code"
            ),
            Self::Unencodable(reason) => format!(
                "state machine {name} gets no snapshot: {reason}; it keeps its commands, and rejects \
                 new ones once they fill its log"
            ),
            Self::Oversized(bytes) => format!(
                "state machine {name} is too large for a snapshot: {bytes} bytes, the limit is {}; \
                 commands that do not shrink it will soon be rejected",
                settings.limits.state
            ),
            Self::WriteFailed(reason) => {
                format!("failed to write a snapshot of state machine {name}, will retry: {reason}")
            }
        }
    }

    fn is_error(&self, settings: &Settings) -> bool {
        match self {
            Self::Diverged(_)
            | Self::Unreadable(_)
            | Self::Halted(..)
            | Self::Unencodable(_)
            | Self::Oversized(_) => true,
            Self::Lossy => !settings.allow_data_loss,
            Self::UnexpectedSnapshot(_) | Self::Withdrawn(_) | Self::WriteFailed(_) => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    /// The kinds that were logged recently, and when they may be logged again.
    quiet: Vec<(Discriminant<Diagnostic>, Instant)>,
    pub(super) last: Option<String>,
}

impl Diagnostics {
    pub(super) fn report<C, Q, E>(
        &mut self,
        now: Instant,
        diagnostic: &Diagnostic,
        settings: &Settings,
        effects: &mut Effects<C, Q, E>,
    ) {
        let kind = discriminant(diagnostic);
        let text = self.last.insert(diagnostic.text(settings));
        self.quiet.retain(|(_, until)| now < *until);
        if self.quiet.iter().all(|(quiet, _)| *quiet != kind) {
            self.quiet.push((kind, now + QUIET));
            effects.push(match diagnostic.is_error(settings) {
                true => Effect::Error(text.clone()),
                false => Effect::Warn(text.clone()),
            });
        }
    }
}
