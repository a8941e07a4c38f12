//! Opens a queue, whether or not it exists.

use phalanx_base::Resources;
use phalanx_jobs::JobClass;

use super::{Batch, BatchBuilder, BatchSettings};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::options::KillWhenLost;
use crate::model::retention::Retention;
use crate::model::revision::Patch;
use crate::model::{Spec, Status};
use crate::reuse::CacheSalt;

impl<C: JobClass> BatchBuilder<'_, C> {
    /// Creates a [queue](Self::queue) with this [name](Self::name), or attaches to it if it exists. Every instance of a
    /// service can call this when it starts, even before any worker has the class.
    ///
    /// An existing queue gets the builder's settings, including the defaults of those that are not set, and keeps its
    /// items. The builder's own items are added only to a new queue. The [retention](Self::retention) is seven days by
    /// default.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Invalid`] if the queue has another class or class version, and
    /// [`BatchErrorKind::Conflict`] if it is closed or has ended, or differs in `cache`, `kill_when_lost` or `data_set`, which cannot
    /// change. Choose a new name then.
    pub async fn open(self) -> Result<Batch<C>, BatchError> {
        let retention = self.spec.retention().unwrap_or(Retention::DEFAULT);
        let builder = self.retention(retention).queue();
        let batches = builder.batches.clone();
        let wanted = builder.spec.clone();

        let status = match batches.find(&wanted.name).await {
            Ok(status) if status.state != crate::BatchState::Submitting => status,
            Err(error) if error.kind() != BatchErrorKind::NotFound => return Err(error),
            _ => match builder.submit().await {
                // Another process has just created the queue.
                Err(error) if error.kind() == BatchErrorKind::Conflict => batches.find(&wanted.name).await?,
                created => return created,
            },
        };

        let queue = batches.batch_of::<C>(&status)?;
        check_compatible(&status, &wanted)?;
        let patch = difference(&status.spec, &wanted);
        if patch != Patch::default() {
            queue.set(BatchSettings(patch)).await?;
        }
        Ok(queue)
    }
}

fn check_compatible(Status { spec, is_open, state, .. }: &Status, wanted: &Spec) -> Result<(), BatchError> {
    let problem = if state.is_finished() {
        "has ended, but `phalanx batch retry` continues a cancelled or failed one"
    } else if !is_open {
        "is not an open queue"
    } else if spec.fields.get::<CacheSalt>().ok() != wanted.fields.get::<CacheSalt>().ok() {
        "has another `cache`, which cannot change"
    } else if spec.has::<KillWhenLost>() != wanted.has::<KillWhenLost>() {
        "differs in `kill_when_lost`, which cannot change"
    } else if spec.data_set != wanted.data_set {
        "has another `data_set`, which cannot change"
    } else {
        return Ok(());
    };
    Err(BatchError::conflict(format!("batch {} {problem}; choose another name, or remove it", spec.name)))
}

/// Returns the patch that gives `current` the `wanted` settings.
fn difference(current: &Spec, wanted: &Spec) -> Patch {
    fn changed<T: PartialEq>(current: &Spec, wanted: &Spec, setting: impl Fn(&Spec) -> T) -> Option<T> {
        Some(setting(wanted)).filter(|value| *value != setting(current))
    }

    // A patch keeps the resources that it does not name.
    let mut needs = Resources::new();
    for (name, _) in current.needs.thousandths().chain(wanted.needs.thousandths()) {
        if let Some(amount) = changed(current, wanted, |spec| spec.needs.get(name).unwrap_or(0.0)) {
            needs = needs.with(name, amount);
        }
    }

    Patch {
        needs,
        selector: changed(current, wanted, |spec| spec.selector.clone()),
        retries: changed(current, wanted, |spec| spec.retries),
        retry_delay: changed(current, wanted, |spec| spec.retry_policy().delay),
        timeout: changed(current, wanted, |spec| spec.timeout.unwrap_or_default()),
        max_running: changed(current, wanted, |spec| spec.max_running.unwrap_or(0)),
        max_failures: changed(current, wanted, |spec| spec.max_failures.unwrap_or(0)),
        priority: changed(current, wanted, |spec| spec.priority),
        lost_after: changed(current, wanted, |spec| spec.lost_after),
        retention: changed(current, wanted, Spec::retention).flatten(),
        ..Patch::default()
    }
}
