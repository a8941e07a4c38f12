//! Tasks beside an object: which workers have it whole, and how one of them holds it for a task.

use phalanx_base::NodeId;

use super::lookup::STRAGGLER_WAIT;
use super::{DataError, DataSet};
use crate::cluster::{NoAnswer, ask};
use crate::depot::Held;
use crate::entry::Entry;
use crate::name::{DataNameError, ObjectName, SetName};
use crate::wire::{CopyAnswer, CopyQuestion};

/// Where an object is whole.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Whereabouts {
    /// The last word on it that any copy knows.
    pub entry: Entry,
    /// The workers that have it.
    pub workers: Vec<NodeId>,
}

/// The set and the object in it that a text such as `photos/2026/cat.jpg` names.
///
/// # Errors
/// [`DataNameError`] says what is wrong, and where.
pub fn object_of(text: &str) -> Result<(SetName, ObjectName), DataNameError> {
    let (set, name) = text.split_once('/').unwrap_or((text, ""));
    Ok((SetName::new(set)?, ObjectName::new(name)?))
}

impl DataSet {
    /// The workers that have an object whole, as its last word is: a task beside it can start there.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn whereabouts(&self, name: &str) -> Result<Whereabouts, DataError> {
        let located = self.locate(&ObjectName::new(name)?, None, STRAGGLER_WAIT).await?;
        let holders = located.holders.into_iter().filter(|holder| holder.has_entry);
        let mut workers: Vec<NodeId> = holders.map(|holder| holder.worker).collect();
        workers.sort();
        Ok(Whereabouts { entry: located.entry, workers })
    }

    /// Lets a worker hold an object for one task that is about to start there: give the number to
    /// [`WorkerHandle::beside`](phalanx_jobs::WorkerHandle::beside) within ten minutes. `since` is the version that the task needs at least.
    ///
    /// # Errors
    /// [`DataError::NotHeld`] says why the worker does not: another one may.
    pub async fn hold(&self, name: &str, since: &Entry, worker: &NodeId) -> Result<u128, DataError> {
        let name = ObjectName::new(name)?;
        let of = crate::part::PartOf::holding(&self.set, &name);
        let number = u128::from(self.cluster.lot()) << 64 | u128::from(self.cluster.lot());
        let question = CopyQuestion::Hold { of, name: name.clone(), since: since.stamp, number };
        let why = match ask(self.cluster.as_ref(), worker, question).await {
            Ok(CopyAnswer::Held(Held::Yes)) => return Ok(number),
            Ok(CopyAnswer::Held(Held::Gone)) => {
                "it does not have it any more: start the task again".to_owned()
            }
            Ok(CopyAnswer::Held(Held::Full)) => {
                format!("it has no room for {} bytes more: make room in its folder of data", since.bytes())
            }
            Ok(_) => NoAnswer::Unexpected.to_string(),
            Err(error) => error.to_string(),
        };
        Err(DataError::NotHeld { name, worker: worker.clone(), why })
    }
}
