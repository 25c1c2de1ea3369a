//! Detects participants whose settings differ, without publishing the settings themselves.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Label, MAX_SLOTS, Policy};
use crate::hash::siphash;

/// One of the [`SharedSettings`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharedSetting {
    /// [`SharedSettings::is_eventual`].
    Consistency,
    /// [`SharedSettings::replicas`].
    Replicas,
    /// [`SharedSettings::followers`].
    Followers,
    /// The constraints of [`SharedSettings::policy`].
    Placement,
    /// [`SharedSettings::away_from`].
    AwayFrom,
    /// The rebalancing rules of [`SharedSettings::policy`].
    Rebalance,
}

impl SharedSetting {
    /// The settings in a digest, in order. Later versions may only append to this list.
    const ALL: [Self; 6] = [
        Self::Consistency,
        Self::Replicas,
        Self::Followers,
        Self::Placement,
        Self::AwayFrom,
        Self::Rebalance,
    ];

    /// Returns the name of the option.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Consistency => "consistency",
            Self::Replicas => "replicas",
            Self::Followers => "followers",
            Self::Placement => "placement",
            Self::AwayFrom => "away_from",
            Self::Rebalance => "rebalance",
        }
    }
}

/// Size of one setting's hash. A collision only hides a warning.
const HASH_BYTES: usize = 4;

/// The settings that all participants of a ring, pool or supervisor must share. The partition count
/// is published as it is, because callers need it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SharedSettings {
    /// Whether slots are held under registry names instead of Raft claims.
    pub is_eventual: bool,
    /// A pool's number of workers, or 0 if each node runs one. Always 0 for a ring.
    pub replicas: usize,
    /// The number of followers per slot.
    pub followers: usize,
    /// Placement constraints and rebalancing rules.
    pub policy: Policy,
    /// The encoded name of the pool or singleton to avoid, or empty.
    pub away_from: Vec<u8>,
}

impl SharedSettings {
    /// Returns a hash of each setting. Equivalent spellings have the same digest.
    pub fn digest(&self) -> Vec<u8> {
        let rebalance = self.policy.rebalance;
        let encoded: [Vec<u8>; SharedSetting::ALL.len()] = [
            numbers(&[self.is_eventual.into()]),
            numbers(&[self.replicas as u64]),
            numbers(&[self.followers as u64]),
            placement(&self.policy),
            self.away_from.clone(),
            numbers(&[
                rebalance.threshold.clamp(1, 2 * MAX_SLOTS) as u64,
                rebalance.max_concurrent.clamp(1, MAX_SLOTS) as u64,
                rebalance.cooldown.as_micros() / 1000,
            ]),
        ];
        let hash = |bytes: &Vec<u8>| (siphash(bytes) as u32).to_be_bytes();
        encoded.iter().flat_map(hash).collect()
    }

    /// Names the settings in which two digests differ. Skips those that either digest lacks.
    pub fn differences(own: &[u8], other: &[u8]) -> impl Iterator<Item = SharedSetting> {
        let pairs = own
            .chunks_exact(HASH_BYTES)
            .zip(other.chunks_exact(HASH_BYTES));
        let differs = |(name, (own, other))| (own != other).then_some(name);
        SharedSetting::ALL
            .into_iter()
            .zip(pairs)
            .filter_map(differs)
    }
}

fn numbers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|it| it.to_be_bytes()).collect()
}

fn placement(policy: &Policy) -> Vec<u8> {
    let mut bytes = numbers(&[policy.on.is_some().into()]);
    let mut put = |tag: u64, text: &[u8]| {
        bytes.extend(numbers(&[tag, text.len() as u64]));
        bytes.extend(text);
    };
    for node in policy.on.iter().flatten() {
        put(0, node.as_str().as_bytes());
    }
    for (tag, labels) in (1..).zip([&policy.label, &policy.avoid, &policy.prefer]) {
        for (key, value) in labels.iter().collect::<BTreeSet<&Label>>() {
            put(tag, key);
            put(tag, value);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(change: impl FnOnce(&mut SharedSettings)) -> Vec<&'static str> {
        let mut other = SharedSettings::default();
        let own = other.digest();
        change(&mut other);
        let other = other.digest();
        SharedSettings::differences(&own, &other)
            .map(SharedSetting::as_str)
            .collect()
    }

    fn label(value: &str) -> Label {
        (b"zone".to_vec(), value.into())
    }

    #[test]
    fn each_setting_is_named() {
        assert_eq!(differences(|it| it.is_eventual = true), ["consistency"]);
        assert_eq!(differences(|it| it.replicas = 2), ["replicas"]);
        assert_eq!(differences(|it| it.followers = 1), ["followers"]);
        assert_eq!(differences(|it| it.away_from.push(1)), ["away_from"]);
        let nowhere = |it: &mut SharedSettings| it.policy.on = Some(BTreeSet::new());
        assert_eq!(differences(nowhere), ["placement"]);
        let tolerant = |it: &mut SharedSettings| it.policy.rebalance.threshold = 2;
        assert_eq!(differences(tolerant), ["rebalance"]);
    }

    #[test]
    fn equivalent_settings_agree() {
        assert!(differences(|it| it.policy.rebalance.threshold = 0).is_empty());
        assert!(differences(|it| it.policy.rebalance.max_concurrent = usize::MAX).is_empty());
        let [mut one, mut other] = [Policy::default(), Policy::default()];
        one.label = [label("a"), label("b")].into();
        other.label = [label("b"), label("a")].into();
        assert_eq!(placement(&one), placement(&other));
        other.avoid = core::mem::take(&mut other.label);
        assert_ne!(placement(&one), placement(&other));
    }

    #[test]
    fn unknown_settings_are_skipped() {
        let own = SharedSettings::default().digest();
        let longer = [&own[..], &[1; HASH_BYTES]].concat();
        for other in [&longer[..], &own[..HASH_BYTES + 1], &[]] {
            assert_eq!(SharedSettings::differences(&own, other).count(), 0);
        }
    }
}
