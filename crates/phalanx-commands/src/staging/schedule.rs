//! Plans a schedule. Its batch or pipeline is submitted as a *template*, which never starts, and which each tick copies.

use phalanx_base::Entropy;
use phalanx_batch::internal::ReadsTick;
use phalanx_batch::{BatchError, Batches, Schedule, ScheduleStatus};
use phalanx_jobs::items::BatchId;
use phalanx_transport::SystemEntropy;

use super::definition::{Definition, LocalAccess};
use super::in_place::list_at_each_tick;
use super::part::Part;
use super::submission::submit;
use super::warnings::WarningSink;
use crate::error::invalid;
use crate::form::{EDITION, FormError};

/// A schedule whose template is ready to be sent.
pub struct Template {
    pub schedule: Schedule,
    pub id: BatchId,
    pub name: String,
    pub parts: Vec<Part>,
}

impl Template {
    pub async fn prepare(
        definition: &Definition,
        access: Option<LocalAccess<'_>>,
    ) -> Result<Self, BatchError> {
        let missing = FormError::new(
            "every",
            r#"missing: give a cron expression such as "30 2 * * *", or an interval"#,
        );
        let schedule = definition.form.schedule().and_then(|schedule| schedule.ok_or(missing));
        let schedule = schedule.map_err(|error| definition.locate(&error))?;

        let id = BatchId(SystemEntropy::new().bits64());
        let name = format!("template-{id}");
        let mut parts = definition.prepare(&name, id, access).await?;
        if definition.form.local.in_place {
            check_in_place(definition, &parts)?;
        }
        check_cache(definition, &parts)?;

        // A dry run shows the items that a run would have now.
        if definition.lists_at_each_tick() && !definition.form.dry_run {
            list_at_each_tick(&mut parts)?;
        }
        Ok(Self { schedule, id, name, parts })
    }

    /// Stores the template, and creates or updates the schedule.
    pub(crate) async fn apply(
        self,
        batches: &Batches,
        warnings: &WarningSink,
    ) -> Result<ScheduleStatus, BatchError> {
        submit(batches, warnings, self.id, self.parts, None).await?;
        batches.schedules().adopt(self.schedule, self.id).await
    }
}

/// Returns whether each run lists the items of `part` again.
fn is_listed(definition: &Definition, part: &Part) -> bool {
    definition.lists_at_each_tick() && part.source.directory.is_some()
}

/// Refuses to cache the items of files that are read in place, but hashed only once.
fn check_in_place(definition: &Definition, parts: &[Part]) -> Result<(), BatchError> {
    for part in parts.iter().filter(|part| part.spec.is_cached() && !is_listed(definition, part)) {
        if part.source.root.is_some() || part.source.file_columns.is_some() {
            return Err(invalid(format!(
                "a schedule cannot hash its input files again at each tick: turn the cache off, remove --in-place, or \
                 use the edition {EDITION} and name a directory in `each`"
            )));
        }
    }
    Ok(())
}

/// Warns of a cached batch or step whose inputs are the same at every tick, unless the step itself sets `cache`.
fn check_cache(definition: &Definition, parts: &[Part]) -> Result<(), BatchError> {
    let Definition { form, warnings, .. } = definition;
    for part @ Part { spec, .. } in parts {
        let can_change = spec.receives_items()
            || is_listed(definition, part)
            || !spec.awaited_steps().is_empty()
            || spec.has::<ReadsTick>();
        let text = match spec.step.as_ref().map(|step| &step.name) {
            _ if can_change || !spec.is_cached() => continue,
            Some(name) if form.steps.get(name).is_some_and(|step| step.cache.is_some()) => continue,
            Some(name) => format!(
                "step {name} is cached and its inputs never change, so it runs only at the first tick: set \
                 cache = false in the step, or cache = true if that is intended"
            ),
            None => "the inputs never change, so cached items run only at the first tick: turn the cache off"
                .to_owned(),
        };
        warnings.strict(form.strict).input(&text).map_err(invalid)?;
    }
    Ok(())
}
