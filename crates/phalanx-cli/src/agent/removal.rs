//! Keeps a control node out of the cluster from which it was removed, if `stay-removed` is set.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::config::Settings;
use crate::exit::Failure;

/// The empty file in the data directory that records the removal.
const MARKER: &str = "removed";

/// The place where a node records its removal.
pub(super) struct Removal(PathBuf);

impl Removal {
    /// Returns `None` if the node may rejoin.
    ///
    /// # Errors
    /// Fails if the node was removed.
    pub(super) fn check(settings: &Settings) -> Result<Option<Self>, Failure> {
        let Some(directory) = &settings.data_dir else { return Ok(None) };
        if !settings.stays_removed {
            return Ok(None);
        }

        let marker = directory.join(MARKER);
        if marker.exists() { Err(refusal(&marker)) } else { Ok(Some(Self(marker))) }
    }

    /// Records the removal, and returns the failure with which the agent exits.
    pub(super) fn record(&self) -> Failure {
        let directory = self.0.parent().unwrap_or(&self.0);
        if let Err(error) = File::create(&self.0).and_then(|_| File::open(directory)?.sync_all()) {
            tracing::warn!(%error, "cannot record the removal, so this node would rejoin if it is started again");
        }
        refusal(&self.0)
    }
}

/// Returns a failure with the exit code of an invalid configuration, after which a service manager does not restart.
fn refusal(marker: &Path) -> Failure {
    let marker = marker.display();
    Failure::usage(format!(
        "this node was removed from the cluster; to rejoin, delete {marker} and start it again"
    ))
}
