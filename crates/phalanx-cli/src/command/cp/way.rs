//! The connection that a copy runs over. If its control node is lost, the copy resumes through the next
//! control node that responds.

use std::time::Duration;

use phalanx_drivers::files::FilesClientError;
use phalanx_operator::Calls;
use tokio::time::{Instant, sleep};

use crate::exit::Failure;
use crate::target::Target;

/// How long to retry reaching another control node, and then the worker. A service manager restarts an agent
/// within a few seconds.
const PATIENCE: Duration = Duration::from_secs(20);

/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of times that one copy fails over to another control node.
const LOSSES_MAX: usize = 16;

/// Returns whether a copy that failed with this error may succeed through another control node.
pub(super) fn may_pass(error: &FilesClientError) -> bool {
    matches!(error, FilesClientError::GaveUp { .. } | FilesClientError::Call(_))
}

/// A connection to the cluster that fails over to another control node during a copy.
pub(super) struct Way<'a> {
    target: &'a Target,
    calls: Calls,
    losses: usize,
    /// The deadline for retries after the last failover.
    until: Option<Instant>,
}

impl<'a> Way<'a> {
    pub(super) async fn open(target: &'a Target) -> Result<Self, Failure> {
        Ok(Self { target, calls: target.calls().await?, losses: 0, until: None })
    }

    pub(super) fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Returns whether to retry after a retryable error. If the control node was lost, connects to another
    /// one first.
    pub(super) async fn goes_on(&mut self) -> bool {
        if !self.calls.is_lost() {
            // A control node that has just started may not know the worker yet.
            let goes_on = self.until.is_some_and(|until| Instant::now() < until);
            if goes_on {
                sleep(PAUSE).await;
            }
            return goes_on;
        }
        self.losses += 1;
        if self.losses > LOSSES_MAX {
            return false;
        }
        say!("phalanx: lost the connection to the control node; resuming the copy through another one");
        let until = Instant::now() + PATIENCE;
        self.until = Some(until);
        while Instant::now() < until {
            match self.target.calls().await {
                Ok(calls) => {
                    self.calls = calls;
                    return true;
                }
                Err(_) => sleep(PAUSE).await,
            }
        }
        say!(
            "phalanx: no control node responded within {} s: specify others with --address",
            PATIENCE.as_secs()
        );
        false
    }
}
