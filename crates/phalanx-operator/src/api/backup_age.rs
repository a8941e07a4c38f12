//! The record of the latest backup, from which `doctor` learns that the next one is overdue.

use phalanx::OperatorRole::Admin;
use phalanx::Transaction;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ApiOperation, Context, Spec, Text};
use crate::client::milliseconds;
use crate::forms::{ApiError, TimeSpan, time};

/// The key of the record.
const KEY: &str = "backup\0";

/// The first byte of the record. The time of the backup and its maximum age follow, in milliseconds.
const FORMAT: u8 = 1;

fn encode(saved_ms: u64, max_age_ms: u64) -> Vec<u8> {
    postcard::serialize_with_flavor(&(saved_ms, max_age_ms), vec![FORMAT]).expect("numbers always encode")
}

fn decode(value: &[u8]) -> Option<(u64, u64)> {
    postcard::from_bytes(value.strip_prefix(&[FORMAT])?).ok()
}

/// Records that a complete backup has just been saved.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecordBackup {
    /// The time after which the next backup is overdue, or zero if none is expected.
    pub(crate) max_age: Text<TimeSpan>,
}

impl ApiOperation for RecordBackup {
    const SPEC: Spec = Spec::post("record_backup", "backup/age", Admin).about("max_age");
    type Response = ();

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        let control = cx.control()?;
        let value = encode(control.certificates().cluster_time_ms(), milliseconds(**self.max_age));
        control.consensus().commit(Transaction::new().put(KEY, value)).await?;
        Ok(())
    }
}

/// Returns the time of the latest backup, if the next one is overdue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetOverdueBackup {}

impl ApiOperation for GetOverdueBackup {
    const SPEC: Spec = Spec::get("get_overdue_backup", "backup/age");
    type Response = Option<String>;

    async fn run(self, cx: &Context) -> Result<Option<String>, ApiError> {
        let control = cx.control()?;
        let Some(entry) = control.consensus().local_entry(KEY.to_owned()).await? else { return Ok(None) };
        let unreadable = || ApiError::failed("a later version has recorded the backup; upgrade this node");
        let (saved_ms, max_age_ms) = decode(&entry.value).ok_or_else(unreadable)?;

        let age_ms = control.certificates().cluster_time_ms().saturating_sub(saved_ms);
        Ok((max_age_ms > 0 && age_ms > max_age_ms).then(|| time(saved_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_stable() {
        assert_eq!(encode(300, 5), [1, 0xac, 2, 5]);
        assert_eq!(decode(&[1, 0xac, 2, 5]), Some((300, 5)));
        assert_eq!(decode(&[2, 0xac, 2, 5]), None);
    }
}
