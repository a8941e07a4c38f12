//! Ends a run whose cluster is in this process once a fault has stalled it. No operator would come to fix that.

use std::future::pending;
use std::time::Duration;

use phalanx_batch::internal::{Activity, Status};
use phalanx_commands::local_files::{is_disk_full, space_hint};
use phalanx_jobs::items::BatchId;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use crate::exit::Failure;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive checks without progress after which a stalled run fails.
const STALLED_CHECKS: u32 = 3;

/// The same for a run that uses S3. The limit is higher, so that the run survives a restart of the S3 server.
const STALLED_S3_CHECKS: u32 = 60;

/// Returns an error once a fault has stalled the run. Never returns for a batch on an ordinary cluster.
pub(super) async fn stalled(connection: &Connection, id: BatchId, uses_s3: bool) -> Failure {
    if !connection.is_local {
        return pending().await;
    }
    if uses_s3 { stalled_on_s3(connection, id).await } else { stalled_on_disk(connection, id).await }
}

async fn stalled_on_disk(connection: &Connection, id: BatchId) -> Failure {
    let files = connection.local_files.as_deref();
    let mut checks = 0;
    let mut succeeded = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        if files.is_some_and(|files| files.claims.has_running_items()) {
            checks = 0;
            continue;
        }

        let fault = match timeout(CHECK_INTERVAL, connection.status(id, Duration::ZERO)).await {
            Ok(Ok(status)) if std::mem::replace(&mut succeeded, status.totals.succeeded) < succeeded => None,
            // An in-place run has no local files, so items may be running whose end resolves any other fault.
            Ok(Ok(status)) if !status.is_stale && files.is_none() && !is_held(&status) => None,
            Ok(Ok(status)) if !status.is_stale => fault(&status),
            _ => is_disk_full().then(|| "the disk is full".to_owned()),
        };
        checks = if fault.is_some() { checks + 1 } else { 0 };
        if let Some(fault) = fault
            && checks >= STALLED_CHECKS
        {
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

fn activities(status: &Status) -> impl Iterator<Item = &Activity> {
    status.steps.iter().chain([status]).flat_map(|it| &it.activity)
}

/// Returns whether a result waits for space in the node's store.
fn is_held(status: &Status) -> bool {
    activities(status).any(Activity::is_held)
}

fn fault(status: &Status) -> Option<String> {
    let mut reasons = activities(status).flat_map(|it| &it.waiting);
    reasons.find(|reason| reason.is_stalled).map(|reason| reason.text.trim_end_matches('.').to_owned())
}
