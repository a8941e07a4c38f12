//! Waits until the node is ready, and reports why it is not.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use phalanx_operator::Client;
use phalanx_operator::api::cluster::GetStatus;
use phalanx_operator::api::{Context, Notice};
use tokio::time::{Instant, sleep, timeout};

use crate::compat::needs_invitation;
use crate::exit::{Exit, Failure};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time that a normal start takes, during which the wait is not explained.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// Returns a connection to the node once it is ready. Fails at once if the node needs a new invitation.
pub(super) async fn wait_until_ready(socket: &Path) -> Result<Context, Failure> {
    let (mut reason, mut printed) = (String::new(), String::new());
    let quiet_until = Instant::now() + QUIET_PERIOD;
    let polling = async {
        loop {
            sleep(POLL_INTERVAL).await;
            let status = async {
                let cx = Context::new(Client::connect_socket(socket).await?, Arc::default());
                Ok::<_, Failure>((cx.invoke(GetStatus {}).await?, cx))
            };
            reason = match status.await {
                Ok((status, cx)) if status.ready => return Ok(cx),
                Ok((status, _)) => {
                    if let Some(refusal) = status.notices.iter().find(|it| needs_invitation(&it.text)) {
                        let hint = "then stop the node, and pass the new invitation to `phalanx init --join`";
                        return Err(Failure::new(Exit::Denied, &refusal.text).with_hint(hint));
                    }
                    status.explanation
                }
                Err(failure) => failure.to_string(),
            };
            if reason != printed && Instant::now() >= quiet_until {
                errln!("waiting for the node: {reason}");
                printed.clone_from(&reason);
            }
        }
    };
    let cx = timeout(TIMEOUT, polling).await;
    let cx =
        cx.map_err(|_| Failure::new(Exit::Unreachable, format!("the node is not ready yet: {reason}")))??;
    Ok(cx.with_notices(|notice| {
        if let Notice::Warning(text) = notice {
            errln!("phalanx: {text}");
        }
    }))
}
