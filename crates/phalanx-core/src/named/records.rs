//! The records of named tasks in the cluster state.
//!
//! One transaction writes a task's record and that of its name. The name's record goes when the task has ended or is
//! lost. The task's record goes once its event handler has had the end, so that another node can deliver a missing one.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::internal::{NameRecords, RecordedStart};
use phalanx_jobs::wire::{ClassId, TaskId};
use phalanx_jobs::{CallOptions, EventContext};
use phalanx_node_core::internal::{NodeSpawn, Record, RecordError, RecordTable, Records, Service, Write};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::log;

/// A [`Holder`] for each [`NameKey`]. The record's revision is the task's fencing token.
const NAMES: RecordTable = RecordTable::new("task-names");

/// A [`NamedTask`] for each worker and task.
const TASKS: RecordTable = RecordTable::new("named-tasks");

/// An empty *mark* for each worker whose leases must not be renewed.
const MARKS: RecordTable = RecordTable::new("unreachable-workers");

/// The first byte of each value.
const FORMAT: u8 = 1;

/// How long the acknowledgement of a task's end waits for the record. It outlasts an election.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the first call of a handler waits for the worker to report a task's name.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before a failed write of an end is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(value, vec![FORMAT]).expect("names and numbers always encode")
}

fn decode<T: DeserializeOwned>(record: &Record) -> Option<T> {
    postcard::from_bytes(record.value.strip_prefix(&[FORMAT])?).ok()
}

/// The key of a name's record. Each class has names of its own.
#[derive(Debug, Clone)]
pub(super) struct NameKey {
    text: String,
    name_at: usize,
}

impl NameKey {
    pub(super) fn new(class: &str, name: &str) -> Self {
        let mut text = class_key(class);
        text.push(' ');
        let name_at = text.len();
        text.push_str(name);
        Self { text, name_at }
    }

    pub(super) fn name(&self) -> &str {
        &self.text[self.name_at..]
    }
}

/// The length keeps the keys of two classes apart, whatever their names contain.
fn class_key(class: &str) -> String {
    format!("{}:{class}", class.len())
}

fn task_key(worker: &NodeId, task: &TaskId) -> String {
    format!("{worker} {task}")
}

/// The task that has a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    /// The version of the task's class.
    pub(super) version: u32,
    pub(super) worker: NodeId,
    pub(super) start: RecordedStart,
}

/// A task that has or had a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedTask {
    pub(super) class: ClassId,
    pub(super) name: String,
    pub(super) start: RecordedStart,
    pub(super) lease: Duration,
    /// Whether the handler has had the end `Lost`, while the task may still be running.
    pub(super) is_end_handled: bool,
}

impl NamedTask {
    fn name_key(&self) -> NameKey {
        NameKey::new(&self.class.name, &self.name)
    }
}

/// A task's record, together with that of its name.
#[derive(Debug)]
pub(super) struct Entry {
    key: String,
    pub(super) task: NamedTask,
    /// The revision of the name's record, if the task still has the name.
    pub(super) token: Option<u64>,
}

impl Entry {
    /// Adds the deletion of the name's record to `write`, if the task has the name.
    pub(super) fn free_name(&self, write: Write) -> Write {
        if self.token.is_none() {
            return write;
        }
        let key = self.task.name_key().text;
        write.if_revision(NAMES, &key, self.token).delete(NAMES, &key)
    }

    /// Adds the deletion of both records to `write`.
    pub(super) fn remove(&self, write: Write) -> Write {
        self.free_name(write).delete(TASKS, &self.key)
    }

    /// Returns the write that follows the end at the task's handler. A lost task keeps its name until its lease is over.
    fn end(self, is_lost: bool) -> Write {
        if !is_lost || self.token.is_none() {
            return self.remove(Write::new());
        }
        let write = Write::new().if_revision(NAMES, &self.task.name_key().text, self.token);
        write.put(TASKS, &self.key, encode(&NamedTask { is_end_handled: true, ..self.task }))
    }
}

/// The end of a task, which its handler has had.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct HandledEnd {
    /// The key of the task's record.
    key: String,
    is_lost: bool,
}

/// A control node's access to the records. Reads use the local copy, which may be stale. It does not keep the node alive.
#[derive(Clone)]
pub(crate) struct Names {
    pub(super) records: Records,
    spawn: Arc<NodeSpawn>,
    /// The ends that this node has yet to record, by their keys.
    unrecorded_ends: Arc<Mutex<SortedMap<String, HandledEnd>>>,
}

impl Service for Names {}

impl Names {
    pub(super) fn new(records: Records, spawn: Arc<NodeSpawn>) -> Self {
        Self { records, spawn, unrecorded_ends: Arc::default() }
    }

    /// Returns the task that has a name, and its fencing token.
    pub(super) fn holder(&self, key: &NameKey) -> Option<(Holder, u64)> {
        let record = self.records.get(NAMES, &key.text)?;
        Some((decode(&record)?, record.revision))
    }

    pub(super) fn of_class(&self, class: &str) -> Vec<String> {
        let parent = class_key(class);
        let records = self.records.children(NAMES, &parent).into_iter();
        records.map(|(mut key, _)| key.split_off(parent.len() + 1)).collect()
    }

    /// Returns the workers that have a task's record or a mark.
    pub(super) fn workers(&self) -> SortedSet<NodeId> {
        let names = self.records.parents(TASKS).into_iter().chain(self.records.parents(MARKS));
        names.filter_map(|name| NodeId::new(&name).ok()).collect()
    }

    pub(super) fn tasks_on(&self, worker: &NodeId) -> Vec<Entry> {
        let records = self.records.children(TASKS, worker.as_str()).into_iter();
        records.filter_map(|(key, record)| self.decode_entry(key, &record)).collect()
    }

    fn entry(&self, key: &str) -> Option<Entry> {
        self.decode_entry(key.to_owned(), &self.records.get(TASKS, key)?)
    }

    fn decode_entry(&self, key: String, record: &Record) -> Option<Entry> {
        let task: NamedTask = decode(record)?;
        let holder = self.holder(&task.name_key()).filter(|(holder, _)| holder.start.task == task.start.task);
        Some(Entry { key, task, token: holder.map(|(_, token)| token) })
    }

    /// Returns whether a task's handler has yet to get an end, as far as this node knows.
    pub(super) fn awaits_end(&self, entry: &Entry) -> bool {
        !entry.task.is_end_handled && !self.unrecorded_ends().contains_key(&entry.key)
    }

    /// Returns at most `limit` of the ends that this node has yet to record.
    pub(super) fn unrecorded(&self, limit: usize) -> Vec<HandledEnd> {
        self.unrecorded_ends().values().take(limit).cloned().collect()
    }

    /// Stops recording `ends`, because another node does.
    pub(super) fn forget_unrecorded(&self, ends: &[HandledEnd]) {
        let mut unrecorded = self.unrecorded_ends();
        for end in ends {
            unrecorded.remove(&end.key);
        }
    }

    /// Starts recording an end, and returns a wait for the record that has a timeout.
    pub(super) fn record(&self, end: HandledEnd) -> BoxFuture<'static, ()> {
        self.unrecorded_ends().insert(end.key.clone(), end.clone());
        let names = self.clone();
        let (done, recorded) = oneshot::channel::<()>();

        self.spawn.spawn(Box::pin(async move {
            let HandledEnd { key, is_lost } = end;
            while names.unrecorded_ends().contains_key(&key)
                && let Err(error) = names.write_end(&key, is_lost).await
            {
                log::debug!(%error, task = key, "cannot record the end of a named task; retrying");
                sleep(RETRY_DELAY).await;
            }
            names.unrecorded_ends().remove(&key);
            drop(done);
        }));

        let records = self.records.clone();
        Box::pin(async move {
            records.timeout(END_TIMEOUT, recorded).await;
        })
    }

    fn unrecorded_ends(&self) -> MutexGuard<'_, SortedMap<String, HandledEnd>> {
        self.unrecorded_ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the revision of a worker's mark.
    pub(super) fn mark(&self, worker: &NodeId) -> Option<u64> {
        self.records.get(MARKS, worker.as_str()).map(|record| record.revision)
    }

    pub(super) async fn set_mark(&self, worker: &NodeId) -> Result<u64, RecordError> {
        self.records.commit(if_mark(worker, None).put(MARKS, worker.as_str(), vec![FORMAT])).await
    }

    pub(super) async fn delete_mark(&self, worker: &NodeId) -> Result<u64, RecordError> {
        self.records.commit(Write::new().delete(MARKS, worker.as_str())).await
    }

    /// Returns the write that gives a task its name, in place of the record with the revision `replaced`. It deletes the
    /// worker's mark, because the task's first lease may begin after that mark was set.
    pub(super) fn claim(&self, worker: &NodeId, task: &NamedTask, replaced: Option<u64>) -> Write {
        let key = task.name_key().text;
        let holder =
            Holder { version: task.class.version, worker: worker.clone(), start: task.start.clone() };

        let mark = self.mark(worker);
        let mut write = if_mark(worker, mark);
        if mark.is_some() {
            write = write.delete(MARKS, worker.as_str());
        }

        write = write.if_revision(NAMES, &key, replaced).put(NAMES, &key, encode(&holder));
        write.put(TASKS, &task_key(worker, &task.start.task), encode(task))
    }

    /// Commits the end of the task whose record has the key `key`, and waits until the local records show it.
    async fn write_end(&self, key: &str, is_lost: bool) -> Result<(), RecordError> {
        if self.records.get(TASKS, key).is_none() {
            self.records.catch_up().await?;
        }

        while let Some(entry) = self.entry(key) {
            match self.records.commit(entry.end(is_lost)).await {
                Err(RecordError::Conflict) => self.records.catch_up().await?,
                Err(error) => return Err(error),
                Ok(_) => break,
            }
        }

        // The local copy lacks the write if this node has just lost its leader.
        if self.entry(key).is_some_and(|entry| !entry.task.is_end_handled) {
            self.records.catch_up().await?;
        }
        Ok(())
    }
}

/// Returns a write that requires the worker's mark to have this revision, or to be absent.
pub(super) fn if_mark(worker: &NodeId, revision: Option<u64>) -> Write {
    Write::new().if_revision(MARKS, worker.as_str(), revision)
}

impl NameRecords for Names {
    fn name_of(&self, cx: &EventContext) -> BoxFuture<'static, Option<String>> {
        let record = self.records.get(TASKS, &task_key(&cx.worker, &cx.task));
        let cx = cx.clone();

        Box::pin(async move {
            if let Some(record) = record {
                return decode(&record).map(|task: NamedTask| task.name);
            }

            // The local records may be stale, and this node may be unable to catch up.
            let options = CallOptions { deadline: QUERY_TIMEOUT, ..CallOptions::default() };
            let names = cx.worker()?.with(options).task_names(std::slice::from_ref(&cx.task)).await;
            names.ok()?.remove(&cx.task)
        })
    }

    fn has_record(&self, worker: &NodeId, task: &TaskId) -> bool {
        self.records.get(TASKS, &task_key(worker, task)).is_some()
    }

    fn record_end(&self, worker: &NodeId, task: &TaskId, is_lost: bool) -> BoxFuture<'static, ()> {
        self.record(HandledEnd { key: task_key(worker, task), is_lost })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_are_pinned() {
        let start = [1, b'c', 7, 3, 8, 9];
        let stored = |bytes: &[&[u8]]| Record { value: bytes.concat().into(), revision: 1 };

        let record = stored(&[&[FORMAT, 2, 1, b'w'], &start]);
        let holder: Holder = decode(&record).unwrap();
        assert_eq!((holder.version, holder.worker.as_str(), holder.start.task.0.sequence), (2, "w", 3));
        assert_eq!(encode(&holder), record.value);

        let record = stored(&[&[FORMAT, 1, b'k', 2, 1, b'n'], &start, &[30, 0, 1]]);
        let task: NamedTask = decode(&record).unwrap();
        assert_eq!((task.lease, task.is_end_handled), (Duration::from_secs(30), true));
        assert_eq!(task.name_key().text, "1:k n");
        assert_eq!(encode(&task), record.value);

        let ends = vec![HandledEnd { key: "k".to_owned(), is_lost: true }];
        assert_eq!(postcard::to_vec(&ends).unwrap(), [1, 1, b'k', 1]);
    }
}
