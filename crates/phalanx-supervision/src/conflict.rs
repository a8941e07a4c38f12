//! Resolves conflicts between the local record of an instance and one that another supervisor wrote.

use crate::instance::Instance;
use crate::record::{InstanceRecord, Place};
use crate::state::InstanceState;

impl Instance {
    /// Returns whether `record` describes the same attempt on the same worker boot as the local record.
    pub(crate) fn is_same_run(&self, record: &InstanceRecord) -> bool {
        let is_same =
            |(own, other): (&Place, &Place)| (&own.node, own.generation) == (&other.node, other.generation);
        let is_same_place = self.record.place.as_ref().zip(record.place.as_ref()).is_some_and(is_same);
        self.record.attempt == record.attempt && is_same_place
    }

    /// Keeps the local state despite a newer `record` of the same run, if that record only marks the attempt
    /// as `Unknown` or has the same state. Both occur when another supervisor briefly had the job too.
    /// Returns whether the local state was kept.
    pub(crate) fn keep_local_state(&mut self, record: &InstanceRecord) -> bool {
        let state = self.state();
        let is_known = state.is_live() && state != InstanceState::Unknown && self.is_same_run(record);
        if is_known && record.state == InstanceState::Unknown {
            // Keep the other supervisor's history of earlier attempts.
            let (place, replaces_lost) = (self.record.place.take(), self.record.replaces_lost);
            self.record = InstanceRecord { state, place, replaces_lost, ..record.clone().truncated() };
            self.touch();
            return true;
        }
        let is_equal = is_known && record.state == state && record.place == self.record.place;
        if is_equal {
            self.record = record.clone().truncated();
            (self.sent, self.durable) = (record.revision, record.revision);
        }
        is_equal
    }

    /// Persists the local record again if another supervisor has overwritten it with the losing `record`.
    /// Otherwise, other nodes would read stale state until the next change.
    pub(crate) fn rewrite_if_overwritten(&mut self, record: &InstanceRecord) {
        // This supervisor's own earlier records are not conflicts.
        let is_conflict = record.revision == self.record.revision || record.state == InstanceState::Unknown;
        if self.durable >= self.record.revision && is_conflict && record.state != self.state() {
            self.touch();
        }
    }
}
