//! Claims jobs for this node's supervisor, and writes their records.
//!
//! The ring picks a job's supervisor, but two nodes can disagree about the ring. So a supervisor first writes a
//! *claim*, whose revision is its *epoch*, and each of its writes is conditional on that epoch. A task starts only
//! after its record is committed. A supervisor that is deposed or has no quorum therefore starts nothing.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{NodeId, planted};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{Record, RecordError, Records, Write};
use phalanx_supervision::{InstanceName, InstanceRecord, JobName, JobRecord};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::CancelOnDrop;
use super::records::{self, CLAIMS, HISTORY, INSTANCES, JOB_RECORDS, JOBS};
use crate::log;

/// How long a node waits for a live holder to release a claim. It also limits how often two nodes that disagree about
/// the ring take a job from each other.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The size at which a write takes no further instance record.
const WRITE_BYTES: usize = 512 << 10;

/// Changes to one job's records. A later change to a record replaces an earlier one.
#[derive(Default)]
struct Batch {
    /// The instance records by their keys. `None` deletes one.
    instances: SortedMap<String, Option<EncodedInstance>>,
    job_record: Option<Bytes>,
    deletes_job: bool,
}

struct EncodedInstance {
    name: InstanceName,
    revision: u64,
    value: Bytes,
}

impl Batch {
    /// Removes and returns as many changes as fit into one write.
    fn take(&mut self) -> Self {
        let (job_record, deletes_job) = (self.job_record.take(), std::mem::take(&mut self.deletes_job));
        let (mut instances, mut bytes) = (SortedMap::new(), 0);
        while bytes < WRITE_BYTES
            && let Some((key, instance)) = self.instances.pop_first()
        {
            bytes += 128 + key.len() + instance.as_ref().map_or(0, |instance| instance.value.len());
            instances.insert(key, instance);
        }
        Self { instances, job_record, deletes_job }
    }

    /// Adds the changes of an earlier batch that has failed.
    fn restore(&mut self, earlier: Self) {
        for (key, instance) in earlier.instances {
            self.instances.entry(key).or_insert(instance);
        }
        self.job_record = self.job_record.take().or(earlier.job_record);
        self.deletes_job |= earlier.deletes_job;
    }

    fn is_empty(&self) -> bool {
        self.instances.is_empty() && self.job_record.is_none() && !self.deletes_job
    }

    fn write(&self, job: &str, epoch: u64) -> Write {
        let mut write = Write::new();
        if !planted!("write-without-epoch") {
            write = write.if_revision(CLAIMS, job, Some(epoch));
        }
        if self.deletes_job {
            let children = [INSTANCES, JOB_RECORDS, HISTORY].into_iter();
            let write = children.fold(write, |write, table| write.delete_children(table, job));
            return write.delete(JOBS, job).delete(CLAIMS, job);
        }
        write = self.job_record.iter().fold(write, |write, value| write.put(JOB_RECORDS, job, value.clone()));
        self.instances.iter().fold(write, |write, (key, instance)| match instance {
            Some(instance) => write.put(INSTANCES, key, instance.value.clone()),
            None => write.delete(INSTANCES, key),
        })
    }
}

/// A claim that this node holds.
#[derive(Default)]
struct Held {
    epoch: u64,
    /// The revision of the last write under this claim.
    revision: u64,
    /// When that write was sent.
    confirmed_at: Option<Instant>,
    queued: Batch,
    in_flight: Option<Batch>,
    /// The keys of the instance records that have changed since the supervisor read them.
    unread: SortedSet<String>,
    is_failing: bool,
}

impl Held {
    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.in_flight.iter().chain([&self.queued])
    }
}

enum Completion {
    Acquired(JobName, u64),
    /// A write under an epoch has ended. It has a revision, and the time at which it was sent.
    Written(JobName, u64, Result<(u64, Instant), RecordError>),
    Nothing,
}

/// A job whose claim or records have changed, with the instance records that have become durable.
pub(super) type Progress = (JobName, Vec<(InstanceName, u64)>);

/// The claims of one control node.
pub(super) struct Claims {
    records: Records,
    view: watch::Receiver<Arc<ClusterView>>,
    held: SortedMap<JobName, Held>,
    acquiring: SortedMap<JobName, CancelOnDrop>,
    /// The jobs that may have changes to write.
    unflushed: SortedSet<JobName>,
    work: FuturesUnordered<BoxFuture<'static, Completion>>,
}

impl Claims {
    pub(super) fn new(records: Records, view: watch::Receiver<Arc<ClusterView>>) -> Self {
        let (held, acquiring, unflushed, work) = Default::default();
        Self { records, view, held, acquiring, unflushed, work }
    }

    /// Acquires or releases a job's claim in the background. Returns whether this node holds it now.
    pub(super) fn want(&mut self, job: &JobName, is_wanted: bool) -> bool {
        let claim = self.records.get(CLAIMS, job.as_str());
        let epoch = claim.as_ref().map(|claim| claim.revision);
        if is_wanted && self.held.get(job).is_some_and(|held| Some(held.epoch) == epoch) {
            return true;
        }
        let (held, records) = (self.held.remove(job), self.records.clone());
        if !is_wanted {
            self.acquiring.remove(job);
            // An acquisition that was cancelled can also leave a claim. If this write fails, the next supervisor waits.
            if let Some(claim) =
                claim.filter(|claim| holder(claim).as_ref() == Some(&self.view.borrow().local.node))
            {
                let held = held.filter(|held| held.epoch == claim.revision);
                let last = held.map(|mut held| held.queued.take()).unwrap_or_default();
                let write = last.write(job.as_str(), claim.revision).delete(CLAIMS, job.as_str());
                self.work
                    .push(Box::pin(async move { records.commit(write).map(|_| Completion::Nothing).await }));
            }
        } else if !self.acquiring.contains_key(job) {
            let (acquire, abort) = abortable(acquire(records, self.view.clone(), job.clone()));
            self.work.push(Box::pin(acquire.map(|done| done.unwrap_or(Completion::Nothing))));
            self.acquiring.insert(job.clone(), CancelOnDrop(abort));
        }
        false
    }

    /// Notes that the instance records with these keys have changed. Returns the changed keys that this node is not
    /// about to overwrite, or `None` if it does not hold the job or is deleting it.
    pub(super) fn readable(&mut self, job: &JobName, keys: SortedSet<String>) -> Option<SortedSet<String>> {
        let held = self.held.get_mut(job).filter(|held| held.batches().all(|batch| !batch.deletes_job))?;
        let unread = std::mem::take(&mut held.unread).into_iter().chain(keys);
        let (later, now) =
            unread.partition(|key| held.batches().any(|batch| batch.instances.contains_key(key)));
        held.unread = later;
        Some(now)
    }

    /// Returns a number that is greater after each attempt that has been recorded, whoever supervises the job.
    pub(super) fn fencing_token(&self, job: &JobName) -> Option<u64> {
        self.held.get(job).map(|held| held.revision)
    }

    /// Confirms that this node holds a job, or did so at most `age_max` before the future runs.
    pub(super) fn confirm(
        &self,
        job: &JobName,
        age_max: Duration,
    ) -> impl Future<Output = bool> + Send + use<> {
        let held = self.held.get(job).map(|held| (held.epoch, held.confirmed_at));
        let (records, job) = (self.records.clone(), job.clone());
        async move {
            let Some((epoch, confirmed_at)) = held else { return false };
            let is_recent = confirmed_at.is_some_and(|at| at.elapsed() < age_max);
            (is_recent || records.catch_up().await.is_ok()) && epoch_of(&records, &job) == Some(epoch)
        }
    }

    pub(super) fn put_instance(&mut self, record: &InstanceRecord) {
        let (name, revision, value) = (record.instance.clone(), record.revision, records::encode(record));
        let key = records::instance_key(&record.job, &name);
        self.queue(&record.job, |batch| {
            _ = batch.instances.insert(key, Some(EncodedInstance { name, revision, value }))
        });
    }

    pub(super) fn delete_instance(&mut self, record: &InstanceRecord) {
        let key = records::instance_key(&record.job, &record.instance);
        self.queue(&record.job, |batch| _ = batch.instances.insert(key, None));
    }

    pub(super) fn put_job_record(&mut self, record: &JobRecord) {
        self.queue(record.job(), |batch| batch.job_record = Some(records::encode_job_record(record)));
    }

    pub(super) fn delete_job(&mut self, job: &JobName) {
        self.queue(job, |batch| *batch = Batch { deletes_job: true, ..Batch::default() });
    }

    fn queue(&mut self, job: &JobName, change: impl FnOnce(&mut Batch)) {
        if let Some(held) = self.held.get_mut(job) {
            change(&mut held.queued);
            self.unflushed.insert(job.clone());
        }
    }

    /// Starts the queued writes. Each job has one write in flight, which keeps its changes in order.
    fn flush(&mut self) {
        for job in std::mem::take(&mut self.unflushed) {
            let held =
                self.held.get_mut(&job).filter(|held| held.in_flight.is_none() && !held.queued.is_empty());
            let Some(held) = held else { continue };
            let write = held.in_flight.insert(held.queued.take()).write(job.as_str(), held.epoch);
            let (records, epoch) = (self.records.clone(), held.epoch);
            self.work.push(Box::pin(async move {
                let sent_at = Instant::now();
                let result = records.commit(write).await.map(|revision| (revision, sent_at));
                if result.is_err() {
                    sleep(RETRY_DELAY).await;
                }
                Completion::Written(job, epoch, result)
            }));
        }
    }

    /// Runs the writes until a job makes progress. Cancellation safe.
    pub(super) async fn next(&mut self) -> Progress {
        loop {
            self.flush();
            match self.work.next().await {
                Some(Completion::Acquired(job, epoch)) => {
                    self.acquiring.remove(&job);
                    self.held.insert(job.clone(), Held { epoch, revision: epoch, ..Held::default() });
                    return (job, Vec::new());
                }
                Some(Completion::Written(job, epoch, result)) => {
                    if let Some(durable) = self.handle_written(&job, epoch, result) {
                        return (job, durable);
                    }
                }
                Some(Completion::Nothing) => {}
                None => pending().await,
            }
        }
    }

    fn handle_written(
        &mut self,
        job: &JobName,
        epoch: u64,
        result: Result<(u64, Instant), RecordError>,
    ) -> Option<Vec<(InstanceName, u64)>> {
        let held = self.held.get_mut(job).filter(|held| held.epoch == epoch)?;
        let batch = held.in_flight.take()?;
        self.unflushed.insert(job.clone());
        match result {
            Ok((revision, sent_at)) => {
                (held.revision, held.confirmed_at, held.is_failing) = (revision, Some(sent_at), false);
                Some(batch.instances.into_values().flatten().map(|one| (one.name, one.revision)).collect())
            }
            Err(RecordError::Conflict) => self.held.remove(job).map(|_| Vec::new()),
            Err(error) => {
                if !std::mem::replace(&mut held.is_failing, true) {
                    log::warn!(%job, %error, "cannot record the state of a job, so it starts no task; retrying");
                }
                held.queued.restore(batch);
                None
            }
        }
    }
}

fn holder(claim: &Record) -> Option<NodeId> {
    NodeId::new(std::str::from_utf8(&claim.value).ok()?).ok()
}

fn epoch_of(records: &Records, job: &JobName) -> Option<u64> {
    records.get(CLAIMS, job.as_str()).map(|claim| claim.revision)
}

/// Claims a job. The local copy then has everything that earlier supervisors have written.
async fn acquire(records: Records, view: watch::Receiver<Arc<ClusterView>>, job: JobName) -> Completion {
    let (me, name) = (view.borrow().local.node.clone(), job.as_str());
    loop {
        let holder = records.get(CLAIMS, name).as_ref().and_then(holder);
        if holder.is_some_and(|holder| holder != me && view.borrow().is_alive(&holder)) {
            records::wait_for_release(&records, CLAIMS, name, HANDOVER_TIMEOUT).await;
        }
        // The condition keeps a deleted job from getting a claim that nothing would delete.
        if let Some(stored) = records.get(JOBS, name) {
            let write = Write::new().if_revision(JOBS, name, Some(stored.revision));
            let write = write.if_revision(CLAIMS, name, epoch_of(&records, &job));
            match records.commit(write.put(CLAIMS, name, me.to_string())).await {
                Ok(epoch) if epoch_of(&records, &job) == Some(epoch) => {
                    return Completion::Acquired(job, epoch);
                }
                Ok(_) => {}
                Err(error) => log::debug!(%job, %error, "cannot claim a job; retrying"),
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
