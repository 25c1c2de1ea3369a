//! Reads the settings that may come from environment variables. The rules are in [`Setting`].

#[cfg(feature = "store")]
use std::path::PathBuf;

use tiebeam_core::{Setting, SettingError};

use super::config::{ClusterConfig, Voters};
use crate::util::list::read_nodes;

impl ClusterConfig {
    /// Returns these settings as they were meant.
    pub(in crate::cluster) fn read_settings(mut self) -> Result<Self, SettingError> {
        let id = Setting::ClusterId.read(&self.cluster)?;
        self.cluster = id.unwrap_or_else(|| Self::default().cluster);
        self.policy.zone = Setting::Zone.read(&self.policy.zone.unwrap_or_default())?;
        self.join = read_nodes(&self.join)?;
        if let Voters::Named(names) = &mut self.voters {
            *names = read_nodes(names)?;
        }
        #[cfg(feature = "store")]
        if let Some(path) = self.data_dir.take() {
            self.data_dir = read_data_dir(path)?;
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
        let config = config.read_settings().unwrap();
        assert_eq!(config.cluster, "default");
        assert_eq!(config.policy.zone.as_deref(), Some("ams"));
        for refused in [
            ClusterConfig::lan().cluster_id("shop\r"),
            ClusterConfig::lan().join(["a@h:4369"]),
            ClusterConfig::lan().voters(["a@h; b@h"]),
        ] {
            assert!(refused.read_settings().is_err());
        }
    }

    #[cfg(feature = "store")]
    #[test]
    fn data_directory_is_trimmed_unless_it_holds_a_store() {
        let meant = std::env::temp_dir().join(format!("tiebeam_setting_{}", std::process::id()));
        let literal = PathBuf::from(format!("{} ", meant.display()));
        assert_eq!(read_data_dir("\"\"".into()), Ok(None));
        assert_eq!(read_data_dir(literal.clone()), Ok(Some(meant)));
        std::fs::create_dir_all(&literal).unwrap();
        std::fs::write(literal.join(tiebeam_store::FILE_NAME), "").unwrap();
        assert_eq!(read_data_dir(literal.clone()), Ok(Some(literal.clone())));
        std::fs::remove_dir_all(literal).unwrap();
    }
}
