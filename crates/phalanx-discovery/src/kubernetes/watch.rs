//! Watches the Kubernetes API for changes to the candidates, and retries after any server failure.

use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;

use super::api::Api;
use super::error::ApiError;
use super::objects::WatchEvent;
use super::{Kubernetes, list};
use crate::http::{Backoff, Lines, Watch, WatchUpdate, quoted};
use crate::{Attempt, Candidates, DiscoverContext};

/// The server's name in log messages.
const SERVER: &str = "Kubernetes";

/// The watch timeout to request from the server, in seconds. It is below the 350 s after which load balancers
/// drop an idle connection.
const WATCH_S: &str = "290";

/// The maximum length of a line in a watch stream. An object can be up to 1.5 MiB in etcd.
const LINE_BYTES_MAX: usize = 2 << 20;

/// The delay before reporting a change. Changes tend to come in bursts, so one report covers several. The
/// delay also limits the load when the objects change constantly.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(250);

/// Waits until the candidate addresses that Kubernetes reports differ from those last seen.
pub(super) async fn changed(strategy: &Kubernetes, context: &DiscoverContext) {
    let mut slot = strategy.cache.watch.lock().await;
    let mut backoff = Backoff::default();
    loop {
        let error = match follow(strategy, context, &mut slot, &mut backoff).await {
            Ok(true) => {
                strategy.outage.recovered(SERVER);
                return sleep(DEBOUNCE_DELAY).await;
            }
            Ok(false) => None,
            Err(error) => Some(error),
        };
        strategy.cache.set_watch(&mut slot, None);
        match &error {
            // An expired resource version is normal on a busy API server.
            None | Some(ApiError::Gone) => debug!("restarting the Kubernetes watch"),
            Some(error) => strategy.outage.failed(SERVER, error),
        }
        // After a disconnect or a busy response, resume the watch at the last version. After any other error,
        // fetch the list again. That way, changes are found even if the service account may list but not
        // watch.
        if !matches!(error, None | Some(ApiError::Unreachable { .. } | ApiError::Busy { .. })) {
            strategy.cache.invalidate();
        }
        let retry_after = error.as_ref().and_then(ApiError::retry_after);
        sleep(backoff.next_delay(context.entropy.as_ref(), retry_after)).await;
    }
}

/// Starts a watch if there is none and applies its events. Returns `true` when the candidates have changed,
/// and `false` when the watch ends.
async fn follow(
    strategy: &Kubernetes,
    context: &DiscoverContext,
    slot: &mut Option<Watch>,
    backoff: &mut Backoff,
) -> Result<bool, ApiError> {
    let cache = &strategy.cache;
    if cache.with(|_| ()).is_none() {
        list::candidates(strategy, context).await?;
    }
    loop {
        if cache.with(|listing| listing.candidates()).is_some_and(|now| strategy.has_changed(&now)) {
            return Ok(true);
        }
        let Some(watch) = slot else {
            let Some(version) = cache.with(|listing| listing.version.clone()) else { return Ok(false) };
            let lines = Api::open(strategy, context)?.watch(context, &version).await?;
            cache.set_watch(slot, Some(Watch::new(lines)));
            continue;
        };
        match watch.next().await.map_err(|error| ApiError::transfer(&server(strategy), error))? {
            WatchUpdate::Line(line) => handle_line(strategy, &line)?,
            WatchUpdate::Healthy => {
                backoff.reset();
                strategy.outage.recovered(SERVER);
            }
            WatchUpdate::Ended => return Ok(false),
        }
    }
}

/// Returns the cached candidate addresses if a watch is keeping them up to date. The use of the cache is
/// recorded in the journal of discovery attempts.
pub(super) fn cached_candidates(strategy: &Kubernetes, context: &DiscoverContext) -> Option<Candidates> {
    let can_read = |line: &[u8]| handle_line(strategy, line).is_ok();
    if !strategy.cache.is_watched(can_read) {
        return None;
    }
    strategy.cache.with(|listing| {
        context.tried(|| Attempt {
            kind: strategy.resource.as_str(),
            name: format!("{} (watched)", listing.name),
            outcome: Ok(listing.lines()),
        });
        listing.candidates()
    })
}

/// Returns the URL of the watched API server, or an empty string if nothing is cached.
fn server(strategy: &Kubernetes) -> String {
    strategy.cache.with(|listing| listing.server.clone()).unwrap_or_default()
}

/// Applies one line of the watch stream to the cached listing.
fn handle_line(strategy: &Kubernetes, line: &[u8]) -> Result<(), ApiError> {
    let event = strategy.resource.event(line, &strategy.filter);
    let invalid = |reason: String| ApiError::InvalidResponse { server: server(strategy), reason };
    let event = event.map_err(|error| invalid(error.to_string()))?;
    if let WatchEvent::Failed(status, message) = event {
        let message = quoted(&message);
        return Err(match status {
            410 => ApiError::Gone,
            429 | 503 | 504 => ApiError::Busy { status, retry_after: None, message },
            _ => ApiError::Status { status, message },
        });
    }
    // Without a cached listing there is nothing to update; the next listing will include this change.
    strategy.cache.with(|listing| {
        let version = match event {
            WatchEvent::Present(item, version) => {
                listing.put(item.name, item.endpoints);
                version
            }
            WatchEvent::Absent(name, version) => {
                listing.remove(&name);
                version
            }
            WatchEvent::Bookmark(version) => version,
            WatchEvent::Failed(..) => return,
        };
        if !version.is_empty() {
            listing.version = version;
        }
    });
    Ok(())
}

impl Api<'_> {
    /// Starts a watch for changes after `version`, and records the attempt in the journal.
    async fn watch(&self, context: &DiscoverContext, version: &str) -> Result<Lines, ApiError> {
        let query = [
            ("watch", "1"),
            ("resourceVersion", version),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_S),
        ];
        let response = self.get("watch", &query).await;
        context.tried(|| Attempt {
            kind: self.strategy.resource.as_str(),
            name: format!("{}&watch=1", self.name()),
            outcome: response.as_ref().map(|_| Vec::new()).map_err(ToString::to_string),
        });
        response.map(|response| Lines::new(response, LINE_BYTES_MAX))
    }
}
