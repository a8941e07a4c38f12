//! Waits until enough workers have joined the cluster.

use std::fmt;
use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_placement::{NeverPlaceable, Requirements};
use tokio::time::{Instant, sleep_until};

use crate::control::Control;

/// The default time to wait for workers.
const DEADLINE: Duration = Duration::from_secs(60);

/// The initial backoff between listings of the workers. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

impl Control {
    /// Waits until at least `count` workers meet the requirements, and returns their names. Useful before
    /// starting the first task.
    ///
    /// ```no_run
    /// # use phalanx::{Control, Requirements, TooFewWorkers};
    /// # async fn example(control: Control) -> Result<(), TooFewWorkers> {
    /// let with_gpu = Requirements { selector: "gpu".parse().unwrap(), ..Requirements::default() };
    /// control.wait_for_workers(&with_gpu, 3).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The default timeout is one minute; change it with [`within`](WaitForWorkers::within). Control nodes
    /// are workers too, and count if they meet the requirements.
    ///
    /// # Errors
    /// On timeout, returns [`TooFewWorkers`] with the eligible workers and the reasons why the others are not
    /// eligible.
    pub fn wait_for_workers(&self, requirements: &Requirements, count: usize) -> WaitForWorkers {
        WaitForWorkers { control: self.clone(), requirements: requirements.clone(), count, within: DEADLINE }
    }
}

/// A builder for waiting for workers, created by [`Control::wait_for_workers`]. Await it to start waiting.
#[must_use = "nothing happens until it is awaited"]
pub struct WaitForWorkers {
    control: Control,
    requirements: Requirements,
    count: usize,
    within: Duration,
}

phalanx_base::opaque_debug!(WaitForWorkers);

impl WaitForWorkers {
    /// Sets the timeout. The default is one minute.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = time;
        self
    }
}

impl IntoFuture for WaitForWorkers {
    type Output = Result<Vec<NodeId>, TooFewWorkers>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let start = Instant::now();
            let mut backoff = BACKOFF_MIN;
            loop {
                let workforce = self.control.workforce().await;
                let (fitting, others) = workforce.eligible(&self.requirements);
                if fitting.len() >= self.count {
                    return Ok(fitting);
                }

                let left = self.within.saturating_sub(start.elapsed());
                if left.is_zero() {
                    return Err(TooFewWorkers {
                        wanted: self.count,
                        fitting,
                        others,
                        silent: workforce.silent().to_vec(),
                    });
                }
                sleep_until(Instant::now() + backoff.min(left)).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        })
    }
}

/// The error returned when [`Control::wait_for_workers`] times out.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TooFewWorkers {
    /// The number of workers that were required.
    pub wanted: usize,
    /// The workers that meet the requirements.
    pub fitting: Vec<NodeId>,
    /// The reasons why the other workers do not meet the requirements, or `None` if there are no others.
    pub others: Option<NeverPlaceable>,
    /// The control nodes that did not respond. The workers that they host are not counted.
    pub silent: Vec<NodeId>,
}

impl std::error::Error for TooFewWorkers {}

impl fmt::Display for TooFewWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { wanted, fitting, others, silent: unreachable } = self;
        let fit = if fitting.len() == 1 { "fits" } else { "fit" };
        write!(f, "{} of {wanted} wanted workers {fit}; ", fitting.len())?;
        match others {
            Some(others) => write!(f, "the others do not: {others}")?,
            None => f.write_str("there are no others")?,
        }
        for control in unreachable {
            write!(f, "; control node {control} did not report its workers")?;
        }
        Ok(())
    }
}
