//! The quotas of users, their records in the cluster state, and the report of their usage.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{NodeId, Resources, TimeSpan};
use phalanx_node::internal::{Record, RecordTable, Records, Write};
use serde::{Deserialize, Serialize};

use crate::model::Spec;
use crate::model::error::{BatchError, BatchErrorKind};

pub(crate) const TABLE: RecordTable = RecordTable::new("quotas");

/// The format number that begins each record.
const FORMAT: u8 = 1;

/// The limits on the users in a list, and on their names. Such a list fits a response.
pub(crate) const USERS_MAX: usize = 2_000;
pub(crate) const USER_BYTES_MAX: usize = 128;

/// The longest timeout of a batch, which clients also use to lift an earlier one.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The limits of one user. `None` is unlimited.
///
/// # Examples
///
/// ```
/// # use phalanx_batch::{BatchError, Batches, Quota};
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// let mut quota = Quota::default();
/// (quota.cores, quota.priority) = (Some(16), Some(0));
/// batches.set_quota(Quota::DEFAULT_USER, quota).await?;
///
/// for (user, usage) in batches.usage(None).await?.users {
///     println!("{user} has {} cores, and {:?} of core time this month", usage.cores, usage.core_time);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The cores that the user's items and jobs may reserve at a time.
    pub cores: Option<u32>,
    /// The same for the resource `gpu`.
    pub gpus: Option<u32>,
    /// The limit on [`UserUsage::storage_bytes`]. Above it, uploads are refused and no item starts.
    pub storage_bytes: Option<u64>,
    /// The highest priority of a batch.
    pub priority: Option<i32>,
    /// The longest timeout of an item. It also applies to batches that have none.
    pub timeout: Option<Duration>,
    /// The number of unfinished batches and pipelines.
    pub batches: Option<u32>,
}

/// The usage of all users.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UsageReport {
    /// The month of the times, in UTC, such as `2026-03`.
    pub month: String,
    /// The users who have used anything, or have a quota of their own.
    pub users: BTreeMap<String, UserUsage>,
    /// Some of the nodes that have not answered, or are too old to measure. If there are any, the numbers may be too low.
    pub missing_nodes: Vec<NodeId>,
}

/// The current usage of one user, and their totals for one month.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserUsage {
    /// The cores of running items and of jobs, including pending and failed instances.
    pub cores: f64,
    /// The GPUs of running items and of jobs, including pending and failed instances.
    pub gpus: f64,
    /// The number of unfinished batches and pipelines.
    pub batches: u32,
    /// The size of all replicas of the user's batches, schedules and cached results.
    pub storage_bytes: u64,
    /// The reserved cores, multiplied by the time for which they were reserved.
    pub core_time: Duration,
    /// The same for GPUs.
    pub gpu_time: Duration,
    /// The measured CPU time of the items that run programs.
    pub cpu_time: Duration,
    /// The user's own quota, or else the default one.
    pub quota: Quota,
}

/// Cores and GPUs, in thousandths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Amount {
    pub(crate) cores: u64,
    pub(crate) gpus: u64,
}

impl Amount {
    pub(crate) fn of(needs: &Resources) -> Self {
        let get = |name: &str| needs.thousandths().find(|it| it.0 == name).map_or(0, |it| it.1);
        Self { cores: get("cores"), gpus: get("gpu") }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { cores: self.cores.saturating_add(other.cores), gpus: self.gpus.saturating_add(other.gpus) }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self { cores: self.cores.saturating_sub(other.cores), gpus: self.gpus.saturating_sub(other.gpus) }
    }

    pub(crate) fn times(self, count: u64) -> Self {
        Self { cores: self.cores.saturating_mul(count), gpus: self.gpus.saturating_mul(count) }
    }

    /// Returns how many times `need` fits.
    pub(crate) fn fits(self, need: Self) -> u64 {
        let times = [self.cores.checked_div(need.cores), self.gpus.checked_div(need.gpus)];
        times.into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// Formats the GPUs or the cores.
    pub(crate) fn text(self, is_gpus: bool) -> String {
        let (amount, noun) = if is_gpus { (self.gpus, "GPU") } else { (self.cores, "core") };
        format!("{} {noun}{}", amount as f64 / 1e3, if amount == 1_000 { "" } else { "s" })
    }
}

/// Returns the name and the record of the quota that applies to a user.
fn record<'a>(records: &Records, user: &'a str) -> Option<(&'a str, Record)> {
    [user, Quota::DEFAULT_USER].into_iter().find_map(|name| Some((name, records.get(TABLE, name)?)))
}

pub(crate) fn refusal(problem: impl std::fmt::Display) -> BatchError {
    BatchError::new(BatchErrorKind::Unschedulable, format!("{problem}, or ask an admin to raise the quota"))
}

impl Quota {
    /// The name of the quota that applies to each user who has none of their own.
    pub const DEFAULT_USER: &'static str = "default";

    pub(crate) fn of(records: &Records, user: &str) -> Self {
        record(records, user).map(|(_, record)| Self::decode(&record.value)).unwrap_or_default()
    }

    pub(crate) fn list(records: &Records) -> BTreeMap<String, Self> {
        records.list(TABLE).into_iter().map(|(user, record)| (user, Self::decode(&record.value))).collect()
    }

    pub(crate) fn encode(&self) -> Bytes {
        postcard::to_vec(&(FORMAT, self)).expect("numbers always encode").into()
    }

    /// A record that this version cannot read allows no work.
    fn decode(value: &[u8]) -> Self {
        let decoded = value.strip_prefix(&[FORMAT]).and_then(|rest| postcard::from_bytes(rest).ok());
        decoded.unwrap_or(Self { cores: Some(0), gpus: Some(0), ..Self::default() })
    }

    pub(crate) fn limit(&self) -> Amount {
        let thousandths = |limit: Option<u32>| limit.map_or(u64::MAX, |it| u64::from(it) * 1_000);
        Amount { cores: thousandths(self.cores), gpus: thousandths(self.gpus) }
    }

    /// Returns whether the quota limits a resource that work with these needs takes.
    pub(crate) fn counts(&self, needs: &Resources) -> bool {
        self.cores.is_some() || (self.gpus.is_some() && Amount::of(needs).gpus > 0)
    }

    /// Returns the settings with which workers run a batch, which may be older than the quota.
    pub(crate) fn apply(&self, spec: Spec) -> Spec {
        Spec {
            priority: spec.priority.min(self.priority.unwrap_or(i32::MAX)),
            timeout: spec.timeout.into_iter().chain(self.timeout).min(),
            // Any limit keeps a worker from taking items in advance, which would use the quota while they wait.
            max_running: spec.max_running.or(self.counts(&spec.needs).then_some(u32::MAX)),
            ..spec
        }
    }

    /// Checks that one item or instance could ever start.
    pub(crate) fn check_needs(&self, user: &str, what: &str, needs: &Resources) -> Result<(), BatchError> {
        let (need, limit) = (Amount::of(needs), self.limit());
        if need.cores == 0 && self.cores.is_some() {
            let message =
                format!("{what} needs no cores, but {user} has a quota of cores; declare how many it needs");
            return Err(BatchError::new(BatchErrorKind::Unschedulable, message));
        } else if limit.fits(need) > 0 {
            return Ok(());
        }
        let [need, limit] = [need, limit].map(|it| it.text(need.gpus > limit.gpus));
        Err(refusal(format!("{what} needs {need}, but the quota of {user} is {limit}; lower the need")))
    }

    /// Checks the settings that a user has requested. The defaults are only [lowered](Self::apply).
    pub(crate) fn check_settings(
        &self,
        user: &str,
        priority: i32,
        timeout: Option<Duration>,
    ) -> Result<(), BatchError> {
        let too_high = self.priority.filter(|max| priority != 0 && priority > *max);
        let too_long = self.timeout.filter(|max| timeout.is_some_and(|it| it > *max && it < TIMEOUT_MAX));
        let limit = match (too_high, too_long) {
            (Some(max), _) => format!("priority of at most {max}"),
            (_, Some(max)) => format!("timeout of at most {}", TimeSpan(max)),
            (None, None) => return Ok(()),
        };
        Err(refusal(format!("the quota of {user} allows a {limit}; lower it")))
    }
}

/// The resources of a job that has an owner.
#[derive(Debug)]
pub struct JobReservation {
    /// The job's owner.
    pub owner: String,
    /// The needs of each instance.
    pub needs: Resources,
    /// The number of instances that have their resources.
    pub live: u32,
    /// The same, with the instances that may yet start or restart. Items must leave their quota free.
    pub expected: u32,
}

pub(crate) type JobReservations = fn(&Records) -> Vec<JobReservation>;

/// The resources that a job's spec requests.
#[derive(Debug)]
pub struct JobDemand {
    /// The needs of each instance.
    pub needs: Resources,
    /// The number of instances, or `None` for one on each worker.
    pub count: Option<u32>,
}

impl JobDemand {
    fn total(&self) -> Amount {
        Amount::of(&self.needs).times(self.count.map_or(u64::MAX, u64::from))
    }

    /// Extends the `write` that replaces the `previous` demand of one of a user's jobs, so that it commits only if the
    /// `others` have not grown meanwhile. A job that does not grow is accepted even above the quota.
    ///
    /// # Errors
    /// Fails if the user's jobs would exceed their quota.
    pub fn admit(
        &self,
        records: &Records,
        user: &str,
        previous: Option<&Self>,
        others: impl FnOnce() -> Vec<Self>,
        write: Write,
    ) -> Result<Write, BatchError> {
        let Some((name, record)) = record(records, user) else { return Ok(write) };
        let quota = Quota::decode(&record.value);
        if self.count == Some(0) || !quota.counts(&self.needs) || previous.is_some_and(|it| it.covers(self)) {
            return Ok(write);
        }
        self.check(&quota, user, &others())?;
        Ok(write.if_revision(TABLE, name, Some(record.revision)).put(TABLE, name, record.value))
    }

    fn covers(&self, new: &Self) -> bool {
        let (before, after) = (Amount::of(&self.needs), Amount::of(&new.needs));
        before.fits(after) > 0
            && (after.cores > 0 || before.cores == 0)
            && new.count.unwrap_or(u32::MAX) <= self.count.unwrap_or(u32::MAX)
    }

    fn check(&self, quota: &Quota, user: &str, others: &[Self]) -> Result<(), BatchError> {
        quota.check_needs(user, "an instance", &self.needs)?;
        if self.count.is_none() {
            let message =
                format!("an instance on every worker could exceed the quota of {user}; set a count");
            return Err(BatchError::new(BatchErrorKind::Unschedulable, message));
        }
        let (own, limit) = (self.total(), quota.limit());
        let used = others.iter().map(Self::total).fold(Amount::default(), Amount::plus);
        if limit.minus(used).fits(own) > 0 {
            return Ok(());
        }
        let [total, limit] = [used.plus(own), limit].map(|it| it.text(own.gpus > limit.minus(used).gpus));
        Err(refusal(format!(
            "the jobs of {user} would need {total}, but their quota is {limit}; stop or shrink a job"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(needs: &str, count: Option<u32>) -> JobDemand {
        JobDemand { needs: needs.parse().unwrap(), count }
    }

    #[test]
    fn stored_quota_is_read_and_an_unknown_format_allows_nothing() {
        let quota = Quota { cores: Some(8), priority: Some(-1), ..Quota::default() };
        assert_eq!(Quota::decode(&[1, 1, 8, 0, 0, 1, 1, 0, 0]), quota);
        assert_eq!(Quota::decode(&[2, 0, 0, 0, 0, 0, 0]).limit(), Amount::default());
    }

    #[test]
    fn jobs_must_fit_together_and_cannot_hide_their_cores() {
        let quota = Quota { cores: Some(4), gpus: Some(1), ..Quota::default() };
        let fits =
            |needs, count| job(needs, count).check(&quota, "ann", &[job("cores=1,gpu=1", Some(1))]).is_ok();
        assert!(fits("cores=1.5", Some(2)));
        for (needs, count) in
            [("cores=1", Some(4)), ("cores=1", None), ("cores=1,gpu=0.5", Some(1)), ("disk=1", Some(1))]
        {
            assert!(!fits(needs, count), "{needs} {count:?}");
        }
        let old = job("cores=2", Some(9));
        assert!(old.covers(&job("cores=1", Some(8))));
        assert!(!old.covers(&job("disk=1", Some(9))) && !old.covers(&job("cores=2", None)));
    }
}
