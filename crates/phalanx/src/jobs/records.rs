//! The keys and encodings of jobs and their instances in the metadata.

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_metadata::{Key, Rule};
use phalanx_node::internal::{MetadataHandle, TableSpec, table};
use phalanx_supervision::{InstanceName, InstanceRecord, JobName, JobRecord, JobSpec};
use serde::{Deserialize, Serialize};

const JOBS: &str = "jobs";
const INSTANCES: &str = "instances";
/// The table of the supervisor's per-job records. Control nodes older than 0.1.13 store and replicate it
/// without reading it.
const JOB_RECORDS: &str = "job-records";

/// The format number that begins each value in [`JOB_RECORDS`].
const JOB_RECORD_FORMAT: u8 = 1;

/// The metadata tables of jobs. The last writer wins.
pub(crate) const TABLES: [TableSpec; 3] =
    [(JOBS, Rule::LastWriter), (INSTANCES, Rule::LastWriter), (JOB_RECORDS, Rule::LastWriter)];

/// The value that is stored under a job's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoredJob {
    /// An active job with this spec.
    Job(JobSpec),
    /// A removed job whose tasks have yet to end.
    Removing(JobSpec),
}

impl StoredJob {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn spec(&self) -> &JobSpec {
        match self {
            Self::Job(spec) | Self::Removing(spec) => spec,
        }
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    postcard::to_stdvec(value)
        .expect("a record contains only numbers, strings and bytes, which always encode")
        .into()
}

/// Returns the metadata key of a job's spec.
pub(crate) fn job_key(name: &JobName) -> Key {
    key(JOBS, name.as_str())
}

/// Returns the metadata key of the supervisor's record of a job.
pub(crate) fn job_record_key(name: &JobName) -> Key {
    key(JOB_RECORDS, name.as_str())
}

pub(crate) fn encode_job_record(record: &JobRecord) -> Bytes {
    encode(&(JOB_RECORD_FORMAT, record))
}

/// Decodes a job record. Returns `None` for a format that this version does not know.
pub(crate) fn decode_job_record(value: &[u8]) -> Option<JobRecord> {
    postcard::from_bytes(value.strip_prefix(&[JOB_RECORD_FORMAT])?).ok()
}

/// Returns the metadata key of a job's instance. A space is a safe separator, because job names contain none.
pub(crate) fn instance_key(job: &JobName, instance: &InstanceName) -> Key {
    key(INSTANCES, &format!("{job} {}", instance_text(instance)))
}

fn key(table_name: &'static str, name: &str) -> Key {
    Key::new(table(table_name), name)
        .expect("job and node names fit in a key and contain no control characters")
}

/// Formats an instance name for workers. The `#` before an index is unambiguous, because node names cannot
/// contain it.
pub(crate) fn instance_text(instance: &InstanceName) -> String {
    match instance {
        InstanceName::Index(index) => format!("#{index}"),
        InstanceName::Node(node) => node.to_string(),
    }
}

/// Parses the output of [`instance_text`].
pub(crate) fn instance_name(text: &str) -> Option<InstanceName> {
    match text.strip_prefix('#') {
        Some(index) => index.parse().ok().map(InstanceName::Index),
        None => NodeId::new(text).ok().map(InstanceName::Node),
    }
}

/// Reads all job specs and instance records. Skips values that cannot be decoded, such as those from a newer
/// version.
pub(crate) async fn read(
    metadata: &MetadataHandle,
) -> (BTreeMap<JobName, StoredJob>, BTreeMap<JobName, Vec<InstanceRecord>>) {
    let jobs = metadata.table(table(JOBS)).await.into_iter().filter_map(|(_, value)| {
        let stored: StoredJob = postcard::from_bytes(&value).ok()?;
        Some((stored.spec().name.clone(), stored))
    });
    let jobs = jobs.collect();
    let mut instances: BTreeMap<JobName, Vec<InstanceRecord>> = BTreeMap::new();
    for (_, value) in metadata.table(table(INSTANCES)).await {
        if let Ok(record) = postcard::from_bytes::<InstanceRecord>(&value) {
            instances.entry(record.job.clone()).or_default().push(record);
        }
    }
    (jobs, instances)
}

/// All job metadata that a supervisor reads.
pub(crate) struct Snapshot {
    pub(crate) jobs: BTreeMap<JobName, StoredJob>,
    pub(crate) instances: BTreeMap<JobName, Vec<InstanceRecord>>,
    /// The job records, still encoded because a supervisor decodes only those of the jobs that it takes over.
    pub(crate) job_records: BTreeMap<Key, Bytes>,
}

impl Snapshot {
    pub(crate) async fn read(metadata: &MetadataHandle) -> Self {
        // Read the job records first. Each derives from a spec, and this order keeps a record from being
        // newer than the spec that is read with it.
        let job_records = metadata.table(table(JOB_RECORDS)).await.into_iter().collect();
        let (jobs, instances) = read(metadata).await;
        Self { jobs, instances, job_records }
    }
}

/// Reads the stored spec of one job.
pub(crate) async fn find(metadata: &MetadataHandle, name: &JobName) -> Option<StoredJob> {
    postcard::from_bytes(&metadata.value(job_key(name)).await?).ok()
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
