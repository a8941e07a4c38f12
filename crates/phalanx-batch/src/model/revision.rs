//! Changes to the settings of a submitted batch, and the record of the settings with which an attempt ran.

use std::time::Duration;

use phalanx_base::Resources;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::FieldError;
use phalanx_jobs::items::{BatchId, ItemEnd, Uploads};
use serde::{Deserialize, Serialize};

use crate::model::error::BatchError;
use crate::model::options::ThreadLimit;
use crate::model::retention::Retention;
use crate::model::{ItemResult, Spec, Status};

/// The options for a batch's automatic retries. Zero turns an option off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// The minimum time between a failure and the next attempt.
    pub delay: Duration,
    /// The number of bytes up to which an item's memory doubles after an out-of-memory kill.
    pub max_memory: u64,
}

impl Extension for RetryPolicy {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = true;
}

/// Marks a changed spec. The field is critical, because a worker of 0.1.13 keeps a batch's first settings.
#[derive(Serialize, Deserialize)]
pub(crate) struct Revision {
    pub(crate) number: u32,
    pub(crate) uploads_revision: u32,
    pub(crate) submitted: AttemptSettings,
}

impl Extension for Revision {
    const TAG: u16 = 9;
    const IS_CRITICAL: bool = true;
}

/// The settings with which an attempt ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptSettings {
    /// The number of times that the batch's settings had been changed.
    pub revision: u32,
    /// The revision that last changed the uploads.
    pub uploads_revision: u32,
    /// The reserved resources.
    pub needs: Resources,
    /// The time limit.
    pub timeout: Option<Duration>,
    /// The selector of the workers.
    pub selector: String,
}

impl Extension for AttemptSettings {
    const TAG: u16 = 6;
    const IS_CRITICAL: bool = false;
}

/// New values for some members of a [`Spec`] and its [`RetryPolicy`]. Zero removes a limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "`Spec` describes the members")]
pub struct Patch {
    /// The amounts to replace. The other resources stay.
    pub needs: Resources,
    pub selector: Option<String>,
    pub retries: Option<u32>,
    pub retry_delay: Option<Duration>,
    pub max_memory: Option<u64>,
    pub timeout: Option<Duration>,
    pub max_running: Option<u32>,
    pub max_failures: Option<u64>,
    pub priority: Option<i32>,
    pub lost_after: Option<Duration>,
    pub retention: Option<Duration>,
    pub uploads: Option<Uploads>,
}

impl Patch {
    /// Returns the combined effect of this patch and a later one.
    pub(crate) fn then(self, later: Self) -> Self {
        Self {
            needs: self.needs.with_all(&later.needs),
            selector: later.selector.or(self.selector),
            retries: later.retries.or(self.retries),
            retry_delay: later.retry_delay.or(self.retry_delay),
            max_memory: later.max_memory.or(self.max_memory),
            timeout: later.timeout.or(self.timeout),
            max_running: later.max_running.or(self.max_running),
            max_failures: later.max_failures.or(self.max_failures),
            priority: later.priority.or(self.priority),
            lost_after: later.lost_after.or(self.lost_after),
            retention: later.retention.or(self.retention),
            uploads: later.uploads.or(self.uploads),
        }
    }

    pub(crate) fn apply(&self, mut spec: Spec) -> Result<Spec, FieldError> {
        fn limit<T: Default + PartialEq>(new: Option<T>, old: Option<T>) -> Option<T> {
            new.or(old).filter(|limit| *limit != T::default())
        }
        let policy = spec.retry_policy();
        spec.set_retry_policy(RetryPolicy {
            delay: self.retry_delay.unwrap_or(policy.delay),
            max_memory: self.max_memory.unwrap_or(policy.max_memory),
        })?;
        if self.needs.get("cores").is_some_and(|cores| cores > 0.0) {
            spec.fields.set(&ThreadLimit)?;
        }
        if let Some(period) = self.retention {
            spec.fields.set(&Retention(period))?;
        }
        if let Some(uploads) = &self.uploads {
            spec.set_uploads(uploads.clone())?;
            spec = spec.without_upload_list().unwrap_or(spec);
        }
        Ok(Spec {
            needs: spec.needs.with_all(&self.needs),
            selector: self.selector.clone().unwrap_or(spec.selector),
            retries: self.retries.unwrap_or(spec.retries),
            timeout: limit(self.timeout, spec.timeout),
            max_running: limit(self.max_running, spec.max_running),
            max_failures: limit(self.max_failures, spec.max_failures),
            priority: self.priority.unwrap_or(spec.priority),
            lost_after: self.lost_after.unwrap_or(spec.lost_after),
            ..spec
        })
    }
}

/// A change of settings, and a retry that takes effect in the same transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// The batch itself, or the steps to change.
    pub targets: Vec<BatchId>,
    /// The new settings.
    pub patch: Patch,
    /// The revision from whose uploads those of the patch were derived.
    pub base: u32,
    /// The round that the caller has seen, and the items to retry. An empty list stands for all failures.
    pub retry: Option<(u32, Vec<u64>)>,
}

impl Amendment {
    /// Creates an amendment. In a pipeline, a retry changes the steps with failed items, if there are any. Otherwise
    /// all steps change that have not succeeded.
    ///
    /// # Errors
    /// Fails if the status is stale.
    pub fn new(status: &Status, patch: Patch, retry: Option<Vec<u64>>) -> Result<Self, BatchError> {
        if status.is_stale {
            return Err(BatchError::no_quorum());
        }
        let is_target = |step: &&Status| match retry.is_some() && status.totals.failed > 0 {
            true => step.totals.failed > 0,
            false => step.state != crate::BatchState::Succeeded || patch.retention.is_some(),
        };
        let steps = status.steps.iter().filter(is_target);
        let targets = steps.chain(status.steps.is_empty().then_some(status)).map(|it| it.id).collect();
        Ok(Self {
            targets,
            patch,
            base: status.spec.revision(),
            retry: retry.map(|items| (status.round, items)),
        })
    }
}

impl Spec {
    /// Returns the options for automatic retries.
    #[must_use]
    pub fn retry_policy(&self) -> RetryPolicy {
        self.fields.get().ok().flatten().unwrap_or_default()
    }

    /// Sets the options for automatic retries.
    ///
    /// # Errors
    /// Fails if the fields would be too large.
    pub fn set_retry_policy(&mut self, policy: RetryPolicy) -> Result<(), FieldError> {
        if policy == self.retry_policy() { Ok(()) } else { self.fields.set(&policy) }
    }

    fn revision_field(&self) -> Option<Revision> {
        self.fields.get().ok().flatten()
    }

    /// Returns the number of times that the settings were changed.
    #[must_use]
    pub fn revision(&self) -> u32 {
        self.revision_field().map_or(0, |it| it.number)
    }

    /// Returns the settings with which the batch was submitted, if they have changed.
    #[must_use]
    pub fn submitted_settings(&self) -> Option<AttemptSettings> {
        self.revision_field().map(|it| it.submitted)
    }

    pub(crate) fn attempt_settings(&self, needs: &Resources) -> AttemptSettings {
        let (revision, uploads_revision) =
            self.revision_field().map_or((0, 0), |it| (it.number, it.uploads_revision));
        let (needs, selector) = (needs.clone(), self.selector.clone());
        AttemptSettings { revision, uploads_revision, needs, timeout: self.timeout, selector }
    }

    /// Adds an attempt's settings to its outcome. To save space, a success with the submitted settings has none.
    pub(crate) fn record_settings(&self, needs: &Resources, end: &mut ItemEnd) {
        if end.failure.is_some() || *needs != self.needs || self.revision() > 0 {
            // The outcome is valid without them.
            let _ = end.fields.set(&self.attempt_settings(needs));
        }
    }
}

impl ItemResult {
    /// Returns the attempt's settings, unless it was lost, ran on 0.1.13, or succeeded with the submitted settings.
    #[must_use]
    pub fn settings(&self) -> Option<AttemptSettings> {
        self.end.fields.get().ok().flatten().filter(|_| !self.is_cached())
    }
}

/// Returns the amount of memory in bytes.
pub(crate) fn memory_of(resources: &Resources) -> u64 {
    resources.get("memory").unwrap_or(0.0) as u64
}
