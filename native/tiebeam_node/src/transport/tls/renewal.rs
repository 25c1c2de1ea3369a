//! Certificates that are replaced on disk while the node runs: connections that are made later use the new ones.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use super::{Tls, TlsConfig, TlsError};
use crate::util::sync::{Mutex, MutexGuard};

/// The TLS settings of a node, which follow their files when these are replaced.
pub(crate) struct Renewal {
    config: TlsConfig,
    present: Mutex<Present>,
}

struct Present {
    tls: Arc<Tls>,
    /// The stamps of the files when they were last read.
    files: Vec<Option<Stamp>>,
}

/// The properties that tell a file from one that took its place or was written anew.
#[derive(PartialEq)]
struct Stamp {
    modified: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

impl Renewal {
    /// Reads the files.
    pub(crate) fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        // The stamps are taken before the files are read, so that a file that is written meanwhile is read again.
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

    /// Returns the settings for a new connection. Reads files that were replaced; while they are unusable, the old
    /// settings stay.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<Tls> {
        let renewal = Arc::clone(self);
        // A slow disk must not hold up a thread that serves connections.
        let looked = tokio::task::spawn_blocking(move || renewal.look()).await;
        looked.unwrap_or_else(|_| Arc::clone(&self.present().tls))
    }

    fn look(&self) -> Arc<Tls> {
        let mut present = self.present();
        let files = stamps(&self.config);
        if files != present.files {
            present.files = files;
            match Tls::load(&self.config) {
                Ok(tls) => {
                    present.tls = Arc::new(tls);
                    tracing::info!("new TLS files: connections from now on use them");
                }
                Err(error) => tracing::warn!(
                    "the new TLS files are of no use, so connections go on with the ones before: {error}"
                ),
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

/// Returns the stamp of a file, or `None` while there is no file.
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
