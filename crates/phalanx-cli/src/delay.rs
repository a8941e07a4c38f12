//! Explains why a command has not proceeded after a few seconds, while it keeps trying.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx::Address;
use phalanx_operator::api::Context;
use phalanx_operator::api::cluster::GetStatus;
use tokio::time::{sleep, timeout};

use crate::exit::Failure;
use crate::output::escape;

/// How long a connection may take before that is reported.
const CONNECT_TIME: Duration = Duration::from_secs(3);

/// The interval of the two checks for a quorum. An election is over before the second.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the next connection starts to watch the quorum.
static WATCH_IS_DUE: AtomicBool = AtomicBool::new(false);

fn list(addresses: &[Address]) -> String {
    Vec::from_iter(addresses.iter().map(Address::to_string)).join(", ")
}

/// Waits for a connection to one of `addresses`, and reports if that takes long.
pub(crate) async fn report_delay<T>(addresses: &[Address], connecting: impl Future<Output = T>) -> T {
    static REPORTED: AtomicBool = AtomicBool::new(false);
    let mut connecting = pin!(connecting);
    if let Ok(connected) = timeout(CONNECT_TIME, &mut connecting).await {
        return connected;
    }

    if !REPORTED.swap(true, Ordering::Relaxed) {
        errln!("phalanx: no control node has responded yet; still trying {}", list(addresses));
    }
    connecting.await
}

/// Adds all addresses to the failure of a connection, which names only the last one.
pub(crate) fn name_addresses(failure: Failure, addresses: &[Address]) -> Failure {
    if addresses.len() < 2 || !failure.is_unreachable() {
        return failure;
    }
    failure.with_hint(&format!("none of {} is reachable, so check this machine's network", list(addresses)))
}

/// Declares that the command of this process needs a quorum.
pub(crate) fn expect_quorum() {
    WATCH_IS_DUE.store(true, Ordering::Relaxed);
}

/// Reports if such a command still runs after a few seconds, and its control node has had no quorum in that time.
pub(crate) fn watch_quorum(cx: &Context) {
    if !WATCH_IS_DUE.swap(false, Ordering::Relaxed) {
        return;
    }

    let cx = cx.clone();
    tokio::spawn(async move {
        let obstacle = async || {
            sleep(CHECK_INTERVAL).await;
            let state = cx.invoke(GetStatus {}).await.ok()?.cluster_state?;
            let lacks_quorum = state.is_formed() && state.leader.is_none();
            state.blocked.or(lacks_quorum.then(|| "the control node has no quorum".to_owned()))
        };
        if obstacle().await.is_some()
            && let Some(obstacle) = obstacle().await
        {
            errln!("phalanx: {}; still trying, see `phalanx state`", escape::line(&obstacle));
        }
    });
}
