//! The operations that show the usage of users, and set their quotas.

use std::fmt;
use std::str::FromStr;

use phalanx::OperatorRole::Admin;
use phalanx_batch::{BatchError, BatchErrorKind, Quota, UserUsage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ApiOperation, Context, Entry, Method, Spec, Text};
use crate::forms::{ApiError, Size, TimeSpan};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<GetUsage>(),
    Entry::of::<ListQuotas>(),
    Entry::of::<SetQuota>(),
    Entry::of::<RemoveQuota>(),
];

/// A value, or `unlimited`.
#[derive(Debug, Clone, Copy)]
pub struct Limit<T>(pub Option<T>);

/// The value of a [`Limit`].
trait LimitValue: FromStr<Err: fmt::Display> {
    fn read(text: &str) -> Result<Self, String> {
        text.parse::<Self>().map_err(|error| error.to_string())
    }
}

impl LimitValue for TimeSpan {}

impl LimitValue for u32 {
    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "expected a whole number without a unit, such as 4".to_owned())
    }
}

impl LimitValue for i32 {
    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "expected a whole number, such as 0 or -1".to_owned())
    }
}

impl LimitValue for Size {
    fn read(text: &str) -> Result<Self, String> {
        match text.trim().parse::<f64>() {
            Ok(number) if number.is_normal() => Err("the size needs a unit, such as 100GiB".to_owned()),
            _ => text.parse::<Self>().map_err(|error| error.to_string()),
        }
    }
}

impl<T: LimitValue> FromStr for Limit<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = (text != "unlimited").then(|| T::read(text)).transpose();
        value.map(Self).map_err(|error| format!("{error}; to remove the limit, write `unlimited`"))
    }
}

impl<T: fmt::Display> fmt::Display for Limit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("unlimited"),
        }
    }
}

/// A user's limits. Null is unlimited.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct QuotaView {
    /// The user, or `default` for each user without a quota of their own.
    pub user: String,
    pub cores: Option<u32>,
    pub gpus: Option<u32>,
    pub storage_bytes: Option<u64>,
    pub priority: Option<i32>,
    pub timeout: Option<String>,
    pub batches: Option<u32>,
}

impl From<(String, Quota)> for QuotaView {
    fn from((user, quota): (String, Quota)) -> Self {
        let Quota { cores, gpus, storage_bytes, priority, timeout, batches, .. } = quota;
        let timeout = timeout.map(|time| TimeSpan(time).to_string());
        Self { user, cores, gpus, storage_bytes, priority, timeout, batches }
    }
}

/// One user's current usage, and their totals for the month.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UserUsageView {
    pub user: String,
    /// The cores of running items and of jobs, including pending and failed instances.
    pub cores: f64,
    /// The GPUs of running items and of jobs, including pending and failed instances.
    pub gpus: f64,
    /// The number of unfinished batches and pipelines.
    pub batches: u32,
    /// The size of all replicas of the user's batches, schedules and cached results.
    pub storage_bytes: u64,
    /// The reserved cores, multiplied by the time for which they were reserved.
    pub core_seconds: f64,
    /// The same for GPUs.
    pub gpu_seconds: f64,
    /// The measured CPU time of the items that run programs.
    pub cpu_seconds: f64,
    pub quota: QuotaView,
}

/// The usage of all users.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UsageReportView {
    pub month: String,
    pub users: Vec<UserUsageView>,
    /// Some of the nodes that have not answered, or are too old to measure. If there are any, the numbers may be too low.
    pub missing_nodes: Vec<String>,
}

/// Show each user's cores, GPUs and storage, and their resource time in one month.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetUsage {
    /// The month in UTC, such as 2026-03. The default is the current one.
    pub month: Option<String>,
}

impl ApiOperation for GetUsage {
    const SPEC: Spec = Spec::get("get_usage", "usage").in_caller();
    type Response = UsageReportView;

    async fn run(self, cx: &Context) -> Result<UsageReportView, ApiError> {
        let report = cx.batches().usage(self.month.as_deref()).await?;
        let view = |(user, it): (String, UserUsage)| UserUsageView {
            quota: (user.clone(), it.quota).into(),
            user,
            cores: it.cores,
            gpus: it.gpus,
            batches: it.batches,
            storage_bytes: it.storage_bytes,
            core_seconds: it.core_time.as_secs_f64(),
            gpu_seconds: it.gpu_time.as_secs_f64(),
            cpu_seconds: it.cpu_time.as_secs_f64(),
        };
        let missing_nodes = report.missing_nodes.iter().map(ToString::to_string).collect();
        Ok(UsageReportView {
            month: report.month,
            users: report.users.into_iter().map(view).collect(),
            missing_nodes,
        })
    }
}

/// List the quotas.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuotas {}

impl ApiOperation for ListQuotas {
    const SPEC: Spec = Spec::get("list_quotas", "quotas").in_caller();
    type Response = Vec<QuotaView>;

    async fn run(self, cx: &Context) -> Result<Vec<QuotaView>, ApiError> {
        Ok(cx.batches().quotas().await?.into_iter().map(QuotaView::from).collect())
    }
}

/// Change some limits of a user, whose first quota starts as a copy of the default one. `unlimited` removes a limit.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetQuota {
    /// The user, or `default` for each user without a quota of their own.
    pub user: String,
    /// The cores that items and jobs may reserve at a time.
    pub cores: Option<Text<Limit<u32>>>,
    /// The GPUs that items and jobs may reserve at a time.
    pub gpus: Option<Text<Limit<u32>>>,
    /// The size of all replicas of the user's files, such as 100GiB.
    pub storage: Option<Text<Limit<Size>>>,
    /// The highest priority of a batch.
    pub priority: Option<Text<Limit<i32>>>,
    /// The longest and the default timeout of an item, such as 12h.
    pub timeout: Option<Text<Limit<TimeSpan>>>,
    /// The number of unfinished batches and pipelines.
    pub batches: Option<Text<Limit<u32>>>,
}

impl ApiOperation for SetQuota {
    const SPEC: Spec = Spec::post("set_quota", "quota", Admin).in_caller();
    type Response = QuotaView;

    async fn run(self, cx: &Context) -> Result<QuotaView, ApiError> {
        fn changed<T>(new: Option<Text<Limit<T>>>, old: Option<T>) -> Option<T> {
            new.map_or(old, |Text(Limit(new))| new)
        }
        let quotas = cx.batches().quotas().await?;
        let mut quota =
            quotas.get(&self.user).or(quotas.get(Quota::DEFAULT_USER)).copied().unwrap_or_default();
        quota.cores = changed(self.cores, quota.cores);
        quota.gpus = changed(self.gpus, quota.gpus);
        quota.storage_bytes = changed(self.storage, quota.storage_bytes.map(Size)).map(|size| size.0);
        quota.priority = changed(self.priority, quota.priority);
        quota.timeout = changed(self.timeout, quota.timeout.map(TimeSpan)).map(|time| time.0);
        quota.batches = changed(self.batches, quota.batches);
        for warning in cx.batches().set_quota(&self.user, quota).await? {
            cx.warn(warning);
        }
        Ok((self.user, quota).into())
    }
}

/// Remove a user's quota, so that the default one applies, and return it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveQuota {
    /// The user, or `default`.
    pub user: String,
}

impl ApiOperation for RemoveQuota {
    const SPEC: Spec = Spec::new("remove_quota", Method::Delete, "quota", Admin).in_caller();
    type Response = QuotaView;

    async fn run(self, cx: &Context) -> Result<QuotaView, ApiError> {
        let removed = cx.batches().quotas().await?.remove_entry(&self.user);
        cx.batches().remove_quota(&self.user).await?;
        let message = format!("there is no quota for {}; `phalanx quota ls` lists the quotas", self.user);
        Ok(removed.ok_or_else(|| BatchError::new(BatchErrorKind::NotFound, message))?.into())
    }
}
