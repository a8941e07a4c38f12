//! A worker's process launcher in a temporary directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use phalanx_drivers::process::{Policy, Programs, Supervisor};
use phalanx_jobs::JobHandler;
use phalanx_jobs::items::Command;
use tempfile::TempDir;

use crate::batch::Batch;

pub(crate) fn start(command: Command, configure: impl FnOnce(Policy) -> Policy) -> (Batch, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(directory.path().join("root")).unwrap();
    (start_in(directory.path(), command, configure), directory)
}

pub(crate) fn start_in(
    directory: &Path,
    command: Command,
    configure: impl FnOnce(Policy) -> Policy,
) -> Batch {
    let supervisor = Supervisor::Program(env!("CARGO_BIN_EXE_phalanx-supervise").into());
    let policy = Policy::new(directory.join("logs"), supervisor).allow_root(directory.join("root"));
    let policy = ["sh", "cat", "env", "true"].into_iter().fold(policy, Policy::allow_program);
    let launcher = Programs::new(configure(policy)).unwrap().launcher().unwrap();
    Batch { launcher, command, chunks: Arc::default() }
}

/// Returns whether the process exists and is not a zombie.
pub(crate) fn is_running(pid: &str) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|words| !words.is_empty())
}

pub(crate) async fn until(what: &str, holds: impl Fn() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    let waiting = async {
        while !holds() {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.expect(what);
}
