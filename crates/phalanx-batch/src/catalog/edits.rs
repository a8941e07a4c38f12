//! The writes of operators. Each has no further effect if it is repeated.

use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, Content};
use phalanx_node::internal::RecordError;

use super::layout::{
    ADDED, ITEMS, ItemPage, KEY_BYTES, PROGRESS, Recorded, Root, SETTINGS, Settings, Stored, child_key,
    claim_key, encode, name_key, numbered_key, root_key,
};
use super::{Catalog, Entry, Phase};
use crate::backend::{Change, Start};
use crate::error::{BatchError, BatchErrorKind};
use crate::model::{BatchState, Items, Spec};

/// The limit on the batches of a cluster, whose headers every control node keeps in memory.
const BATCHES_MAX: usize = 10_000;

/// The limit on the items of a batch.
const ITEMS_MAX: u64 = 1_000_000_000_000;

/// The space that is reserved for a batch's settings, progress, name and claim.
const FIXED_BYTES: u64 = 2 << 10;

/// How often an edit starts again because another node has changed the batch.
const TRIES_MAX: usize = 32;

/// The transaction of an edit, unless it has nothing to change, and its result.
type Edit<T> = Result<(Option<Transaction>, T), BatchError>;

impl Catalog {
    /// Commits the transaction that `prepare` derives from the local copy. The caller has caught up.
    async fn edit<T, F: Future<Output = Edit<T>>>(
        &self,
        id: BatchId,
        prepare: impl Fn() -> F,
    ) -> Result<T, BatchError> {
        let _lock = self.0.edits[id.0 as usize % self.0.edits.len()].lock().await;
        self.0.cache.update().await?;
        let mut tries = 0;
        loop {
            let (transaction, value) = prepare().await?;
            let Some(transaction) = transaction else { return Ok(value) };
            tries += 1;
            match self.0.state.commit(transaction).await {
                Ok(_) => return Ok(value),
                Err(StateError::ConditionFailed { .. }) if tries < TRIES_MAX => self.catch_up().await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Catches up, and checks that every control node keeps the cluster state.
    pub(crate) async fn check_supported(&self) -> Result<(), BatchError> {
        self.0.records.catch_up().await.map_err(|error: RecordError| BatchError::unavailable(error))?;
        if !self.0.records.status().borrow().is_on_raft {
            return Err(BatchError::new(
                BatchErrorKind::Unsupported,
                "batches need the cluster state, which control nodes of version 0.1.12 or older lack; \
                 upgrade or remove those nodes, and see `phalanx state`",
            ));
        }
        Ok(self.0.cache.update().await?)
    }

    /// Returns the owner's incomplete submissions that a new batch named `name` replaces.
    pub(crate) fn check_name(&self, name: &str, owner: &str) -> Result<Vec<BatchId>, BatchError> {
        let replace = |(id, stored): (BatchId, std::sync::Arc<Stored>)| match stored.entry.state() {
            BatchState::Submitting if stored.root.owner == owner => Ok(id),
            state => Err(BatchError::conflict(format!(
                "a batch named {name} exists, and is owned by {}; choose another name, or {}",
                stored.root.owner,
                match state.is_finished() || state == BatchState::Submitting {
                    true => format!("remove it with `phalanx batch rm {name}`"),
                    false => format!("follow it with `phalanx batch wait {name}`"),
                }
            ))),
        };
        self.select(|entry| entry.header.spec.name == name).into_iter().map(replace).collect()
    }

    /// Returns whether a batch has been created already. Fails if another one has its ID.
    pub(crate) fn exists(&self, id: BatchId, spec: &Spec, owner: &str) -> Result<bool, BatchError> {
        match self.get(id) {
            Ok(stored) if stored.root.spec == *spec && stored.root.owner == owner => Ok(true),
            Err(error) if error.kind() == BatchErrorKind::NotFound => Ok(false),
            _ => Err(BatchError::conflict(format!("another batch has the ID {id}; submit the batch again"))),
        }
    }

    pub(crate) async fn create(
        &self,
        id: BatchId,
        spec: &Spec,
        owner: &str,
        items: &Items,
        start: Option<Start>,
    ) -> Result<(), BatchError> {
        let (mut key, created_ms) = ([0; 32], self.0.clock.unix_ms());
        self.0.entropy.fill(&mut key);
        let root = encode(&Root { spec: spec.clone(), owner: owner.to_owned(), key, created_ms });
        let page = encode(&ItemPage { first: 0, items: Content::Inline(encode(items)) });
        let settings = Settings {
            phase: if start.is_some() { Phase::Active } else { Phase::Submitting },
            is_open: start.is_some_and(|start| start.is_open),
            items: total_items(0, items)?,
            round: 0,
            changed_ms: created_ms,
            bytes: (root.len() + page.len()) as u64 + FIXED_BYTES,
        };
        let mut writes = Transaction::new()
            .if_absent(root_key(id))
            .put(root_key(id), root)
            .put(child_key(id, SETTINGS), encode(&settings))
            .put(child_key(id, PROGRESS), encode(&Recorded::default()))
            .put(name_key(&spec.name), encode(&id));
        if let Some(last) = settings.items.checked_sub(1) {
            writes = writes.put(numbered_key(id, ITEMS, last), page);
        }
        self.edit(id, || self.prepare_create(id, spec, owner, settings.bytes, writes.clone())).await
    }

    async fn prepare_create(
        &self,
        id: BatchId,
        spec: &Spec,
        owner: &str,
        bytes: u64,
        writes: Transaction,
    ) -> Edit<()> {
        // The index is read first, so that the copy has every batch that took the name up to that revision.
        let index = self.0.state.local_entry(name_key(&spec.name)).await?;
        self.0.cache.update().await?;
        if self.exists(id, spec, owner)? {
            return Ok((None, ()));
        }
        let mut transaction = match index {
            Some(index) => writes.if_revision(index.key, index.revision),
            None => writes.if_absent(name_key(&spec.name)),
        };
        for replaced in self.check_name(&spec.name, owner)? {
            let stored = self.get(replaced).map_err(BatchError::unavailable)?;
            if stored.settings.phase != Phase::Submitting {
                return Err(BatchError::unavailable("a batch with this name has just started; retry"));
            }
            transaction = delete(transaction, replaced, &stored);
        }
        if self.0.cache.contents.borrow().batches.len() >= BATCHES_MAX {
            return Err(full(&format!("the cluster has reached its limit of {BATCHES_MAX} batches")));
        }
        self.check_space(bytes)?;
        Ok((Some(transaction), ()))
    }

    fn check_space(&self, bytes: u64) -> Result<(), BatchError> {
        if bytes > self.free_bytes() {
            return Err(full(
                "batches may use half of the cluster state's quota, and no space is left for them",
            ));
        }
        Ok(())
    }

    /// Appends items unless `key` has added them. Returns the index of the first one, and whether it had.
    pub(crate) async fn add(
        &self,
        id: BatchId,
        key: u128,
        items: &Items,
        is_last: bool,
    ) -> Result<(u64, bool), BatchError> {
        let key = format!("{}{key:032x}", child_key(id, ADDED));
        let hash = *blake3::hash(&encode(&(items, is_last))).as_bytes();
        self.edit(id, || self.prepare_add(id, &key, items, hash)).await
    }

    async fn prepare_add(&self, id: BatchId, key: &str, items: &Items, hash: [u8; 32]) -> Edit<(u64, bool)> {
        let stored = self.get(id)?;
        match self.value::<(u64, [u8; 32])>(key.to_owned()).await? {
            Some((first, known)) if known == hash => return Ok((None, (first, true))),
            Some(_) => {
                return Err(BatchError::conflict(format!(
                    "this key has already added other items to batch {}; use a new key for new input",
                    stored.root.spec.name
                )));
            }
            None => stored.entry.check_accepts_items()?,
        }
        let first = stored.settings.items;
        let total = total_items(first, items)?;
        if total == first {
            return Ok((None, (first, false)));
        }
        self.check_space(FIXED_BYTES)?;
        let items = self.place(id, &stored, encode(items), &mut self.page_space(&stored)).await?;
        let page = encode(&ItemPage { first, items });
        let bytes = stored.settings.bytes + (page.len() + hash.len()) as u64 + 2 * KEY_BYTES;
        let transaction = self
            .write_settings(id, &stored, Settings { items: total, bytes, ..stored.settings })
            .put(numbered_key(id, ITEMS, total - 1), page)
            .put(key, encode(&(first, hash)));
        Ok((Some(transaction), (first, false)))
    }

    pub(crate) async fn change(&self, id: BatchId, change: Change) -> Result<(), BatchError> {
        self.edit(id, || self.prepare_change(id, change)).await
    }

    async fn prepare_change(&self, id: BatchId, change: Change) -> Edit<()> {
        let stored = match self.get(id) {
            Err(error) if change == Change::Remove && error.kind() == BatchErrorKind::NotFound => {
                return Ok((None, ()));
            }
            stored => stored?,
        };
        let transaction = match changed(&stored.entry, stored.settings, change)? {
            Some(settings) if settings == stored.settings => None,
            Some(settings) => Some(self.write_settings(id, &stored, settings)),
            None => Some(self.removal(id, &stored).await?),
        };
        Ok((transaction, ()))
    }

    fn write_settings(&self, id: BatchId, stored: &Stored, settings: Settings) -> Transaction {
        Transaction::new().if_revision(child_key(id, SETTINGS), stored.settings_revision).put(
            child_key(id, SETTINGS),
            encode(&Settings { changed_ms: self.0.clock.unix_ms(), ..settings }),
        )
    }

    /// Returns the transaction that deletes a batch, and its entry in the name index.
    pub(super) async fn removal(&self, id: BatchId, stored: &Stored) -> Result<Transaction, BatchError> {
        let transaction = delete(Transaction::new(), id, stored);
        Ok(match self.0.state.local_entry(name_key(&stored.root.spec.name)).await? {
            Some(index) if index.value == encode(&id) => {
                transaction.if_revision(&index.key, index.revision).delete(index.key)
            }
            _ => transaction,
        })
    }
}

impl Entry {
    /// Checks that items and their files may be added.
    pub(crate) fn check_accepts_items(&self) -> Result<(), BatchError> {
        let name = &self.header.spec.name;
        match self.state() {
            BatchState::Submitting => Ok(()),
            _ if !self.header.is_open => Err(BatchError::conflict(format!(
                "batch {name} is closed, and accepts no more items; submit another batch"
            ))),
            state if state.is_finished() => Err(BatchError::conflict(format!(
                "batch {name} was cancelled or has failed; continue it with `phalanx batch retry {name}`"
            ))),
            _ => Ok(()),
        }
    }
}

fn delete(transaction: Transaction, id: BatchId, stored: &Stored) -> Transaction {
    transaction
        .if_revision(child_key(id, SETTINGS), stored.settings_revision)
        .delete_prefix(root_key(id))
        .delete(claim_key(id))
}

fn total_items(before: u64, items: &Items) -> Result<u64, BatchError> {
    let total = before.checked_add(items.count()).filter(|total| *total <= ITEMS_MAX);
    total.ok_or_else(|| BatchError::invalid(format!("a batch may have at most {ITEMS_MAX} items")))
}

fn full(problem: &str) -> BatchError {
    BatchError::new(
        BatchErrorKind::Storage,
        format!("{problem}; remove finished batches with `phalanx batch rm`"),
    )
}

/// Returns the settings after a change, or `None` if it deletes the batch.
fn changed(entry: &Entry, old: Settings, change: Change) -> Result<Option<Settings>, BatchError> {
    let (state, name) = (entry.state(), &entry.header.spec.name);
    let refuse = |problem: &str| Err(BatchError::conflict(format!("batch {name} {problem}")));
    Ok(Some(match (change, old.phase) {
        (Change::Remove, Phase::Submitting) => return Ok(None),
        (Change::Remove, _) if state.is_finished() => return Ok(None),
        (Change::Remove, _) => return refuse("has not finished; cancel it first"),
        (Change::Start(Start { is_open }), Phase::Submitting) => {
            Settings { phase: Phase::Active, is_open, ..old }
        }
        (_, Phase::Submitting) => return refuse("is still being submitted; wait for that, or remove it"),
        (Change::Start(_), _) | (Change::Pause, Phase::Paused) | (Change::Resume, Phase::Active) => old,
        (Change::Close, Phase::Cancelled) if old.is_open => return refuse("was cancelled; retry it first"),
        (Change::Close, _) => Settings { is_open: false, ..old },
        (Change::Pause | Change::Resume, _) if state.is_finished() => return refuse("has already finished"),
        (Change::Pause, _) => Settings { phase: Phase::Paused, ..old },
        (Change::Resume, _) => Settings { phase: Phase::Active, ..old },
        (Change::Cancel, _) if state.is_finished() => old,
        (Change::Cancel, _) => Settings { phase: Phase::Cancelled, ..old },
        (Change::Retry(round), _) if round > old.round => {
            return refuse("has changed; read its status again");
        }
        (Change::Retry(round), _) if round < old.round => old,
        (Change::Retry(_), _) if entry.failed() == 0 && state != BatchState::Cancelled => old,
        (Change::Retry(_), phase) => {
            let phase = if state.is_finished() { Phase::Active } else { phase };
            Settings { phase, round: old.round.saturating_add(1), ..old }
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use phalanx_jobs::wire::ClassId;

    use super::super::{Header, Progress};
    use super::*;
    use crate::model::Totals;

    /// Returns a closed batch of ten items.
    fn batch(phase: Phase, succeeded: u64, failed: u64) -> (Entry, Settings) {
        let mut spec = Spec::new("b".to_owned(), ClassId { name: "c".into(), version: 1 });
        spec.max_failures = Some(5);
        let (is_open, items, round) = (false, 10, 0);
        let header =
            Header { spec, owner: String::new(), key: [0; 32], created_ms: 0, phase, is_open, items, round };
        let progress =
            Progress { totals: Totals { succeeded, failed, ..Totals::default() }, ..Progress::default() };
        let entry = Entry { header: Arc::new(header), progress, claim: None };
        (entry, Settings { phase, is_open, items, round, changed_ms: 0, bytes: 0 })
    }

    fn apply((mut entry, old): (Entry, Settings), change: Change) -> Option<(Entry, Settings)> {
        let new = changed(&entry, old, change).ok()??;
        let header = Arc::make_mut(&mut entry.header);
        (header.phase, header.is_open, header.round) = (new.phase, new.is_open, new.round);
        Some((entry, new))
    }

    #[test]
    fn every_change_is_idempotent_and_leaves_a_success_alone() {
        let start = Change::Start(Start { is_open: true });
        let changes = [start, Change::Close, Change::Pause, Change::Resume, Change::Cancel, Change::Retry(0)];
        for phase in [Phase::Submitting, Phase::Active, Phase::Paused, Phase::Cancelled] {
            for (succeeded, failed) in [(0, 0), (3, 1), (9, 1), (0, 5), (10, 0)] {
                for change in changes {
                    let before = batch(phase, succeeded, failed);
                    let has_succeeded = before.0.state() == BatchState::Succeeded;
                    let Some(once) = apply(before, change) else { continue };
                    assert!(
                        !has_succeeded || once.0.state() == BatchState::Succeeded,
                        "{phase:?} {change:?}"
                    );
                    assert_eq!(apply(once.clone(), change).map(|twice| twice.1), Some(once.1));
                }
            }
        }
    }

    #[test]
    fn retry_reopens_a_batch_before_its_scheduler_records_anything() {
        for before in [batch(Phase::Active, 9, 1), batch(Phase::Paused, 0, 5), batch(Phase::Cancelled, 3, 0)]
        {
            assert!(before.0.state().is_finished());
            assert_eq!(apply(before, Change::Retry(0)).unwrap().0.state(), BatchState::Running);
        }
    }

    #[test]
    fn incomplete_submission_can_only_start_or_be_removed() {
        for change in [Change::Close, Change::Pause, Change::Resume, Change::Cancel, Change::Retry(0)] {
            assert!(apply(batch(Phase::Submitting, 0, 0), change).is_none(), "{change:?}");
        }
    }
}
