//! Lets a run finish a refresh that an earlier one has left incomplete.
//!
//! An interrupted or failed refresh leaves old results in the cache beside the new ones. So the user's cache directory has a
//! record of each refresh until a run of the batch has succeeded, and such a run reuses only the results of that refresh.

use phalanx_batch::BatchError;
use phalanx_batch::internal::{Refresh, RefreshId};
use serde::{Deserialize, Serialize};

use super::definition::Definition;
use super::last_run::KeyInputs;
use super::part::Part;
use super::user_records;
use crate::error::invalid;

#[derive(Serialize, Deserialize)]
struct Record {
    id: RefreshId,
    /// The identity of the batch whose success completes the refresh. A run of fewer items has another one.
    batch: Option<[u8; 16]>,
}

/// The refresh of one batch or step, which this run starts or continues.
pub struct PendingRefresh {
    record_name: String,
    record: Record,
    is_completed_by_success: bool,
    /// Whether an earlier run has started the refresh.
    pub is_continued: bool,
}

impl PendingRefresh {
    /// Makes `part` start a refresh if it asks for one, or else continue any unfinished one.
    pub fn attach(
        definition: &Definition,
        part: &mut Part,
        inputs: &KeyInputs,
    ) -> Result<Option<Self>, BatchError> {
        let record_name = format!("refreshes/{}", inputs.digest());
        let batch = definition.identity(true);
        let is_continued = !part.spec.has::<Refresh>();

        let record = match user_records::read::<Record>(&record_name) {
            Some(earlier) if is_continued => earlier,
            Some(earlier) => Record { id: RefreshId(part.id.0), ..earlier },
            None if is_continued => return Ok(None),
            None => Record { id: RefreshId(part.id.0), batch },
        };

        part.spec.fields.set(&record.id).map_err(invalid)?;

        // A pipe has no identity, so it may deliver fewer items than it did for the refresh.
        let is_completed_by_success = record.batch == batch && (batch.is_some() || !is_continued);
        Ok(Some(Self { record_name, is_completed_by_success, record, is_continued }))
    }

    /// Records the refresh. Call this before any item runs.
    pub fn begin(&self) {
        user_records::write(&self.record_name, &self.record);
    }

    /// Ends the refresh after the run has succeeded.
    pub fn end(&self) {
        if self.is_completed_by_success {
            user_records::remove(&self.record_name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_stable() {
        let record = Record { id: RefreshId(300), batch: Some([7; 16]) };
        assert_eq!(postcard::to_vec(&record).unwrap(), [&[0xac, 2, 1][..], &[7; 16]].concat());
    }
}
