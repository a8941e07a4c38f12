//! The tables of jobs, and the keys and encodings of their records.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{NodeId, fields};
use phalanx_jobs::wire::Instance;
use phalanx_node::internal::{RecordTable, Records};
use phalanx_supervision::{InstanceName, InstanceRecord, JobName, JobRecord, JobSpec, Tag};
use serde::{Deserialize, Serialize};

/// The [`StoredJob`] of each job.
pub const JOBS: RecordTable = RecordTable::new("jobs");
/// The record of each instance, by its [key](instance_key).
pub const INSTANCES: RecordTable = JOBS.child("instances");
/// The supervisor's record of each job.
pub const JOB_RECORDS: RecordTable = JOBS.child("job-records");
/// The recent versions of each job's spec.
pub const HISTORY: RecordTable = JOBS.child("job-history");
/// The name of each job's supervisor.
pub const CLAIMS: RecordTable = RecordTable::claims("job-claims");
/// The jobs whose specs are locked for a change.
pub const LOCKS: RecordTable = RecordTable::claims("job-locks");

/// The format number that begins each value in [`JOB_RECORDS`].
const JOB_RECORD_FORMAT: u8 = 1;

/// The value that is stored under a job's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredJob {
    /// An active job with this spec.
    Job(JobSpec),
    /// A removed job whose tasks have yet to end.
    Removing(JobSpec),
}

impl StoredJob {
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Returns `None` for a format or a critical field that this version does not know.
    pub fn decode(value: &[u8]) -> Option<Self> {
        fields::decode(value).ok()
    }

    pub fn spec(&self) -> &JobSpec {
        match self {
            Self::Job(spec) | Self::Removing(spec) => spec,
        }
    }
}

pub fn encode<T: Serialize>(value: &T) -> Bytes {
    fields::encode(value)
        .expect("a record contains only numbers, strings and bytes, which always encode")
        .into()
}

pub fn encode_job_record(record: &JobRecord) -> Bytes {
    encode(&(JOB_RECORD_FORMAT, record))
}

/// Reads the supervisor's record of a job.
pub fn job_record(records: &Records, job: &JobName) -> Option<JobRecord> {
    decode_job_record(&records.get(JOB_RECORDS, job.as_str())?.value)
}

/// Returns `None` for a format or a critical field that this version does not know.
fn decode_job_record(value: &[u8]) -> Option<JobRecord> {
    let (JOB_RECORD_FORMAT, record) = fields::decode(value).ok()? else { return None };
    Some(record)
}

/// Returns the name of an instance's record. A space is a safe separator, because job names contain none.
pub fn instance_key(job: &JobName, instance: &InstanceName) -> String {
    format!("{job} {}", instance_text(instance))
}

/// Formats an instance name for workers. The `#` before an index is unambiguous, because node names cannot
/// contain it.
pub fn instance_text(instance: &InstanceName) -> String {
    match instance {
        InstanceName::Index(index) => format!("#{index}"),
        InstanceName::Node(node) => node.to_string(),
    }
}

/// Converts a tag (a job, an instance and an attempt) to the `Instance` that is sent to workers. Valid job
/// and instance names always fit the worker's length limits.
pub fn instance_of(tag: &Tag) -> Result<Instance, String> {
    Instance::new(tag.job.as_str(), instance_text(&tag.instance), tag.attempt.0)
        .map_err(|error| error.to_string())
}

/// Parses the output of [`instance_text`].
pub fn instance_name(text: &str) -> Option<InstanceName> {
    match text.strip_prefix('#') {
        Some(index) => index.parse().ok().map(InstanceName::Index),
        None => NodeId::new(text).ok().map(InstanceName::Node),
    }
}

/// Reads the stored spec of one job.
pub fn find(records: &Records, job: &JobName) -> Option<StoredJob> {
    StoredJob::decode(&records.get(JOBS, job.as_str())?.value)
}

/// Reads the stored specs of all jobs, sorted by name. Skips those that cannot be decoded.
pub fn jobs(records: &Records) -> impl Iterator<Item = StoredJob> + use<> {
    records.list(JOBS).into_iter().filter_map(|(_, record)| StoredJob::decode(&record.value))
}

/// Reads the instance records of a job. Skips those that cannot be decoded.
pub fn instances(records: &Records, job: &JobName) -> Vec<InstanceRecord> {
    let stored = records.children(INSTANCES, job.as_str()).into_iter();
    stored.filter_map(|(_, record)| postcard::from_bytes(&record.value).ok()).collect()
}

/// Waits until a claim or a lock is deleted or replaced. Returns its revision if it is still there after `limit`.
pub async fn wait_for_release(
    records: &Records,
    table: RecordTable,
    name: &str,
    limit: Duration,
) -> Option<u64> {
    let (mut changes, revision) =
        (records.changes(), || records.get(table, name).map(|record| record.revision));
    let held = revision()?;
    let released = async { while revision() == Some(held) && changes.changed().await.is_ok() {} };
    records.timeout(limit, released).await.is_none().then_some(held)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A record stored in format 1 must stay readable. A change of the layout needs a new format number.
    #[test]
    fn a_stored_job_record_is_read() {
        let bytes = [&[1, 3][..], b"web", &[4, 2], &[7; 32], &[0], &[1, 1, 2], b"no", &[0]].concat();
        let record = decode_job_record(&bytes).unwrap();
        assert_eq!((record.job().as_str(), &encode_job_record(&record)[..]), ("web", &bytes[..]));
        assert_eq!(decode_job_record(&[&[2], &bytes[1..]].concat()), None);
    }

    proptest! {
        #[test]
        fn instance_name_round_trips(index: u32, node in "[a-zA-Z0-9._-]{1,64}") {
            for name in [InstanceName::Index(index), InstanceName::Node(NodeId::new(&node).unwrap())] {
                prop_assert_eq!(instance_name(&instance_text(&name)), Some(name.clone()));
                // Even the longest names fit in a key.
                let _ = instance_key(&"j".repeat(JobName::LENGTH_MAX).parse().unwrap(), &name);
            }
        }
    }
}
