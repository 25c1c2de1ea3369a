//! Decides when a replica may write a snapshot. A snapshot replaces the commands, so whatever its
//! writer's types drop is lost for all replicas. `lib/tiebeam/state_machine/writer.ex` is the
//! Elixir counterpart, and describes the labels by which a replica knows who wrote the state.
//! Both replay the test vectors in `machine_writer.txt`.

use std::collections::HashMap;
use std::time::Duration;

use tiebeam_wire::Term;

use super::log::Digest;

/// The labels of this host's replicas, and of the other's.
pub(super) const OWN: &str = "rust";
const OTHER: &str = "beam";

/// How long other nodes wait before writing a missing snapshot, plus jitter of up to the same
/// amount. Normally the node that sent the last command before the checkpoint writes it.
pub(super) const TAKEOVER_DELAY: Duration = Duration::from_secs(5);

/// When this replica writes a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// At a checkpoint after its own command, or if that command's node fails to.
    First,
    /// Once the replicas in the other language have had their time, or space runs low.
    Second,
    /// Likewise, but after all others. The replica loses data, but a new release may mean to.
    Last,
    /// Never, because the replica loses data of replicas in the other language.
    Never,
}

impl Priority {
    /// The priority after the snapshot with this id.
    pub(super) fn after_snapshot(id: &str, is_reproduced: bool) -> Self {
        match (id.split('-').nth(1), is_reproduced) {
            (Some(OWN), true) => Self::First,
            (_, true) => Self::Second,
            (Some(OTHER), false) => Self::Never,
            (_, false) => Self::Last,
        }
    }

    /// The priority for the first snapshot, given the key of the first batch. A BEAM member may
    /// have run a replica before that batch, which then goes first.
    pub(super) fn after_first_batch(key: &[u8], initial: Option<Digest>, has_beam: bool) -> Self {
        let key = String::from_utf8_lossy(key);
        let number = key.rsplit('/').next().unwrap_or_default();
        match number.split('-').collect::<Vec<_>>()[..] {
            [_, OTHER, digest] if initial.is_some_and(|own| hex(own) == digest) => Self::Second,
            [_, OTHER, _] => Self::Never,
            _ if has_beam => Self::Second,
            _ => Self::First,
        }
    }

    /// How long the replica awaits another's snapshot: longer than each higher priority, with its
    /// jitter and its write.
    pub(super) fn delay(self) -> Duration {
        match self {
            Self::First => TAKEOVER_DELAY,
            Self::Second => 3 * TAKEOVER_DELAY,
            Self::Last | Self::Never => 5 * TAKEOVER_DELAY,
        }
    }
}

/// The key suffix of a batch that may be the first.
pub(super) fn batch_label(initial: Digest) -> String {
    format!("-{OWN}-{}", hex(initial))
}

fn hex(digest: Digest) -> String {
    format!("{:032x}", u128::from_be_bytes(digest))
}

/// Whether `own` equals `stored`, except for keys that it adds to maps.
pub(super) fn preserves(stored: &Term, own: &Term) -> bool {
    let all = |stored: &[Term], own: &[Term]| {
        stored.len() == own.len() && stored.iter().zip(own).all(|(a, b)| preserves(a, b))
    };
    match (stored, own) {
        (Term::Map(stored), Term::Map(own)) => {
            let own: HashMap<_, _> = own.iter().collect();
            stored
                .iter()
                .all(|(key, value)| own.get(key).is_some_and(|own| preserves(value, own)))
        }
        (Term::Tuple(stored), Term::Tuple(own)) => all(stored, own),
        (Term::List(stored), Term::List(own)) => all(stored, own),
        _ => stored == own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(words: &[&str]) -> String {
        let name = |priority: Priority| format!("{priority:?}").to_lowercase();
        match *words {
            ["snapshot", id, reproduced] => {
                name(Priority::after_snapshot(id, reproduced == "true"))
            }
            ["batch", key, beam] => {
                let initial = Some([1; 16]);
                name(Priority::after_first_batch(
                    key.as_bytes(),
                    initial,
                    beam != "none",
                ))
            }
            ["delay", word] => {
                let all = [Priority::First, Priority::Second, Priority::Last];
                let priority = all.into_iter().find(|&priority| name(priority) == word);
                priority.unwrap().delay().as_millis().to_string()
            }
            ["preserves", stored, own] => {
                let term = |text| Term::parse(text).unwrap();
                preserves(&term(stored), &term(own)).to_string()
            }
            _ => panic!("invalid operation: {words:?}"),
        }
    }

    #[test]
    fn writer_matches_shared_vectors() {
        let vectors = include_str!("../../../tests/vectors/machine_writer.txt");
        crate::vectors::replay(vectors, step);
    }

    #[test]
    fn batch_label_has_the_form_of_the_vectors() {
        assert_eq!(batch_label([1; 16]), format!("-rust-{}", "01".repeat(16)));
    }
}
