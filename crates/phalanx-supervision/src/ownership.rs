//! The added fields that record who may change a job.

use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use crate::spec::JobSpec;

// Neither field is critical, because a control node of 0.1.13 must still supervise the job.
#[derive(Serialize, Deserialize)]
struct Owner(String);

impl Extension for Owner {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

#[derive(Serialize, Deserialize)]
struct Shared;

impl Extension for Shared {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

impl JobSpec {
    /// Returns the user who created the job, or `None` if the application or a version before 0.1.14 did.
    #[must_use]
    pub fn owner(&self) -> Option<String> {
        self.preferences.job_fields.get().ok()?.map(|Owner(user)| user)
    }

    /// Returns whether other users may change the job, even in a cluster that enforces ownership.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        matches!(self.preferences.job_fields.get(), Ok(Some(Shared)))
    }

    /// Sets whether the job [is shared](Self::is_shared). Replacing `preferences` afterwards resets this.
    #[must_use]
    pub fn with_shared(self, is_shared: bool) -> Self {
        self.with_field(is_shared.then_some(Shared))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_owner(self, user: Option<String>) -> Self {
        self.with_field(user.map(Owner))
    }

    /// Copies the owner and the sharing of `current`, which restoring an earlier version must not change.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ownership_of(self, current: &Self) -> Self {
        self.with_owner(current.owner()).with_shared(current.is_shared())
    }

    fn with_field<E: Extension>(mut self, value: Option<E>) -> Self {
        self.preferences.job_fields.remove::<E>();
        if let Some(value) = value {
            // This fails only if unknown fields fill the list. The operator service then refuses the spec.
            let _ = self.preferences.job_fields.set(&value);
        }
        self
    }
}
