//! Creates the state of a strict cluster, which an agent never does alone.
//!
//! The first run writes a marker file before the configuration, and deletes it once the node has state. A repeated run
//! therefore completes an interrupted creation, but does not start a second history after the data is lost.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_operator::Client;
use phalanx_operator::api::Context;
use phalanx_operator::api::cluster::GetStatus;
use phalanx_operator::api::state::{CreateState, GetState};
use tokio::time::{Instant, sleep};

use super::file::{PUBLIC, StagedFile, cannot_write, remove_leftovers};
use super::readiness::{POLL_INTERVAL, TIMEOUT};
use crate::command::state::STRICT_ADVICE;
use crate::exit::Failure;
use crate::installation::Installation;

/// How long a node waits for an existing cluster. Control nodes dial a lost peer at least every ten seconds.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(12);

/// The creation of the cluster state on this machine, which is pending while its marker file exists.
pub(super) struct Creation {
    marker: PathBuf,
    /// Whether this run generates the secret, so that no cluster can have it.
    is_secret_new: bool,
}

impl Creation {
    pub(super) fn new(paths: &Installation, is_secret_given: bool) -> Self {
        let is_secret_new = !is_secret_given && !paths.credential.exists();
        Self { marker: paths.config.with_extension("creating"), is_secret_new }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.marker.exists()
    }

    pub(super) fn set_pending(&self, is_pending: bool) -> Result<(), Failure> {
        remove_leftovers(&self.marker);
        match std::fs::remove_file(&self.marker) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot_write(&self.marker, &error)),
            _ if is_pending => StagedFile::new(&self.marker, std::io::empty(), PUBLIC)?.link(),
            _ => Ok(()),
        }
    }

    /// Creates the state, unless the node has some or gets it from a cluster. Returns whether it was created.
    pub(super) async fn finish(&self, socket: &Path) -> Result<bool, Failure> {
        let wait = if self.is_secret_new { Duration::ZERO } else { CONTACT_TIMEOUT };
        if !self.is_secret_new {
            errln!("Waiting up to {wait:?} for an existing cluster with this secret to contact the node.");
        }
        let (deadline, mut running_since) = (Instant::now() + TIMEOUT, None);
        let mut attempt = async || {
            let cx = Context::new(Client::connect_socket(socket).await?, Arc::default());
            if cx.invoke(GetState {}).await?.is_formed() {
                return Ok::<_, Failure>(Some(false));
            }
            if running_since.get_or_insert_with(Instant::now).elapsed() < wait {
                return Ok(None);
            }
            Ok(cx.invoke(CreateState {}).await.map(|_| Some(true))?)
        };
        let is_created = loop {
            match attempt().await {
                Ok(Some(is_created)) => break is_created,
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                _ => sleep(POLL_INTERVAL).await,
            }
        };
        if is_created && !self.is_secret_new {
            errln!(
                "warning: created a new, empty cluster. If this machine should join an existing one, stop the node, \
                 delete its configuration file and data directory, and run `phalanx init` with --peer."
            );
        }
        self.set_pending(false).map(|()| is_created)
    }
}

/// Returns whether a peer's cluster is strict, or will be when it forms. Otherwise prints the risk.
pub(super) async fn check_peer(peer: Client) -> Result<bool, Failure> {
    let status = Context::new(peer, Arc::default()).invoke(GetStatus {}).await?;
    let is_strict = status.cluster_state.is_some_and(|state| match state.strict {
        Some(false) if !state.is_formed() => !state.lenient.contains(&status.node),
        strict => strict == Some(true),
    });
    if !is_strict {
        errln!("warning: {STRICT_ADVICE}");
    }
    Ok(is_strict)
}
