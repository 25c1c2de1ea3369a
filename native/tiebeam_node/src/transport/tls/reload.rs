//! Certificate reloading: new connections use files that were replaced while the node is running.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use super::{Tls, TlsConfig, TlsError};
use crate::util::log::{info, warn};
use crate::util::sync::{Mutex, MutexGuard};

/// A TLS configuration that reloads when its files change.
pub(crate) struct ReloadingConfig {
    config: TlsConfig,
    present: Mutex<Present>,
}

struct Present {
    tls: Arc<Tls>,
    /// The stamps of the files when they were last read.
    files: Vec<Option<Stamp>>,
}

/// File metadata used to detect a replaced or rewritten file.
#[derive(PartialEq)]
struct Stamp {
    modified: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

impl ReloadingConfig {
    /// Reads the files.
    pub(crate) fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        // Take the stamps first, so that a file modified during loading is reloaded.
        let files = stamps(config);
        let tls = Arc::new(Tls::load(config)?);
        Ok(Self {
            config: config.clone(),
            present: Mutex::new(Present { tls, files }),
        })
    }

    /// Whether peers can dial this node.
    pub(crate) fn accepts(&self) -> bool {
        self.present().tls.accepts()
    }

    /// Returns the configuration for a new connection, reloading changed files. Keeps the old
    /// configuration while they are invalid.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<Tls> {
        let config = Arc::clone(self);
        // A slow disk must not block a thread that serves connections.
        let reloaded = tokio::task::spawn_blocking(move || config.reload_if_changed()).await;
        reloaded.unwrap_or_else(|_| Arc::clone(&self.present().tls))
    }

    fn reload_if_changed(&self) -> Arc<Tls> {
        let mut present = self.present();
        let files = stamps(&self.config);
        if files != present.files {
            present.files = files;
            match Tls::load(&self.config) {
                Ok(tls) => {
                    present.tls = Arc::new(tls);
                    info!("reloaded the TLS files for new connections");
                }
                Err(error) => {
                    warn!("failed to reload the TLS files, keeping the previous ones: {error}")
                }
            }
        }
        Arc::clone(&present.tls)
    }

    fn present(&self) -> MutexGuard<'_, Present> {
        self.present.lock()
    }
}

fn stamps(config: &TlsConfig) -> Vec<Option<Stamp>> {
    let identity = config.identity.iter().flat_map(|(pem, key)| [pem, key]);
    let files = std::iter::once(&config.ca).chain(identity);
    files.map(|path| stamp(path)).collect()
}

/// Returns the stamp of a file, or `None` if it is missing.
fn stamp(path: &Path) -> Option<Stamp> {
    let file = fs::metadata(path).ok()?;
    Some(Stamp {
        modified: file.modified().ok(),
        bytes: file.len(),
        #[cfg(unix)]
        inode: std::os::unix::fs::MetadataExt::ino(&file),
        #[cfg(not(unix))]
        inode: 0,
    })
}
