//! Ends a run whose cluster is in this process once a fault has stalled it. No operator would come to fix that.

use std::future::pending;
use std::time::Duration;

use phalanx_batch::internal::Status;
use phalanx_commands::local_files::{is_disk_full, space_hint};
use phalanx_jobs::items::BatchId;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use crate::agent::Embedded;
use crate::exit::Failure;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive checks without progress after which a stalled run fails.
const STALLED_CHECKS: u32 = 3;

/// The same for a run that uses S3. The limit is higher, so that the run survives a restart of the S3 server.
const STALLED_S3_CHECKS: u32 = 60;

/// The number of checks that may report a fault after a full disk has space again, until the next item succeeds. A
/// worker counts as faulty until its next trial item, which can be a minute away.
const RECOVERY_CHECKS: u32 = 90;

/// Returns an error once a fault has stalled the run. Never returns for a batch on an ordinary cluster.
pub(super) async fn stalled(connection: &Connection, id: BatchId, uses_s3: bool) -> Failure {
    match &connection.embedded {
        Some(_) if uses_s3 => stalled_on_s3(connection, id).await,
        Some(cluster) => stalled_on_disk(connection, id, cluster).await,
        None => pending().await,
    }
}

async fn stalled_on_disk(connection: &Connection, id: BatchId, cluster: &Embedded) -> Failure {
    let mut checks = 0;
    let mut succeeded = 0;
    let mut has_been_full = false;
    let mut recovery_checks = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_full = is_disk_full();
        has_been_full |= is_full;

        // The end of a running item may free space.
        if cluster.has_running_items() != Some(false) {
            checks = 0;
            continue;
        }

        let fault = match timeout(CHECK_INTERVAL, connection.status(id, Duration::ZERO)).await {
            Ok(Ok(status)) if std::mem::replace(&mut succeeded, status.totals.succeeded) < succeeded => {
                recovery_checks = 0;
                None
            }
            Ok(Ok(status)) if !status.is_stale => fault(&status),
            _ => is_full.then(|| "the disk is full".to_owned()),
        };
        let Some(fault) = fault else {
            checks = 0;
            continue;
        };

        if has_been_full && !is_full && recovery_checks < RECOVERY_CHECKS {
            recovery_checks += 1;
            continue;
        }

        checks += 1;
        if checks >= STALLED_CHECKS {
            return Failure::failed(format!("the batch cannot continue: {fault}")).with_hint(&space_hint());
        }
    }
}

async fn stalled_on_s3(connection: &Connection, id: BatchId) -> Failure {
    let mut checks = 0;
    let mut succeeded = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Ok(status) = connection.status(id, Duration::ZERO).await else { continue };

        let has_progress = std::mem::replace(&mut succeeded, status.totals.succeeded) < succeeded;
        match fault(&status) {
            Some(fault) if checks >= STALLED_S3_CHECKS => {
                let hint = "run the command again; items run again too, unless this run has used --cache";
                return Failure::failed(format!("the batch cannot continue: {fault}")).with_hint(hint);
            }
            Some(_) if !has_progress => checks += 1,
            _ => checks = 0,
        }
    }
}

fn fault(status: &Status) -> Option<String> {
    let mut reasons =
        status.steps.iter().chain([status]).flat_map(|it| &it.activity).flat_map(|it| &it.waiting);
    reasons.find(|reason| reason.is_stalled).map(|reason| reason.text.trim_end_matches('.').to_owned())
}
