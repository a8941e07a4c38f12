//! Stores the setting `enforce-ownership` in the cluster state, so that no control node can lack it.

use std::time::Duration;

use phalanx_operator::Operated;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Writes `false` once. Writes `true` again whenever it is lost, such as to a restore or to another node's `false`.
pub(super) async fn maintain(node: &Operated, setting: Option<bool>) -> ! {
    if let (Operated::Control(control), Some(is_enforced)) = (node, setting) {
        let (certificates, mut status) = (control.certificates(), control.records().status());
        while status.wait_for(|status| status.has_quorum).await.is_ok() {
            if !is_enforced || !certificates.enforces_ownership() {
                match certificates.enforce_ownership(is_enforced).await {
                    Ok(()) if is_enforced => {
                        tracing::info!("the cluster enforces the ownership of jobs and tasks")
                    }
                    Ok(()) => break,
                    Err(error) => tracing::warn!(%error, "cannot store enforce-ownership yet; retrying"),
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
    std::future::pending().await
}
