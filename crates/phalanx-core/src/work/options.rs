//! The options that `run` and `map` share.

use std::time::Duration;

use phalanx_jobs::CallOptions;
use phalanx_placement::{Preferences, Requirements};

#[derive(Debug, Clone, Default)]
pub(super) struct Options {
    pub(super) requirements: Requirements,
    pub(super) preferences: Preferences,
    pub(super) restarts: u32,
    pub(super) deadline: Option<Duration>,
    pub(super) patience: Option<Duration>,
}

impl Options {
    /// Returns the options for calls to a task's worker.
    pub(super) fn call_options(&self) -> CallOptions {
        self.patience.map(|time| CallOptions::default().with_retry_timeout(time)).unwrap_or_default()
    }
}

/// Defines the methods that the `run` and `map` builders have in common.
macro_rules! work_options {
    ($builder:ty, $deadline:literal) => {
        impl<C: phalanx_jobs::JobClass> $builder {
            /// Sets the requirements that a worker must meet. Support for the job class is always required.
            /// With [`needs`](crate::Requirements::needs), a task waits until a worker has them free.
            pub fn requirements(mut self, requirements: phalanx_placement::Requirements) -> Self {
                self.options.requirements = requirements;
                self
            }

            /// Sets the preferences for ranking eligible workers. Preferences that spread tasks query every
            /// worker for its running tasks.
            pub fn preferences(mut self, preferences: phalanx_placement::Preferences) -> Self {
                self.options.preferences = preferences;
                self
            }

            /// Sets how many times a task may be restarted after its worker is lost or shuts down. The
            /// default is 0.
            ///
            /// A restarted task may run twice, repeating any work done before the worker was lost. A worker
            /// that was only disconnected may still be running the earlier attempt, which the control node
            /// stops as soon as it can reach the worker. Allow restarts only for tasks that are safe to
            /// repeat.
            pub fn restarts(mut self, count: u32) -> Self {
                self.options.restarts = count;
                self
            }

            #[doc = $deadline]
            /// When the limit is reached, the task is asked to stop and the caller gets
            /// [`RunError::TooLate`](crate::RunError::TooLate).
            pub fn deadline(mut self, time: std::time::Duration) -> Self {
                self.options.deadline = Some(time);
                self
            }

            /// Sets how long a disconnected worker has to reconnect before its task counts as lost. The
            /// default is 8 seconds. See [`CallOptions::patience`](crate::CallOptions::patience).
            pub fn retry_timeout(mut self, time: std::time::Duration) -> Self {
                self.options.patience = Some(time);
                self
            }

            /// The former name of [`retry_timeout`](Self::retry_timeout).
            #[deprecated(since = "0.1.14", note = "renamed to `retry_timeout`")]
            pub fn patience(self, time: std::time::Duration) -> Self {
                self.retry_timeout(time)
            }
        }
    };
}

pub(super) use work_options;
