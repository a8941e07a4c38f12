//! Authorizes and validates changes to the settings of a submitted batch.

use phalanx_jobs::items::BatchId;

use super::session::Session;
use super::validation::check_spec;
use crate::model::backend::Response;
use crate::model::error::BatchError;
use crate::model::feature;
use crate::model::revision::Amendment;

impl Session {
    pub(super) async fn amend(&self, id: BatchId, amendment: &Amendment) -> Result<Response, BatchError> {
        let (catalog, schedulers) = (&self.parts.catalog, &self.parts.schedulers);
        catalog.catch_up().await?;
        let group = catalog.group(id)?;
        let whole = catalog.group(group.first().header.spec.group_id(id))?;
        // New uploads are new code, and the results of one step become the input of the others.
        for (_, stored) in &whole.members {
            self.may_change(stored)?;
            self.may_submit(&stored.entry.header.spec)?;
        }
        self.parts.releases.enable(&feature::AMENDMENTS).await?;
        let (owner, patch) = (&whole.first().header.owner, &amendment.patch);
        let quota = catalog.quota(owner);
        quota.check_settings(owner, patch.priority.unwrap_or(0), patch.timeout)?;
        if amendment.retry.is_some() {
            self.check_reopening(&whole)?;
        }
        let mut warnings = Vec::new();
        for (_, stored) in group.members.iter().filter(|(member, _)| amendment.targets.contains(member)) {
            let Some(spec) = stored.patched_spec(&amendment.patch)? else { continue };
            let takes_uploads =
                spec.runs_commands() && spec.command().is_some_and(|command| command.directory.is_none());
            if amendment.patch.uploads.is_some() && !takes_uploads {
                return Err(BatchError::invalid("only a command without --cwd can get new uploads"));
            }
            let named = |it: BatchError| {
                BatchError::new(it.kind(), format!("cannot change batch {}: {it}", spec.name))
            };
            check_spec(&spec).map_err(named)?;
            if let Some(feature) = spec.newest_feature() {
                self.parts.releases.enable(&feature).await?;
            }
            if !patch.needs.is_empty() || amendment.retry.is_some() {
                quota.check_needs(owner, "an item", &spec.needs).map_err(named)?;
            }
            warnings.extend(schedulers.check(&quota.apply(spec.clone())).await.map_err(named)?);
        }
        warnings.dedup();
        catalog.amend(id, amendment).await?;

        if amendment.retry.as_ref().is_some_and(|(_, indexes)| indexes.is_empty()) {
            warnings.extend(Box::pin(self.rerun_lost(id, &[])).await?.conclude(true)?);
        }
        Ok(Response::Warnings(warnings))
    }
}
