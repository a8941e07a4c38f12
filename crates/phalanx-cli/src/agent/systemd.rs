//! Tells the service manager how the agent is (sd_notify): ready once it runs, and in words how its node stands.
//!
//! systemd goes on with what follows a service, and so with the start of the machine, once the service has sent `READY=1`
//! (systemd.service(5), `Type=notify`). Its cluster may be away for days, so that the state of its node is no condition for that.
//! Where there is no such manager, all of this does nothing.

use std::convert::Infallible;
use std::time::Duration;

use phalanx_operator::Operated;
use sd_notify::NotifyState;
use tokio::time::sleep;

use crate::output::visible;

/// How often a stopping agent asks for more time, and for how many microseconds.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
const EXTENSION_USEC: u32 = 30_000_000;

/// Tells that the agent runs, and how its node is, for as long as it does.
pub(super) async fn tell(node: Operated) {
    let mut watch = node.watch_readiness();
    runs();
    while let Some(readiness) = watch.next().await {
        // A line of its own would be an order to the manager.
        notify(&[NotifyState::Status(&visible::line(&readiness.explanation))]);
    }
}

/// Tells that the agent reads its files again, until it tells that it [`runs`].
pub(super) fn reloading() {
    // Some versions of the manager want to know when, others do not ask.
    let when = NotifyState::monotonic_usec_now();
    notify(&[NotifyState::Reloading].into_iter().chain(when.ok()).collect::<Vec<_>>());
}

/// Tells that the agent runs.
pub(super) fn runs() {
    notify(&[NotifyState::Ready]);
}

/// Tells that the agent is about to end, and why.
pub(super) fn stopping(why: &str) {
    notify(&[NotifyState::Stopping, NotifyState::Status(&visible::line(why))]);
}

/// Keeps extending `TimeoutStopSec`, which a job's `stop-grace` may exceed. Each step of a shutdown has its own time limit, and an agent
/// that hangs altogether stops asking.
pub(super) async fn extend_stop_timeout() -> Infallible {
    loop {
        sleep(EXTENSION_INTERVAL).await;
        notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_USEC)]);
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(false, states) {
        tracing::debug!(%error, "the service manager was not told");
    }
}
