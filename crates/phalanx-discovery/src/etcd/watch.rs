//! Watches etcd for changes to the node records.

use std::time::Duration;

use phalanx_base::Address;
use tokio::time::sleep;
use tracing::debug;

use super::Etcd;
use super::error::AskError;
use super::gateway::Gateway;
use super::key::Range;
use super::messages::{WatchLine, watch_line};
use crate::http::{Backoff, Said, Watch};
use crate::{Attempt, DiscoverContext};

/// The server's name in log messages.
const SERVER: &str = "etcd";

/// The delay before reading the range after a change. Changes tend to come in bursts, and this also limits
/// the cost of a client that writes constantly.
const CHANGE_PAUSE: Duration = Duration::from_millis(250);

/// Waits until the node addresses in etcd differ from those last seen.
pub(super) async fn changed(etcd: &Etcd, context: &DiscoverContext) {
    let mut place = etcd.live.watch.lock().await;
    let mut backoff = Backoff::default();
    loop {
        match follow(etcd, context, &mut place, &mut backoff).await {
            Ok(true) => {
                etcd.outage.is_over(SERVER);
                return;
            }
            Ok(false) => debug!("restarting the etcd watch"),
            Err(error) => etcd.outage.failed(SERVER, &error),
        }
        // Read the range again instead of resuming, because etcd may have been restored from a backup in the
        // meantime.
        etcd.live.set_watch(&mut place, None);
        etcd.live.forget();
        sleep(backoff.pause(context.entropy.as_ref(), None)).await;
    }
}

/// Starts a watch if there is none and processes its events. Returns `true` when the addresses have changed,
/// and `false` when the watch ends.
async fn follow(
    etcd: &Etcd,
    context: &DiscoverContext,
    place: &mut Option<Watch>,
    backoff: &mut Backoff,
) -> Result<bool, AskError> {
    let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
    loop {
        let known = etcd.live.with(|listed| {
            let is_known = listed.is_current && listed.cluster.as_deref() == cluster;
            is_known.then(|| (listed.addresses.clone(), listed.revision))
        });
        let Some((addresses, revision)) = known.flatten() else {
            // More changes are likely to follow.
            if place.is_some() {
                sleep(CHANGE_PAUSE).await;
            }
            etcd.addresses(context).await?;
            continue;
        };
        if etcd.is_new(context, &addresses) {
            return Ok(true);
        }
        let Some(watch) = place else {
            let range = Range::of(&etcd.prefix, cluster);
            let lines = Gateway::open(etcd, context)?.watch(&range, revision).await?;
            etcd.live.set_watch(place, Some(Watch::new(lines)));
            continue;
        };
        match watch.next().await.map_err(|error| AskError::Unreachable(error.to_string()))? {
            Said::Line(line) => take_in(etcd, &line)?,
            Said::Healthy => {
                backoff.reset();
                etcd.outage.is_over(SERVER);
            }
            Said::Ended => return Ok(false),
        }
    }
}

/// Returns the cached addresses if an active watch has reported no change, and records this in the journal.
pub(super) fn watched(etcd: &Etcd, context: &DiscoverContext) -> Option<Vec<Address>> {
    if !etcd.live.is_watched(|line| take_in(etcd, line).is_ok()) {
        return None;
    }
    let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
    let known = etcd.live.with(|listed| {
        let is_known = listed.is_current && listed.cluster.as_deref() == cluster;
        is_known.then(|| {
            let name = format!("{} (watched)", listed.name);
            context.tried(|| Attempt { kind: "etcd", name, outcome: Ok(listed.lines.clone()) });
            listed.addresses.clone()
        })
    });
    known.flatten()
}

/// Handles one line of the watch stream, marking the cached listing as stale if it reports a later change.
fn take_in(etcd: &Etcd, line: &[u8]) -> Result<(), AskError> {
    match watch_line(line).map_err(AskError::Unreachable)? {
        WatchLine::Quiet => {}
        WatchLine::Ended(reason) => {
            return Err(AskError::Unreachable(format!("the watch ended: {reason}")));
        }
        WatchLine::Changed(revision) => {
            etcd.live.with(|listed| listed.is_current &= revision <= listed.revision);
        }
    }
    Ok(())
}
