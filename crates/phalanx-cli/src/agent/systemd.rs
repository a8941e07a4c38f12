//! Reports the agent's state to the service manager with sd_notify: readiness once the agent runs, and a
//! status line about its node.
//!
//! systemd holds back dependent units, and so the machine's boot, until the service sends `READY=1`
//! (systemd.service(5), `Type=notify`). The cluster may be unreachable for days, so `READY=1` does not depend
//! on the node's state. Without a service manager, these functions do nothing.

use std::time::Duration;

use phalanx_operator::Operated;
use sd_notify::NotifyState;
use tokio::time::sleep;

use crate::output::escape;

/// How often a stopping agent extends its stop timeout. Each extension is `EXTENSION_USEC` microseconds.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
const EXTENSION_USEC: u32 = 30_000_000;

/// Reports that the agent is ready, then reports each change of the node's status until the node stops.
pub(super) async fn report_status(node: Operated) {
    let mut watch = node.watch_readiness();
    ready();
    while let Some(readiness) = watch.next().await {
        // Escape newlines, because the service manager would read a second line as a command.
        notify(&[NotifyState::Status(&escape::line(&readiness.explanation))]);
    }
}

/// Reports that the agent is reloading its configuration. Call [`ready`] when the reload is done.
pub(super) fn reloading() {
    // Some versions of systemd require the timestamp, and the others ignore it.
    let when = NotifyState::monotonic_usec_now();
    notify(&[NotifyState::Reloading].into_iter().chain(when.ok()).collect::<Vec<_>>());
}

/// Reports that the agent is running (`READY=1`).
pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that the agent is shutting down, and why.
pub(super) fn stopping(reason: &str) {
    notify(&[NotifyState::Stopping, NotifyState::Status(&escape::line(reason))]);
}

/// Keeps extending the service's stop timeout, because a job's `stop-grace` may exceed `TimeoutStopSec`. The
/// shutdown is still bounded: each of its steps has its own time limit, and an agent that hangs completely
/// sends no more extensions.
pub(super) async fn extend_stop_timeout() -> ! {
    loop {
        sleep(EXTENSION_INTERVAL).await;
        notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_USEC)]);
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}
