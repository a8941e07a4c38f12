//! Serves the requests about quotas, and refuses the work that a quota would never let run.

use phalanx_base::TimeSpan;
use phalanx_node::internal::Write;

use super::session::Session;
use crate::catalog::Group;
use crate::model::backend::Response;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;
use crate::model::quota::{Quota, TABLE, TIMEOUT_MAX, USER_BYTES_MAX, USERS_MAX};
use crate::model::{BatchState, Spec};

impl Session {
    pub(super) async fn quotas(&self) -> Result<Response, BatchError> {
        self.parts.catalog.check_supported().await?;
        Ok(Response::Quotas(Quota::list(&self.parts.monitor.records)))
    }

    pub(super) async fn set_quota(&self, user: &str, quota: Option<Quota>) -> Result<Response, BatchError> {
        if !self.principal.is_admin() {
            return Err(BatchError::new(BatchErrorKind::Denied, "only an admin may change a quota"));
        } else if user.is_empty() || user.len() > USER_BYTES_MAX || user.contains(char::is_control) {
            let message = format!("a user's name has 1 to {USER_BYTES_MAX} bytes, and no control characters");
            return Err(BatchError::invalid(message));
        }
        self.parts.catalog.check_supported().await?;
        self.parts.releases.enable(&feature::QUOTAS).await?;
        let write = match quota {
            Some(quota) => {
                self.check_new_quota(user, &quota).map(|()| Write::new().put(TABLE, user, quota.encode()))?
            }
            None => Write::new().delete(TABLE, user),
        };
        self.parts.monitor.records.commit(write).await.map_err(BatchError::unavailable)?;
        let warning = (quota.is_some() && !self.is_known_user(user)).then(|| {
            format!(
                "the user {user} has no login, token, invitation or batch; if the name is wrong, run `phalanx quota \
                 rm {user}`"
            )
        });
        Ok(Response::Warnings(Vec::from_iter(warning)))
    }

    fn is_known_user(&self, user: &str) -> bool {
        let certificates = &self.parts.certificates;
        [Quota::DEFAULT_USER, self.principal.name()].contains(&user)
            || !certificates.logins_of(user).is_empty()
            || certificates.list().iter().any(|it| it.name.as_str() == user)
            || certificates.credentials().iter().any(|it| it.name.as_str() == user)
            || !self.parts.catalog.groups(|entry| entry.header.owner == user).is_empty()
    }

    fn check_new_quota(&self, user: &str, quota: &Quota) -> Result<(), BatchError> {
        let (known, actual) =
            (Quota::list(&self.parts.monitor.records), self.parts.certificates.user_of(user));
        let problem = if actual != user {
            format!("{user} is a login of the user {actual}; set the quota of {actual}")
        } else if quota.timeout.is_some_and(|time| time.is_zero() || time > TIMEOUT_MAX) {
            "the timeout must be more than zero, and at most 365 days".to_owned()
        } else if known.len() >= USERS_MAX && !known.contains_key(user) {
            format!("a cluster may have {USERS_MAX} quotas; remove some, and use the default quota")
        } else {
            return Ok(());
        };
        Err(BatchError::invalid(problem))
    }

    /// Checks a new batch against the principal's quota, and then against the workers. Returns the warnings.
    pub(super) async fn check_fit(&self, spec: &Spec) -> Result<Vec<String>, BatchError> {
        let user = self.principal.name();
        let quota = self.parts.catalog.quota(user);
        quota.check_needs(user, "an item", &spec.needs)?;
        quota.check_settings(user, spec.priority, spec.timeout)?;
        let mut warnings = self.parts.schedulers.check(&quota.apply(spec.clone())).await?;
        warnings.extend(self.parts.schedulers.check_buckets(spec).await?);
        let limit = quota.timeout.filter(|_| spec.timeout.is_none()).map(TimeSpan);
        warnings
            .extend(limit.map(|limit| format!("the quota of {user} gives each item a timeout of {limit}")));
        Ok(warnings)
    }

    /// Checks that a retry does not give a user too many unfinished batches.
    pub(super) fn check_reopening(&self, whole: &Group) -> Result<(), BatchError> {
        match whole.state().is_finished() && whole.state() != BatchState::Succeeded {
            true => self.parts.catalog.check_count(&whole.first().header.owner, whole.name()),
            false => Ok(()),
        }
    }

    /// Checks a retry that keeps the settings, which may be older than the quota.
    pub(super) fn check_retry(&self, whole: &Group) -> Result<(), BatchError> {
        for (_, stored) in whole.members.iter().filter(|(_, it)| it.entry.state() != BatchState::Succeeded) {
            let header = &stored.entry.header;
            self.parts.catalog.quota(&header.owner).check_needs(
                &header.owner,
                "an item",
                &header.spec.needs,
            )?;
        }
        self.check_reopening(whole)
    }
}
