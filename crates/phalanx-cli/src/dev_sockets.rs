//! The private directory through which commands find the cluster of `phalanx dev`.
//!
//! `phalanx dev` holds a lock in the directory while it runs. Once its cluster is ready, it keeps a symbolic link
//! that points to the socket of a running control node, so a client that reconnects fails over.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_operator::Client;
use rustix::process::{FlockType, Pid, fcntl_getlk, geteuid};
use tokio::time::{Instant, sleep};

use crate::config::runtime_dir;
use crate::exit::{Exit, Failure};

/// The name of the cluster. It is not `dev`, which many real clusters are called.
pub(crate) const CLUSTER: &str = "local-dev";

/// How long the cluster may take to start, and the interval between checks.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The directory of the current user's development cluster. It may not exist.
#[derive(Clone)]
pub(crate) struct DevSockets(pub(crate) PathBuf);

impl DevSockets {
    pub(crate) fn for_current_user() -> Self {
        Self(match runtime_dir() {
            Some(directory) => directory.join("phalanx-dev"),
            None => std::env::temp_dir().join(format!("phalanx-dev-{}", geteuid().as_raw())),
        })
    }

    pub(crate) fn lock_file(&self) -> PathBuf {
        self.0.join("lock")
    }

    /// Returns the file that exists while Python trusts the cluster's workers.
    pub(crate) fn trust_file(&self) -> PathBuf {
        self.0.join("trusted-workers")
    }

    /// Returns the path of the link to a running control node's socket.
    pub(crate) fn link(&self) -> PathBuf {
        self.socket("cluster")
    }

    pub(crate) fn socket(&self, node: &str) -> PathBuf {
        self.0.join(format!("{node}.sock"))
    }

    /// Returns `Some` if `phalanx dev` is running, with its process ID if that is in this PID namespace. That
    /// process itself must not call this, because closing the file would release its lock.
    pub(crate) fn owner(&self) -> Option<Option<Pid>> {
        let file = File::open(self.lock_file()).ok().filter(|_| is_private(&self.0))?;
        Some(fcntl_getlk(file, &FlockType::WriteLock.into()).ok()??.pid)
    }

    /// Connects to a control node. Waits while the cluster is starting.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let unreachable = |message: &str| Failure::new(Exit::Unreachable, message);
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if self.owner().is_none() {
                return Err(unreachable(
                    "the development cluster is not running: start it with `phalanx dev`",
                ));
            }
            if self.link().is_symlink() || Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Client::connect_socket(self.link()).await.map_err(|error| match Failure::from(error) {
            failure if failure.is_unreachable() => unreachable(
                "no control node of the development cluster is running: see the output of `phalanx dev`",
            ),
            failure => failure,
        })
    }
}

/// Returns whether a path is a directory of this user that no other user can access.
pub(crate) fn is_private(path: &Path) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|it| it.is_dir() && it.uid() == geteuid().as_raw() && it.mode() & 0o077 == 0)
}
