//! Watches the node's secret file and reloads it when it changes, so that a cluster's secret can be rotated
//! without a restart.

use std::fs;
use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::sleep;

use super::node::Node;
use crate::config::Settings;
use crate::credential::{CredentialSource, NodeCredential};
use crate::exit::Failure;

/// Interval between checks of whether the secret file has changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A file's modification time, size and inode, used to detect changes. The inode reveals a swapped symbolic
/// link, which is how Kubernetes updates secrets.
pub(super) type Fingerprint = (Option<SystemTime>, u64, u64);

pub(super) fn fingerprint(path: &Path) -> Option<Fingerprint> {
    let file = fs::metadata(path).ok()?;
    Some((file.modified().ok(), file.len(), file.ino()))
}

/// Watches the file from which the node's secrets are loaded.
pub(super) struct SecretFile {
    source: CredentialSource,
    /// The fingerprint of the file when it was last read.
    last_read: Option<Fingerprint>,
    /// The error of the last read, if it failed.
    failure: Option<String>,
    reload: Arc<Notify>,
}

impl SecretFile {
    /// Reads the node's credential at startup. Also returns a warning about the file's permissions, if there
    /// is one.
    pub(super) fn open(settings: &Settings) -> Result<(Self, NodeCredential, Option<String>), Failure> {
        let source = CredentialSource::of(settings);
        let last_read = source.file().and_then(fingerprint);
        let (credential, warning) = source.read()?;
        Ok((Self { source, last_read, failure: None, reload: Arc::default() }, credential, warning))
    }

    /// Returns a handle that triggers an immediate reload of the file.
    pub(super) fn reload_trigger(&self) -> Arc<Notify> {
        self.reload.clone()
    }

    /// Reloads the secret file whenever it changes. If loading fails, the node keeps its current secrets and
    /// retries every second, even if the file appears unchanged. The retries are needed because a repair such
    /// as `chown` does not change the file's [`Fingerprint`].
    pub(super) async fn follow(mut self, node: &Node) -> ! {
        let Some(path) = self.source.file().map(Path::to_owned) else { pending::<!>().await };
        let mut seen = self.last_read;
        loop {
            tokio::select! {
                biased;
                // An explicit reload logs its failure even if that is the same as before.
                () = self.reload.notified() => self.failure = None,
                () = sleep(POLL_INTERVAL) => {
                    // Wait until the file stops changing, because it may still be being written.
                    let before = std::mem::replace(&mut seen, fingerprint(&path));
                    if seen != before || (seen == self.last_read && self.failure.is_none()) {
                        continue;
                    }
                }
            }
            self.last_read = fingerprint(&path);
            seen = self.last_read;
            self.load(node, &path);
        }
    }

    fn load(&mut self, node: &Node, path: &Path) {
        let loaded = self.source.shared().and_then(|(credential, warning)| {
            let changed = node.change_secrets(&credential);
            changed.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
            Ok((credential.secrets(), warning))
        });
        let former = std::mem::replace(&mut self.failure, loaded.as_ref().err().map(Failure::to_string));
        match loaded {
            Ok((secrets, warning)) => {
                let file = path.display();
                tracing::info!(%file, secrets, "reloaded the secret file");
                if let Some(warning) = warning {
                    tracing::warn!("{warning}");
                }
            }
            Err(_) if self.failure == former => {}
            Err(failure) => {
                tracing::error!(
                    "cannot reload the secret file, so the node keeps its current secrets: {failure}"
                );
                node.note_unread_secrets(&format!(
                    "cannot reload the changed secret file, so the node keeps its current secrets: {failure}"
                ));
            }
        }
    }
}
