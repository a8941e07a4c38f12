//! The methods that read the usage of users, and set their quotas.

use std::collections::BTreeMap;

use super::{Batches, unexpected};
use crate::model::backend::{Request, Response};
use crate::model::error::BatchError;
use crate::model::quota::{Quota, UsageReport};

impl Batches {
    /// Returns each user's current usage, and their totals for a month such as `2026-03`, or else for this month. The
    /// batches of an application that embeds a control node belong to the user `(application)`.
    ///
    /// # Errors
    /// Fails if the month is malformed, or the cluster is unavailable.
    pub async fn usage(&self, month: Option<&str>) -> Result<UsageReport, BatchError> {
        let response = self.call(Request::Usage(month.map(str::to_owned))).await?;
        if let Response::Usage(report) = response { Ok(report) } else { Err(unexpected()) }
    }

    /// Returns the quotas by user, including that of [`Quota::DEFAULT_USER`].
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub async fn quotas(&self) -> Result<BTreeMap<String, Quota>, BatchError> {
        let response = self.call(Request::Quotas).await?;
        if let Response::Quotas(quotas) = response { Ok(quotas) } else { Err(unexpected()) }
    }

    /// Sets a user's quota, which replaces the default one for them. Running items and jobs are not stopped.
    /// Returns warnings, such as that the cluster does not know the user.
    ///
    /// # Errors
    /// Fails unless the caller is an admin, and every control node runs version 0.1.14 or later.
    pub async fn set_quota(&self, user: &str, quota: Quota) -> Result<Vec<String>, BatchError> {
        let response = self.call(Request::SetQuota(user.to_owned(), Some(quota))).await?;
        if let Response::Warnings(warnings) = response { Ok(warnings) } else { Err(unexpected()) }
    }

    /// Removes a user's quota, if they have one, so that the default one applies.
    ///
    /// # Errors
    /// Fails unless the caller is an admin.
    pub async fn remove_quota(&self, user: &str) -> Result<(), BatchError> {
        self.call(Request::SetQuota(user.to_owned(), None)).await.map(drop)
    }
}
