//! Reads the settings that may come from environment variables. The rules are in [`Setting`].

#[cfg(feature = "store")]
use std::path::PathBuf;

use tiebeam_core::{Setting, SettingError};

use super::config::{ClusterConfig, ClusterError, Voters};
use crate::util::list::read_nodes;

impl ClusterConfig {
    /// Returns these settings as they were meant, for the node with this name.
    pub(in crate::cluster) fn read_settings(self, node: &str) -> Result<Self, ClusterError> {
        let config = self.read_values().map_err(ClusterError::Setting)?;
        let may_vote = match &config.voters {
            Voters::None => false,
            Voters::Named(voters) => voters.iter().any(|voter| voter == node),
            Voters::Expect(_) => !config.policy.declines_vote,
        };
        #[cfg(feature = "store")]
        if config.data_dir.is_some() {
            return Ok(config);
        }
        match may_vote && !config.allows_memory {
            true => Err(ClusterError::NoDataDir),
            false => Ok(config),
        }
    }

    fn read_values(mut self) -> Result<Self, SettingError> {
        let id = Setting::ClusterId.read(&self.cluster)?;
        self.cluster = id.unwrap_or_else(|| Self::default().cluster);
        self.policy.zone = Setting::Zone.read(&self.policy.zone.unwrap_or_default())?;
        self.join = read_nodes(&self.join)?;
        if let Voters::Named(names) = &mut self.voters {
            *names = read_nodes(names)?;
        }
        #[cfg(feature = "store")]
        if let Some(path) = self.data_dir.take() {
            let is_memory = path.to_str().is_some_and(Setting::is_memory);
            self.data_dir = read_data_dir(path)?;
            self.allows_memory |= is_memory;
        }
        Ok(self)
    }
}

/// A path that already holds a store is taken literally, however it looks.
#[cfg(feature = "store")]
fn read_data_dir(path: PathBuf) -> Result<Option<PathBuf>, SettingError> {
    let has_store = |file| !path.as_os_str().is_empty() && path.join(file).exists();
    let is_used = [tiebeam_store::FILE_NAME, "leadership.redb"]
        .into_iter()
        .any(has_store);
    let Some(text) = path.to_str().filter(|_| !is_used) else {
        return Ok(Some(path));
    };
    let home = std::env::home_dir();
    let home = home.as_ref().and_then(|home| home.to_str());
    Ok(Setting::DataDir { home }.read(text)?.map(PathBuf::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_meant_or_refused() {
        let config = ClusterConfig::lan().cluster_id("").zone("\"ams\"\r");
        let config = config.read_values().unwrap();
        assert_eq!(config.cluster, "default");
        assert_eq!(config.policy.zone.as_deref(), Some("ams"));
        for refused in [
            ClusterConfig::lan().cluster_id("shop\r"),
            ClusterConfig::lan().join(["a@h:4369"]),
            ClusterConfig::lan().voters(["a@h; b@h"]),
        ] {
            assert!(refused.read_values().is_err());
        }
    }

    #[cfg(feature = "store")]
    #[test]
    fn data_directory_is_trimmed_unless_it_holds_a_store() {
        let parent = tempfile::tempdir().unwrap();
        let meant = parent.path().join("data");
        let literal = PathBuf::from(format!("{} ", meant.display()));
        assert_eq!(read_data_dir("\"\"".into()), Ok(None));
        assert_eq!(read_data_dir(literal.clone()), Ok(Some(meant)));
        std::fs::create_dir_all(&literal).unwrap();
        std::fs::write(literal.join(tiebeam_store::FILE_NAME), "").unwrap();
        assert_eq!(read_data_dir(literal.clone()), Ok(Some(literal.clone())));
    }

    #[cfg(feature = "store")]
    #[test]
    fn only_a_node_that_may_vote_must_choose_its_storage() {
        let lan = ClusterConfig::lan;
        let data_dir = |config: ClusterConfig| match config.read_settings("a@h") {
            Err(ClusterError::NoDataDir) => None,
            read => Some(read.unwrap().data_dir),
        };
        for voter in [
            lan().expect(1),
            lan().expect_range(1..=3),
            lan().voters(["b@h, a@h"]),
        ] {
            assert_eq!(data_dir(voter.clone()), None);
            for empty in ["", " ", "\"\""] {
                assert_eq!(data_dir(voter.clone().data_dir(empty)), None);
            }
            for memory in [":memory:", "':memory:'\r"] {
                assert_eq!(data_dir(voter.clone().data_dir(memory)), Some(None));
            }
            assert_eq!(data_dir(voter.clone().in_memory()), Some(None));
            let both = voter.data_dir("data").in_memory();
            assert_eq!(data_dir(both), Some(Some("data".into())));
        }
        for other in [lan(), lan().expect(3).voter(false), lan().voters(["b@h"])] {
            assert_eq!(data_dir(other), Some(None));
        }
    }
}
