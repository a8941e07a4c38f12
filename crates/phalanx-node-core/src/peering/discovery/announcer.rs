//! Announces a control node through each discovery strategy that supports it, until the announcement is
//! withdrawn.

use futures_util::future::join_all;
use phalanx_discovery::{Announcement, Discover, DiscoverContext, DynDiscover};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{BACKOFF_MAX, LOOKUP_INTERVAL_MIN, catch_panic, jittered, log_failure};

/// Announces a control node through every strategy that supports it until `withdrawn` is cancelled. Returns
/// when all have withdrawn the announcement.
pub(crate) async fn announce(
    strategies: Vec<DynDiscover>,
    context: DiscoverContext,
    announcement: Announcement,
    withdrawn: CancellationToken,
) {
    join_all(strategies.iter().map(|strategy| keep_announced(strategy, &context, &announcement, &withdrawn)))
        .await;
}

async fn keep_announced(
    strategy: &DynDiscover,
    context: &DiscoverContext,
    announcement: &Announcement,
    withdrawn: &CancellationToken,
) {
    let mut failures = 0;
    while let Err(error) =
        catch_panic(strategy.announce(context, announcement, Box::pin(withdrawn.cancelled()))).await
    {
        failures += 1;
        log_failure(failures, &error);
        let backoff = LOOKUP_INTERVAL_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX);
        tokio::select! {
            biased;
            () = withdrawn.cancelled() => return,
            () = sleep(jittered(backoff, context.entropy.as_ref())) => {}
        }
    }
}
