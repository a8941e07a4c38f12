//! Watches the Kubernetes API for changes to the candidates, and retries after any server failure.

use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;

use super::api::Api;
use super::error::ApiError;
use super::objects::WatchEvent;
use super::{Kubernetes, list};
use crate::http::{Backoff, Lines, Said, Watch, quoted};
use crate::{Attempt, Candidates, DiscoverContext};

/// The server's name in log messages.
const SERVER: &str = "Kubernetes";

/// The watch timeout to request from the server, in seconds. It is below the 350 s after which load balancers
/// drop an idle connection.
const WATCH_S: &str = "290";

/// The maximum length of a line in a watch stream. An object can be up to 1.5 MiB in etcd.
const LINE_BYTES_MAX: usize = 2 << 20;

/// The delay before reporting a change. Changes tend to come in bursts, and this also limits the cost of a
/// client that writes constantly.
const CHANGE_PAUSE: Duration = Duration::from_millis(250);

/// Waits until the candidates differ from those last seen.
pub(super) async fn changed(strategy: &Kubernetes, context: &DiscoverContext) {
    let mut place = strategy.live.watch.lock().await;
    let mut backoff = Backoff::default();
    loop {
        let error = match follow(strategy, context, &mut place, &mut backoff).await {
            Ok(true) => {
                strategy.outage.is_over(SERVER);
                return sleep(CHANGE_PAUSE).await;
            }
            Ok(false) => None,
            Err(error) => Some(error),
        };
        strategy.live.set_watch(&mut place, None);
        match &error {
            // An expired resource version is normal on a busy API server.
            None | Some(ApiError::Gone) => debug!("restarting the Kubernetes watch"),
            Some(error) => strategy.outage.failed(SERVER, error),
        }
        // After a disconnect or a busy response, resume the watch at the last version. After any other error,
        // list again, which also finds changes if listing is permitted and watching is not.
        if !matches!(error, None | Some(ApiError::Unreachable { .. } | ApiError::Busy { .. })) {
            strategy.live.forget();
        }
        let asked = error.as_ref().and_then(ApiError::asked);
        sleep(backoff.pause(context.entropy.as_ref(), asked)).await;
    }
}

/// Starts a watch if there is none and applies its events. Returns `true` when the candidates have changed,
/// and `false` when the watch ends.
async fn follow(
    strategy: &Kubernetes,
    context: &DiscoverContext,
    place: &mut Option<Watch>,
    backoff: &mut Backoff,
) -> Result<bool, ApiError> {
    let live = &strategy.live;
    if live.with(|_| ()).is_none() {
        list::candidates(strategy, context).await?;
    }
    loop {
        if live.with(|listed| listed.candidates()).is_some_and(|now| strategy.is_new(&now)) {
            return Ok(true);
        }
        let Some(watch) = place else {
            let Some(version) = live.with(|listed| listed.version.clone()) else { return Ok(false) };
            let lines = Api::open(strategy, context)?.watch(context, &version).await?;
            live.set_watch(place, Some(Watch::new(lines)));
            continue;
        };
        match watch.next().await.map_err(|error| ApiError::transfer(&server(strategy), error))? {
            Said::Line(line) => take_in(strategy, &line)?,
            Said::Healthy => {
                backoff.reset();
                strategy.outage.is_over(SERVER);
            }
            Said::Ended => return Ok(false),
        }
    }
}

/// Returns the cached candidates if a watch is active, and records this in the journal.
pub(super) fn watched(strategy: &Kubernetes, context: &DiscoverContext) -> Option<Candidates> {
    let can_read = |line: &[u8]| take_in(strategy, line).is_ok();
    if !strategy.live.is_watched(can_read) {
        return None;
    }
    strategy.live.with(|listed| {
        context.tried(|| Attempt {
            kind: strategy.resource.as_str(),
            name: format!("{} (watched)", listed.name),
            outcome: Ok(listed.lines()),
        });
        listed.candidates()
    })
}

/// Returns the URL of the watched API server, or an empty string if nothing is cached.
fn server(strategy: &Kubernetes) -> String {
    strategy.live.with(|listed| listed.server.clone()).unwrap_or_default()
}

/// Applies one line of the watch stream to the cached listing.
fn take_in(strategy: &Kubernetes, line: &[u8]) -> Result<(), ApiError> {
    let event = strategy.resource.event(line, &strategy.choice);
    let garbled = |reason: String| ApiError::Garbled { server: server(strategy), reason };
    let event = event.map_err(|error| garbled(error.to_string()))?;
    if let WatchEvent::Failed(status, message) = event {
        let message = quoted(&message);
        return Err(match status {
            410 => ApiError::Gone,
            429 | 503 | 504 => ApiError::Busy { status, asked: None, message },
            _ => ApiError::Status { status, message },
        });
    }
    // Without a cached listing there is nothing to update; the next listing will include this change.
    strategy.live.with(|listed| {
        let version = match event {
            WatchEvent::Present(item, version) => {
                listed.put(item.name, item.endpoints);
                version
            }
            WatchEvent::Absent(name, version) => {
                listed.remove(&name);
                version
            }
            WatchEvent::Bookmark(version) => version,
            WatchEvent::Failed(..) => return,
        };
        if !version.is_empty() {
            listed.version = version;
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
        let answer = self.get("watch", &query).await;
        context.tried(|| Attempt {
            kind: self.strategy.resource.as_str(),
            name: format!("{}&watch=1", self.name()),
            outcome: answer.as_ref().map(|_| Vec::new()).map_err(ToString::to_string),
        });
        answer.map(|response| Lines::new(response, LINE_BYTES_MAX))
    }
}
