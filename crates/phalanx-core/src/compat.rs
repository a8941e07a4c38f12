//! Recovers typed values from released types that have only text for them.

use phalanx_supervision::{End, EndKind};

/// The phrase by which clients of the released requests recognize a missing quorum.
pub(crate) const NO_QUORUM: &str = "the cluster state has no quorum";

pub(crate) const WORKER_STOPPED: &str = "its worker was told to stop";

/// Whether a task ended because its worker is stopping, which means that the worker accepts no new tasks.
pub(crate) fn ended_by_worker_stop(end: &End) -> bool {
    end.kind == EndKind::Killed && end.reason == WORKER_STOPPED
}

#[cfg(test)]
mod tests {
    use phalanx_node_core::internal::RecordError;

    use crate::{
        CertificateChangeError, JobChangeError, JobEditError, LabelsChangeError, RuleChangeError,
        SetChangeError, StateError,
    };

    #[test]
    fn released_errors_keep_the_fault_of_the_state() {
        for error in [StateError::Unknown, StateError::Stopped] {
            let record = || RecordError::State(error.clone());
            let faults = [
                JobChangeError::from(JobEditError::State(error.clone())).state_fault(),
                SetChangeError::from(record()).state_fault(),
                LabelsChangeError::from(record()).state_fault(),
                RuleChangeError::from(record()).state_fault(),
                CertificateChangeError::from(record()).state_fault(),
            ];
            assert_eq!(faults, [error.state_fault(); 5]);
        }
    }
}
