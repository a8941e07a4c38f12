//! Makes requests for durable records linearizable. Without a quorum, a change is refused, and a read is served
//! from the local copy, unless that is missing or may belong to the wrong history.

use crate::Operated;
use crate::error::{ApiError, Code};

/// How a request uses the durable records: jobs, labels, data sets, topic rules, certificates and tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordAccess {
    /// The request never waits for consensus.
    None,
    Read,
    Write,
}

impl Operated {
    /// Brings the local copy of the records up to date for a request. Returns whether a read may be stale.
    ///
    /// # Errors
    /// Refuses a write if this node cannot catch up with a quorum, and a read if the node is blocked.
    pub(crate) async fn sync_records(&self, access: RecordAccess) -> Result<bool, ApiError> {
        match (self, access) {
            (Self::Control(control), RecordAccess::Read) => {
                let is_stale = !control.records().refresh().await;
                match control.consensus().local_status().obstacle {
                    Some(obstacle) => Err(ApiError::new(Code::NoQuorum, obstacle)),
                    None => Ok(is_stale),
                }
            }
            (Self::Control(control), RecordAccess::Write) => match control.records().catch_up().await {
                Ok(()) => Ok(false),
                Err(error) => Err(ApiError::caused("nothing was changed", error)),
            },
            _ => Ok(false),
        }
    }
}
