//! Logs the settings that must be the same on all participants, and are not.

use std::collections::BTreeSet;

use tiebeam_core::placement::reconciler::Sharing;
use tiebeam_core::placement::{SharedSetting, SharedSettings};
use tiebeam_wire::Term;

use super::spec::{Spec, SpecKind};
use crate::util::log::warn;

/// The metadata key of a participant's [`SharedSettings::digest`].
pub(crate) const SETTINGS: &str = "settings";

/// The settings that differed at the last check.
#[derive(Default)]
pub(crate) struct Mismatches(BTreeSet<SharedSetting>);

impl Mismatches {
    /// Reads the local tables, and logs each setting that has begun to differ.
    pub(crate) fn check(&mut self, spec: &Spec) {
        let differing = spec.differing_settings();
        for setting in differing.difference(&self.0) {
            warn!(
                "the setting `{}` of the {} differs between nodes; use the same on all",
                setting.as_str(),
                spec.label()
            );
        }
        self.0 = differing;
    }
}

impl Spec {
    pub(crate) fn settings_digest(&self) -> Vec<u8> {
        let mut settings = SharedSettings::default();
        if self.kind == SpecKind::Pool && self.sharing == Sharing::Spread {
            settings.replicas = self.slots as usize;
        }
        settings.followers = self.followers;
        settings.policy = self.policy.clone();
        if let Some(name) = &self.anti_affinity {
            settings.away_from = name.bytes().to_vec();
        }
        settings.digest()
    }

    fn differing_settings(&self) -> BTreeSet<SharedSetting> {
        let mut differing = BTreeSet::new();
        if self.is_eventual() {
            differing.extend(
                self.has_strong_holder()
                    .then_some(SharedSetting::Consistency),
            );
            return differing;
        }
        let own = self.settings_digest();
        for (_pid, meta) in self.participant_metadata() {
            if let Some(other) = meta.get_atom(SETTINGS).and_then(Term::as_binary) {
                differing.extend(SharedSettings::differences(&own, other));
            }
        }
        differing
    }
}
