//! The orders and notices of the data scenario. Each control node numbers its writes from 1.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::topics::Run;

/// A step of the data scenario for a control node to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DataOrder {
    /// Creates the set.
    Create,
    /// Starts writing objects and records continuously.
    Write,
    /// Stops the continuous writing of objects and records.
    Rest,
    /// Verifies these acknowledged writes, which are grouped by writer.
    Check(BTreeMap<String, Acknowledged>),
}

/// The sequence numbers of the object writes and record writes that one control node made and that were
/// acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledged {
    pub(crate) objects: Vec<Run>,
    pub(crate) records: Vec<Run>,
}

impl Acknowledged {
    pub(crate) fn count(runs: &[Run]) -> u64 {
        runs.iter().map(|(first, last)| last - first + 1).sum()
    }
}

/// A control node's report in the data scenario.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DataNotice {
    /// The result of creating the set.
    Created(Result<(), String>),
    /// The writes that were acknowledged since the last such notice.
    Wrote(Acknowledged),
    /// The writer has stopped, and has no write in flight.
    Rests,
    /// The result of the verification, or the error that prevented it.
    Checked(Result<DataLoss, String>),
}

/// The number of acknowledged writes that failed verification.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataLoss {
    /// The number of objects that are missing or have the wrong content.
    pub(crate) objects: u64,
    /// The number of records that are missing.
    pub(crate) records: u64,
    /// The number of records that were applied more than once.
    pub(crate) records_doubled: u64,
}
