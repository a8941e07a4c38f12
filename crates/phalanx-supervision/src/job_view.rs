//! A supervised job, as its supervisor shows it.

use crate::event::JobStatus;
use crate::job::Job;
use crate::record::InstanceRecord;
use crate::spec::JobSpec;

/// A job as it is.
#[derive(Debug, Clone, Copy)]
pub struct JobView<'a>(pub(crate) &'a Job);

impl<'a> JobView<'a> {
    /// What was asked for.
    #[must_use]
    pub fn spec(&self) -> &'a JobSpec {
        &self.0.spec
    }

    /// How it is as a whole.
    #[must_use]
    pub fn status(&self) -> JobStatus {
        self.0.status
    }

    /// Whether a new version is on its way, and waits since something failed.
    #[must_use]
    pub fn is_rollout_paused(&self) -> bool {
        self.0.is_paused()
    }

    /// Its instances as they are, in the order of their names; the last changes may not be durable yet.
    pub fn records(&self) -> impl Iterator<Item = &'a InstanceRecord> {
        self.0.instances.values().map(|instance| &instance.record)
    }
}
