//! The file with the secrets of a node, which an agent reads again when it changes: so a cluster gets another secret without a restart.

use std::convert::Infallible;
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
use crate::credential::{CredentialSource, Proof};
use crate::exit::Failure;

/// How often the agent looks whether the file is another one.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// What tells a file from the one that was there before. Behind a link that is swapped, as Kubernetes does, there is another file.
pub(super) type Mark = (Option<SystemTime>, u64, u64);

pub(super) fn mark(path: &Path) -> Option<Mark> {
    let file = fs::metadata(path).ok()?;
    Some((file.modified().ok(), file.len(), file.ino()))
}

/// Where the node's secrets are.
pub(super) struct SecretFile {
    source: CredentialSource,
    /// The file that was read last.
    read: Option<Mark>,
    /// Why the last read failed, if it did.
    failure: Option<String>,
    again: Arc<Notify>,
}

impl SecretFile {
    /// Reads what the node proves itself with at its start, and a word of warning.
    pub(super) fn open(settings: &Settings) -> Result<(Self, Proof, Option<String>), Failure> {
        let source = CredentialSource::of(settings);
        let read = source.file().and_then(mark);
        let (proof, warning) = source.read()?;
        Ok((Self { source, read, failure: None, again: Arc::default() }, proof, warning))
    }

    /// Lets the file be read again at once.
    pub(super) fn again(&self) -> Arc<Notify> {
        self.again.clone()
    }

    /// Loads the file whenever it changes. After a failure the node keeps its secrets, and the read is retried every second: a repair
    /// such as `chown` does not change the file's [`Mark`].
    pub(super) async fn follow(mut self, node: &Node) -> Infallible {
        let Some(path) = self.source.file().map(Path::to_owned) else { return pending().await };
        let mut seen = self.read;
        loop {
            tokio::select! {
                biased;
                // An explicit reload logs its failure even if that is the same as before.
                () = self.again.notified() => self.failure = None,
                () = sleep(LOOK_PAUSE) => {
                    // A file that is still being written is left until it stays as it is.
                    let before = std::mem::replace(&mut seen, mark(&path));
                    if seen != before || (seen == self.read && self.failure.is_none()) {
                        continue;
                    }
                }
            }
            self.read = mark(&path);
            seen = self.read;
            self.take(node, &path);
        }
    }

    fn take(&mut self, node: &Node, path: &Path) {
        let taken = self.source.shared().and_then(|(credential, warning)| {
            let changed = node.change_secrets(&credential);
            changed.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
            Ok((credential.secrets(), warning))
        });
        let former = std::mem::replace(&mut self.failure, taken.as_ref().err().map(Failure::to_string));
        match taken {
            Ok((secrets, warning)) => {
                let file = path.display();
                tracing::info!(%file, secrets, "the file of the secret was read again, and counts from now on");
                if let Some(warning) = warning {
                    tracing::warn!("{warning}");
                }
            }
            Err(_) if self.failure == former => {}
            Err(failure) => {
                tracing::error!("the node goes on with the secrets that it has: {failure}");
                node.note_unread_secrets(&format!(
                    "the file of the secret has changed, and the node goes on with what it has: {failure}"
                ));
            }
        }
    }
}
