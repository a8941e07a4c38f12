//! Watches etcd for changes to the node records.

use std::time::Duration;

use phalanx_base::Address;
use tokio::time::sleep;
use tracing::debug;

use super::Etcd;
use super::error::RequestError;
use super::gateway::Gateway;
use super::key::Range;
use super::messages::{WatchLine, watch_line};
use crate::http::{Backoff, Watch, WatchUpdate};
use crate::{Attempt, DiscoverContext};

/// The server's name in log messages.
const SERVER: &str = "etcd";

/// The delay before reading the range after a change. Changes tend to come in bursts, so one read covers
/// several. The delay also limits the load when an etcd client writes constantly.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(250);

/// Waits until the node addresses in etcd differ from those last seen.
pub(super) async fn changed(etcd: &Etcd, context: &DiscoverContext) {
    let mut slot = etcd.cache.watch.lock().await;
    let mut backoff = Backoff::default();
    loop {
        match follow(etcd, context, &mut slot, &mut backoff).await {
            Ok(true) => {
                etcd.outage.recovered(SERVER);
                return;
            }
            Ok(false) => debug!("restarting the etcd watch"),
            Err(error) => etcd.outage.failed(SERVER, &error),
        }
        // Read the range again instead of resuming, because etcd may have been restored from a backup in the
        // meantime.
        etcd.cache.set_watch(&mut slot, None);
        etcd.cache.invalidate();
        sleep(backoff.next_delay(context.entropy.as_ref(), None)).await;
    }
}

/// Starts a watch if there is none and processes its events. Returns `true` when the addresses have changed,
/// and `false` when the watch ends.
async fn follow(
    etcd: &Etcd,
    context: &DiscoverContext,
    slot: &mut Option<Watch>,
    backoff: &mut Backoff,
) -> Result<bool, RequestError> {
    let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
    loop {
        let cached = etcd.cache.with(|listing| {
            let is_valid = listing.is_current && listing.cluster.as_deref() == cluster;
            is_valid.then(|| (listing.addresses.clone(), listing.revision))
        });
        let Some((addresses, revision)) = cached.flatten() else {
            // More changes are likely to follow.
            if slot.is_some() {
                sleep(DEBOUNCE_DELAY).await;
            }
            etcd.addresses(context).await?;
            continue;
        };
        if etcd.has_changed(context, &addresses) {
            return Ok(true);
        }
        let Some(watch) = slot else {
            let range = Range::for_cluster(&etcd.prefix, cluster);
            let lines = Gateway::open(etcd, context)?.watch(&range, revision).await?;
            etcd.cache.set_watch(slot, Some(Watch::new(lines)));
            continue;
        };
        match watch.next().await.map_err(|error| RequestError::Unreachable(error.to_string()))? {
            WatchUpdate::Line(line) => handle_line(etcd, &line)?,
            WatchUpdate::Healthy => {
                backoff.reset();
                etcd.outage.recovered(SERVER);
            }
            WatchUpdate::Ended => return Ok(false),
        }
    }
}

/// Returns the cached addresses if an active watch has reported no change, and records this in the journal.
pub(super) fn cached_addresses(etcd: &Etcd, context: &DiscoverContext) -> Option<Vec<Address>> {
    if !etcd.cache.is_watched(|line| handle_line(etcd, line).is_ok()) {
        return None;
    }
    let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
    let cached = etcd.cache.with(|listing| {
        let is_valid = listing.is_current && listing.cluster.as_deref() == cluster;
        is_valid.then(|| {
            let name = format!("{} (watched)", listing.name);
            context.tried(|| Attempt { kind: "etcd", name, outcome: Ok(listing.lines.clone()) });
            listing.addresses.clone()
        })
    });
    cached.flatten()
}

/// Handles one line of the watch stream, marking the cached listing as stale if it reports a later change.
fn handle_line(etcd: &Etcd, line: &[u8]) -> Result<(), RequestError> {
    match watch_line(line).map_err(RequestError::Unreachable)? {
        WatchLine::Quiet => {}
        WatchLine::Ended(reason) => {
            return Err(RequestError::Unreachable(format!("the watch ended: {reason}")));
        }
        WatchLine::Changed(revision) => {
            etcd.cache.with(|listing| listing.is_current &= revision <= listing.revision);
        }
    }
    Ok(())
}
