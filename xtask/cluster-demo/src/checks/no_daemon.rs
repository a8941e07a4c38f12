//! A stub for builds without Docker support. `Daemon::find` fails with instructions for enabling it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::protocol::DockerAccess;

/// Replaces the Docker daemon's type in builds without Docker support. No value of this type can exist.
pub(crate) enum Daemon {}

impl Daemon {
    pub(crate) async fn find(_: &Path) -> Result<Self, String> {
        Err("this build of the demo has no Docker support: run `cargo xtask cluster-demo --with docker` \
             on a Unix system, or build the cluster-demo package with `--features docker`"
            .to_owned())
    }

    pub(crate) fn access(&self) -> DockerAccess {
        match *self {}
    }

    pub(crate) fn archive(&self) -> PathBuf {
        match *self {}
    }

    pub(crate) fn is_private(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn clear(&self) -> Result<BTreeMap<String, u64>, String> {
        match *self {}
    }
}
