//! The writes of operators. Each has no further effect if it is repeated.

use bytes::Bytes;
use phalanx_base::fields::Fields;
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, Content};
use phalanx_node::internal::{Claimant, Families, RecordError, SharedLimit, WorkAdmission};

use super::layout::{
    ITEMS, ItemPage, PROGRESS, Recorded, Root, SETTINGS, Settings, Stored, child_key, claim_key, encode,
    name_key, numbered_key, root_key,
};
use super::overrides::Amended;
use super::{Catalog, Group};
use crate::model::backend::{Change, Start};
use crate::model::entry::{Entry, Phase};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{BatchState, Items, Spec};

/// The limit on the batches of a cluster, whose headers every control node keeps in memory.
const BATCHES_MAX: u64 = 10_000;

/// The limit on the items of a batch.
const ITEMS_MAX: u64 = 1_000_000_000_000;

/// The space that is reserved for a batch's settings, progress, name and claim.
pub(super) const FIXED_BYTES: u64 = 2 << 10;

/// How often an edit starts again because another node has changed the batch.
const TRIES_MAX: usize = 32;

/// The number of abandoned submissions that one transaction deletes. Any others expire.
const ABANDONED_MAX: usize = 4;

pub(super) const FED_STEP: &str =
    "a batch or step with `each` gets its items from a step or a bucket, and accepts no others";

/// The transaction of an edit, unless it has nothing to change, and its result.
pub(super) type Edit<T> = Result<(Option<Transaction>, T), BatchError>;

impl Catalog {
    /// Commits the transaction that `prepare` derives from the local copy. The caller has caught up.
    pub(super) async fn edit<T, F: Future<Output = Edit<T>>>(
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

    /// Catches up, which fails while the records of an older version await their import.
    pub(crate) async fn check_supported(&self) -> Result<(), BatchError> {
        self.0.records.catch_up().await.map_err(|error: RecordError| BatchError::unavailable(error))?;
        Ok(self.0.cache.update().await?)
    }

    /// Checks that every control node could run a new batch, or store its files.
    pub(crate) async fn admit_work(&self) -> Result<WorkAdmission, BatchError> {
        Ok(self.0.releases.admit_service_work().await?)
    }

    /// Returns the owner's incomplete submissions that a new batch or pipeline replaces. `id` is its own ID, if it has one.
    pub(crate) fn check_name(
        &self,
        id: Option<BatchId>,
        name: &str,
        owner: &str,
    ) -> Result<Vec<Group>, BatchError> {
        let mut groups = self.groups(|entry| entry.header.spec.group_name() == name);
        groups.retain(|group| Some(group.id) != id);
        let replace = |group: Group| match group.state() {
            BatchState::Submitting if group.first().header.owner == owner => Ok(group),
            state => Err(BatchError::conflict(format!(
                "a batch named {name} exists, and is owned by {}; choose another name{}",
                group.first().header.owner,
                match state.is_finished() || state == BatchState::Submitting {
                    _ if group.first().header.owner != owner => String::new(),
                    true => format!(", or remove it with `phalanx batch rm {name}`"),
                    false => format!(", or follow it with `phalanx batch wait {name}`"),
                }
            ))),
        };
        groups.into_iter().map(replace).collect()
    }

    /// Returns whether a batch has been created already. Fails if another one has its ID.
    pub(crate) fn exists(&self, id: BatchId, spec: &Spec, owner: &str) -> Result<bool, BatchError> {
        // The tries of one request may reach different nodes, which differ in what they omit for older ones.
        let short = |spec: &Spec| {
            let mut short = spec.without_upload_list().unwrap_or_else(|| spec.clone());
            short.keep_cache_key_of_0_1_14();
            short
        };
        match self.get(id) {
            Ok(stored) if short(&stored.root.spec) == short(spec) && stored.root.owner == owner => Ok(true),
            Err(error) if error.kind() == BatchErrorKind::NotFound => Ok(false),
            _ => Err(BatchError::conflict(format!("another batch has the ID {id}; submit the batch again"))),
        }
    }

    pub(crate) async fn create(
        &self,
        id: BatchId,
        spec: &Spec,
        (owner, claimant): (&str, Claimant),
        items: &Items,
        start: Option<Start>,
    ) -> Result<(), BatchError> {
        if spec.receives_items() && items.count() > 0 {
            return Err(BatchError::invalid(FED_STEP));
        }
        let root = self.new_root(spec.clone(), owner);
        let (new, root) = (Settings::new(&root), encode(&root));
        let page = encode(&ItemPage { first: 0, items: Content::Inline(encode(items)) });
        let settings = Settings {
            items: total_items(0, items)?,
            bytes: (root.len() + page.len()) as u64 + FIXED_BYTES,
            ..start.map_or(new, |start| new.started(spec, start.is_open))
        };
        let mut writes = write_new(Transaction::new(), id, root, &settings);
        if let Some(last) = settings.items.checked_sub(1) {
            writes = writes.put(numbered_key(id, ITEMS, last), page);
        }
        let prepare = || self.prepare_create(id, spec, (owner, claimant), settings.bytes, writes.clone());
        self.edit(spec.group_id(id), prepare).await
    }

    pub(super) fn new_root(&self, spec: Spec, owner: &str) -> Root {
        let mut key = [0; 32];
        self.0.entropy.fill(&mut key);
        Root { spec, owner: owner.to_owned(), key, created_ms: self.0.clock.unix_ms(), template: None }
    }

    async fn prepare_create(
        &self,
        id: BatchId,
        spec: &Spec,
        (owner, claimant): (&str, Claimant),
        bytes: u64,
        writes: Transaction,
    ) -> Edit<()> {
        let taken = self.take_name(writes, spec.group_id(id), spec.group_name(), owner).await;
        if self.exists(id, spec, owner)? {
            return Ok((None, ()));
        }
        let mut transaction = taken?;
        // A pipeline's ID also names its chunks, so only its own steps may use it.
        let pipeline = spec.step.as_ref().and_then(|step| self.group(step.pipeline_id).ok());
        let is_foreign = |group: &Group| {
            let header = &group.first().header;
            !group.is_pipeline()
                || (header.phase, header.owner.as_str(), group.name())
                    != (Phase::Submitting, owner, spec.group_name())
        };
        if self.group(id).is_ok() || pipeline.as_ref().is_some_and(is_foreign) {
            return Err(BatchError::conflict(format!("another pipeline has the ID {id}; submit it again")));
        }
        for (member, stored) in pipeline.iter().flat_map(|group| &group.members) {
            transaction = transaction.if_revision(child_key(*member, SETTINGS), stored.settings_revision);
        }
        self.check_capacity((owner, claimant), 1, bytes)?;
        Ok((Some(self.admit_work().await?.guard_transaction(transaction)), ()))
    }

    /// Gives a name to the batch or pipeline `id`, and abandons the incomplete submissions that it replaces.
    pub(super) async fn take_name(
        &self,
        transaction: Transaction,
        id: BatchId,
        name: &str,
        owner: &str,
    ) -> Result<Transaction, BatchError> {
        let transaction = self.take_count(transaction, owner, name).await?;
        // The index is read first, so that the copy has every batch that took the name up to that revision.
        let index = self.0.state.local_entry(name_key(name)).await?;
        self.0.cache.update().await?;
        let transaction = match index {
            Some(index) => transaction.if_revision(index.key, index.revision),
            None => transaction.if_absent(name_key(name)),
        };
        let replaced = self.check_name(Some(id), name, owner)?;
        let replace = |transaction, group| match self.is_resumable(group) {
            true => self.abandonment(transaction, group),
            false => delete(transaction, group),
        };
        Ok(replaced.iter().fold(transaction, replace).put(name_key(name), encode(&id)))
    }

    /// Reports the usage of the limits that [`check_capacity`](Self::check_capacity) applies.
    pub(crate) fn collect_limits(&self, families: &mut Families) {
        let space = SharedLimit(self.state_usage().1);
        let contents = self.0.cache.contents.borrow();
        let batches = || contents.batches.values();

        let counts = batches().map(|stored| (&stored.root.owner, 1));
        families.shared_limit("batches", SharedLimit(BATCHES_MAX), contents.batches.len() as u64, counts);

        let sizes = batches().map(|stored| (&stored.root.owner, stored.bytes()));
        families.shared_limit("batch-state", space, contents.bytes, sizes);
    }

    /// Checks that `owner` may add this many batches, and this much to the cluster state.
    pub(super) fn check_capacity(
        &self,
        (owner, claimant): (&str, Claimant),
        batches: u64,
        bytes: u64,
    ) -> Result<(), BatchError> {
        let state = self.0.state.local_status();
        let contents = self.0.cache.contents.borrow();

        // A batch names its owner as of its submission, which is the user unless a login was assigned later.
        let own = || contents.batches.values().filter(|stored| stored.root.owner == owner);
        let full = |problem: &str| {
            let message = format!(
                "{problem}, and {owner} has {} of its {} batches; remove finished ones with `phalanx batch rm`",
                own().count(),
                contents.batches.len()
            );
            Err(BatchError::new(BatchErrorKind::Storage, message))
        };

        let count = contents.batches.len() as u64;
        if batches > 0 && !SharedLimit(BATCHES_MAX).admits(claimant, batches, count, || own().count() as u64)
        {
            return full(&format!("the cluster has reached its limit of {BATCHES_MAX} batches"));
        }

        let own_bytes = || own().map(|stored| stored.bytes()).sum();
        if bytes > state.quota.saturating_sub(state.bytes)
            || !SharedLimit(state.quota / 2).admits(claimant, bytes, contents.bytes, own_bytes)
        {
            return full(
                "the cluster has no space left for batches, which may use half of its state quota, or less on full disks",
            );
        }
        Ok(())
    }

    /// Restarts a batch's lease by giving its settings a new revision.
    pub(crate) async fn renew(&self, id: BatchId) -> Result<(), BatchError> {
        let prepare = || async {
            let stored = self.get(id)?;
            let write = |_| self.write_settings(Transaction::new(), id, &stored, stored.settings);
            Ok((stored.root.spec.lease.map(write), ()))
        };
        self.edit(id, prepare).await
    }

    pub(crate) async fn change(&self, id: BatchId, change: Change) -> Result<(), BatchError> {
        let unchanged = Amended::new();
        self.edit(id, || self.prepare_change(id, change, &unchanged)).await
    }

    pub(super) async fn prepare_change(&self, id: BatchId, change: Change, amended: &Amended) -> Edit<()> {
        let group = match self.group(id) {
            Err(error) if change == Change::Remove && error.kind() == BatchErrorKind::NotFound => {
                return Ok((None, ()));
            }
            group => group?,
        };
        let (first, state, name) = (group.first(), group.state(), group.name());
        let refuse = |problem: &str| Err(BatchError::conflict(format!("batch {name} {problem}")));
        let step = first.header.spec.step.as_ref().filter(|_| !group.is_pipeline());
        let is_removable =
            state.is_finished() || state == BatchState::Submitting || first.header.spec.lease.is_some();
        match (change, step) {
            (Change::Remove, None) if group.is_abandoned() => Ok((Some(self.removal(&group).await?), ())),
            _ if group.is_abandoned() => Err(replaced(name)),
            _ if first.is_template() => refuse("is the template of a schedule; change the schedule"),
            (Change::Remove | Change::Start(_), Some(step)) => {
                refuse(&format!("is a step, and is started and removed with its pipeline {}", step.pipeline))
            }
            (Change::Close, Some(step)) if step.each.is_some() => {
                refuse("closes with the step that feeds it")
            }
            (Change::Remove, _) if is_removable => Ok((Some(self.removal_with_abandoned(&group).await?), ())),
            (Change::Remove, _) => refuse("has not finished; cancel it first"),
            (Change::Pause | Change::Resume, _) if group.is_pipeline() && state.is_finished() => {
                refuse("has already finished")
            }
            (Change::Retry(round), _) if round > group.round() => {
                refuse("has changed; read its status again")
            }
            (Change::Retry(round), _) if round < group.round() => Ok((None, ())),
            (Change::Retry(_), Some(step)) if state == BatchState::UpstreamFailed => refuse(&format!(
                "is blocked by an earlier step; continue both with `phalanx batch retry {}`",
                step.pipeline
            )),
            (Change::Retry(_), Some(step)) => {
                let stored = &group.members[0].1;
                if changed(first, stored.settings, change)? == stored.settings {
                    return Ok((None, ()));
                }
                let mut pipeline = self.group(step.pipeline_id)?;
                pipeline.keep_downstream(id);
                let transaction = self.change_all(&pipeline, change, amended)?;
                Ok((
                    transaction.map(|it| it.if_revision(child_key(id, SETTINGS), stored.settings_revision)),
                    (),
                ))
            }
            (Change::Start(_), _) => {
                group.check_complete().and_then(|()| Ok((self.change_all(&group, change, amended)?, ())))
            }
            _ => Ok((self.change_all(&group, change, amended)?, ())),
        }
    }

    /// Returns the transaction that changes each batch of a group to which the change applies, if there is any.
    fn change_all(
        &self,
        group: &Group,
        change: Change,
        amended: &Amended,
    ) -> Result<Option<Transaction>, BatchError> {
        let (mut transaction, mut is_changed) = (Transaction::new(), false);
        for (id, stored) in &group.members {
            let (entry, old) = (&stored.entry, stored.settings);
            let new = match change {
                Change::Retry(_) => changed(entry, old, Change::Retry(old.round))?,
                Change::Pause | Change::Resume if group.is_pipeline() && entry.state().is_finished() => old,
                Change::Close if entry.header.spec.is_fed() => old,
                change => changed(entry, old, change)?,
            };
            is_changed |= new != old;
            // A step that is halted meanwhile must not miss a retry.
            transaction = match amended.get(id) {
                Some(fields) => self.write_with_fields(transaction, *id, stored, new, fields),
                None if new == old => {
                    transaction.if_revision(child_key(*id, SETTINGS), stored.settings_revision)
                }
                None => self.write_settings(transaction, *id, stored, new),
            };
        }
        Ok(is_changed.then_some(transaction))
    }

    pub(super) fn write_settings(
        &self,
        transaction: Transaction,
        id: BatchId,
        stored: &Stored,
        settings: Settings,
    ) -> Transaction {
        self.write_with_fields(transaction, id, stored, settings, &stored.settings_fields)
    }

    pub(super) fn write_with_fields(
        &self,
        transaction: Transaction,
        id: BatchId,
        stored: &Stored,
        settings: Settings,
        fields: &Fields<Settings>,
    ) -> Transaction {
        transaction.if_revision(child_key(id, SETTINGS), stored.settings_revision).put(
            child_key(id, SETTINGS),
            encode(&(Settings { changed_ms: self.0.clock.unix_ms(), ..settings }, fields)),
        )
    }

    async fn removal_with_abandoned(&self, group: &Group) -> Result<Transaction, BatchError> {
        let removal = self.removal(group).await?;
        let is_earlier =
            |it: &&Group| it.name() == group.name() && it.first().header.owner == group.first().header.owner;
        Ok(self.abandoned().iter().filter(is_earlier).take(ABANDONED_MAX).fold(removal, delete))
    }

    /// Returns the transaction that deletes a batch or pipeline, and its entry in the name index.
    pub(super) async fn removal(&self, group: &Group) -> Result<Transaction, BatchError> {
        let transaction = delete(Transaction::new(), group);
        Ok(match self.0.state.local_entry(name_key(group.name())).await? {
            Some(index) if index.value == encode(&group.id) => {
                transaction.if_revision(&index.key, index.revision).delete(index.key)
            }
            _ => transaction,
        })
    }
}

impl Entry {
    /// Checks that chunks may be added, for new items or for the uploads of a retry.
    pub(crate) fn check_accepts_chunks(&self) -> Result<(), BatchError> {
        match self.state() {
            BatchState::Submitting | BatchState::Succeeded => self.check_accepts_items(),
            _ => Ok(()),
        }
    }

    /// Checks that items may be added.
    pub(crate) fn check_accepts_items(&self) -> Result<(), BatchError> {
        let name = &self.header.spec.name;
        match self.state() {
            BatchState::Submitting if !self.is_template() => Ok(()),
            _ if self.header.phase == Phase::Released => Err(replaced(name)),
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

/// Adds the keys that every batch has.
pub(super) fn write_new(
    transaction: Transaction,
    id: BatchId,
    root: Bytes,
    settings: &Settings,
) -> Transaction {
    transaction
        .if_absent(root_key(id))
        .put(root_key(id), root)
        .put(child_key(id, SETTINGS), encode(settings))
        .put(child_key(id, PROGRESS), encode(&Recorded::default()))
}

fn delete(transaction: Transaction, group: &Group) -> Transaction {
    group.members.iter().fold(transaction, |transaction, (id, stored)| {
        transaction
            .if_revision(child_key(*id, SETTINGS), stored.settings_revision)
            .delete_prefix(root_key(*id))
            .delete(claim_key(*id))
    })
}

pub(super) fn total_items(before: u64, items: &Items) -> Result<u64, BatchError> {
    let total = before.checked_add(items.count()).filter(|total| *total <= ITEMS_MAX);
    total.ok_or_else(|| BatchError::invalid(format!("a batch may have at most {ITEMS_MAX} items")))
}

fn replaced(name: &str) -> BatchError {
    BatchError::new(BatchErrorKind::NotFound, format!("batch {name} was replaced during its submission"))
}

/// Returns the settings after a change.
fn changed(entry: &Entry, old: Settings, change: Change) -> Result<Settings, BatchError> {
    let (state, name) = (entry.state(), &entry.header.spec.name);
    let refuse = |problem: &str| Err(BatchError::conflict(format!("batch {name} {problem}")));
    let is_stopped = state == BatchState::Cancelled || old.gate.halt.is_some();
    if let (Change::Retry(_), Some((_, reason))) = (change, entry.permanent_failure())
        && entry.failed() == 0
        && !is_stopped
    {
        return refuse(&format!("cannot succeed: {reason}"));
    }
    Ok(match (change, old.phase) {
        (Change::Remove, _) => old,
        (Change::Start(Start { is_open }), Phase::Submitting) => old.started(&entry.header.spec, is_open),
        (_, Phase::Submitting) => return refuse("is still being submitted; wait for that, or remove it"),
        (Change::Start(_), _) | (Change::Pause, Phase::Paused) | (Change::Resume, Phase::Active) => old,
        (Change::Close, Phase::Cancelled) if old.is_open => return refuse("was cancelled; retry it first"),
        (Change::Close, _) => Settings { is_open: false, ..old },
        (Change::Pause | Change::Resume, _) if state.is_finished() => return refuse("has already finished"),
        (Change::Pause, _) => Settings { phase: Phase::Paused, ..old },
        (Change::Resume, _) => Settings { phase: Phase::Active, ..old },
        (Change::Cancel, _) if state.is_finished() => old,
        (Change::Cancel, _) => Settings { phase: Phase::Cancelled, ..old },
        (Change::Retry(_), _)
            if (1..=entry.header.expired.failed).contains(&entry.failed())
                && entry.header.spec.step.is_none()
                && !is_stopped =>
        {
            return refuse("has only failures that have expired; submit their items again");
        }
        (Change::Retry(round), _) if round != old.round || (entry.failed() == 0 && !is_stopped) => old,
        (Change::Retry(_), phase) => {
            let phase = if state.is_finished() { Phase::Active } else { phase };
            Settings { phase, round: old.round.saturating_add(1), ..old.with_halt(None) }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use phalanx_jobs::wire::ClassId;

    use super::*;
    use crate::model::Totals;
    use crate::model::entry::{Gate, Header, Progress};

    /// Returns a closed batch of ten items.
    fn batch(phase: Phase, succeeded: u64, failed: u64) -> (Entry, Settings) {
        let mut spec = Spec::new("b".to_owned(), ClassId { name: "c".into(), version: 1 });
        spec.max_failures = Some(5);
        let (is_open, items, round) = (false, 10, 0);
        let header = Header {
            spec,
            owner: String::new(),
            key: [0; 32],
            created_ms: 0,
            phase,
            is_open,
            items,
            round,
            retried: None,
            reruns: Default::default(),
            expired: Default::default(),
        };
        let progress =
            Progress { totals: Totals { succeeded, failed, ..Totals::default() }, ..Progress::default() };
        let gate = Gate::default();
        let entry = Entry {
            header: Arc::new(header),
            progress,
            claim: None,
            gate,
            cursor: 0,
            template: None,
            has_lost_items: false,
            publication: None,
        };
        (entry, Settings { phase, is_open, items, round, changed_ms: 0, bytes: 0, gate, inputs: None })
    }

    fn apply((mut entry, old): (Entry, Settings), change: Change) -> Option<(Entry, Settings)> {
        let new = changed(&entry, old, change).ok()?;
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
