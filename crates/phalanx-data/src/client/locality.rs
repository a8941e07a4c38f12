//! Data locality for tasks: finds the workers that hold an object, and pins it on one of them as a task's
//! input.

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;

use super::lookup::STRAGGLER_WAIT;
use super::{DataError, DataSet};
use crate::cluster::{NoAnswer, ask};
use crate::entry::Entry;
use crate::name::{DataNameError, ObjectName, SetName};
use crate::store::Held;
use crate::wire::{CopyAnswer, CopyQuestion};

/// The workers that hold a complete replica of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Whereabouts {
    /// The newest entry that any replica has for the object.
    pub entry: Entry,
    /// The workers that have this version of the object.
    pub workers: Vec<NodeId>,
}

/// Splits a path such as `photos/2026/cat.jpg` into a set name and an object name.
///
/// # Errors
/// [`DataNameError`] if either name is invalid.
pub fn object_of(text: &str) -> Result<(SetName, ObjectName), DataNameError> {
    let (set, name) = text.split_once('/').unwrap_or((text, ""));
    Ok((SetName::new(set)?, ObjectName::new(name)?))
}

impl DataSet {
    /// Returns the workers that have the newest version of an object, so that a task can be started next to
    /// it.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn whereabouts(&self, name: &str) -> Result<Whereabouts, DataError> {
        let located = self.locate(&ObjectName::new(name)?, None, STRAGGLER_WAIT).await?;
        let holders = located.holders.into_iter().filter(|holder| holder.has_entry);
        let mut workers: Vec<NodeId> = holders.map(|holder| holder.worker).collect();
        workers.shared_sort();
        Ok(Whereabouts { entry: located.entry, workers })
    }

    /// Pins an object on a worker as the input of one task that is about to start there. `since` is the
    /// oldest version that the task accepts.
    ///
    /// Pass the returned pin ID to [`WorkerHandle::beside`](phalanx_jobs::WorkerHandle::beside) within ten
    /// minutes.
    ///
    /// # Errors
    /// [`DataError::NotHeld`] if this worker cannot pin the object. Another worker may be able to.
    pub async fn hold(&self, name: &str, since: &Entry, worker: &NodeId) -> Result<u128, DataError> {
        let name = ObjectName::new(name)?;
        let shard_id = crate::shard::PartOf::holding(&self.set, &name);
        let pin_id = u128::from(self.cluster.lot()) << 64 | u128::from(self.cluster.lot());
        let request =
            CopyQuestion::Hold { of: shard_id, name: name.clone(), since: since.stamp, number: pin_id };
        let why = match ask(self.cluster.as_ref(), worker, request).await {
            Ok(CopyAnswer::Held(Held::Yes)) => return Ok(pin_id),
            Ok(CopyAnswer::Held(Held::Gone)) => {
                "the worker no longer has it: start the task again".to_owned()
            }
            Ok(CopyAnswer::Held(Held::Full)) => {
                format!(
                    "the worker has no space for {} more bytes: free up space in its data directory",
                    since.bytes()
                )
            }
            Ok(_) => NoAnswer::Unexpected.to_string(),
            Err(error) => error.to_string(),
        };
        Err(DataError::NotHeld { name, worker: worker.clone(), why })
    }
}
