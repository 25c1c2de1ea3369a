//! Decides when a replica may write a snapshot. A snapshot replaces the commands, so whatever its
//! writer's types drop is lost for all replicas. `lib/tiebeam/state_machine/writer.ex` is the
//! Elixir counterpart, and describes the labels by which a replica knows who wrote the state.

use std::collections::HashMap;

use tiebeam_wire::Term;

use super::log::Digest;

/// The labels of this host's replicas, and of the other's.
pub(super) const OWN: &str = "rust";
const OTHER: &str = "beam";

/// When this replica writes a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// At a checkpoint after its own command, or if that command's node fails to.
    First,
    /// Once the replicas in the other language have had their time, or space runs low.
    Second,
    /// Likewise, but after all others. The replica loses data, but a new release may mean to.
    Last,
    /// Never, because the replica loses data of replicas in the other language.
    Never,
}

impl Turn {
    /// The turn after the snapshot with this id.
    pub(super) fn after_snapshot(id: &str, is_reproduced: bool) -> Self {
        match (id.split('-').nth(1), is_reproduced) {
            (Some(OWN), true) => Self::First,
            (_, true) => Self::Second,
            (Some(OTHER), false) => Self::Never,
            (_, false) => Self::Last,
        }
    }

    /// The turn for the first snapshot, given the key of the first batch. A BEAM member may run a
    /// replica that has sent no command yet.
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

    #[test]
    fn turn_follows_the_labels() {
        for (id, turns) in [
            ("1-rust", [Turn::First, Turn::Last]),
            ("1-beam", [Turn::Second, Turn::Never]),
            ("1", [Turn::Second, Turn::Last]),
        ] {
            assert_eq!(
                [true, false].map(|is_reproduced| Turn::after_snapshot(id, is_reproduced)),
                turns,
                "{id}"
            );
        }
        for (label, turns) in [
            (String::new(), [Turn::First, Turn::Second]),
            (batch_label([2; 16]), [Turn::First, Turn::Second]),
            (format!("-beam-{}", "01".repeat(16)), [Turn::Second; 2]),
            (format!("-beam-{}", "02".repeat(16)), [Turn::Never; 2]),
        ] {
            let key = format!("tiebeam/machine/a-b/c/1/0{label}");
            let turn = |has_beam| Turn::after_first_batch(key.as_bytes(), Some([1; 16]), has_beam);
            assert_eq!([false, true].map(turn), turns, "{key}");
        }
    }

    #[test]
    fn only_added_keys_preserve_a_state() {
        let stored = Term::parse("{[#{a => 1}, 2]}").unwrap();
        for (own, expected) in [
            ("{[#{a => 1, b => 0}, 2]}", true),
            ("{[#{b => 1}, 2]}", false),
            ("{[#{a => 1.0}, 2]}", false),
            ("{[2, #{a => 1}]}", false),
            ("{[#{a => 1}]}", false),
            ("[[#{a => 1}, 2]]", false),
        ] {
            assert_eq!(
                preserves(&stored, &Term::parse(own).unwrap()),
                expected,
                "{own}"
            );
        }
    }
}
