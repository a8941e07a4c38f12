//! Schedules, which run a batch at each tick of a cron expression or an interval.
//!
//! A schedule is one key of the cluster state, `schedule/NAME`. `record` and `cursor` decide, and `status` reports.
//! `driver` runs the node's one timer, and `requests` serves operators. Every write is conditional on the revision
//! of the record that it is based on.

mod cursor;
mod driver;
mod metrics;
mod record;
mod requests;
mod status;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, planted};
use phalanx_consensus::internal::Consensus;
use phalanx_consensus::{StateEntry, Transaction};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::BatchId;
use phalanx_node::Certificates;
use phalanx_node::internal::{Claimant, ControlContext, Owned, hashed_key};
use tokio::sync::watch;

use crate::catalog::Catalog;
use crate::model::BatchState;
use crate::model::backend::{Change, Identity};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::schedule::{OverlapPolicy, RunOutcome};
use crate::model::timetable::{Tick, Timetable, format_local, seconds};
use record::{Observed, Owner, Record};

const PREFIX: &str = "schedule/";

/// The schedules of a control node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ScheduleService(Arc<Inner>);

struct Inner {
    state: Consensus,
    catalog: Catalog,
    certificates: Certificates,
    entropy: Arc<dyn Entropy>,
    owned: Owned<String>,
    /// The driver's copy of all schedules in the local replica, by name.
    loaded: watch::Sender<SortedMap<String, Result<Loaded, BatchError>>>,
}

struct Loaded {
    record: Record,
    timetable: Result<Timetable, BatchError>,
    deadline: Option<i64>,
}

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Returns a transaction that applies only if the schedule is still as it was read.
fn unchanged(name: &str, entry: Option<&StateEntry>) -> Transaction {
    match entry {
        Some(entry) => Transaction::new().if_revision(&entry.key, entry.revision),
        None => Transaction::new().if_absent(key(name)),
    }
}

impl ScheduleService {
    pub(crate) fn start(cx: &mut ControlContext, catalog: Catalog) -> Self {
        let service = Self(Arc::new(Inner {
            state: cx.control.state.clone(),
            catalog,
            certificates: cx.control.certificates.clone(),
            entropy: cx.node.environment.entropy.clone(),
            owned: cx.owned(|name: &String| hashed_key(name)),
            loaded: watch::Sender::default(),
        }));
        cx.spawn(driver::run(service.clone(), service.0.state.key_changes(), cx.node.spawn.clone()));
        cx.add(service.clone());
        service
    }

    /// Returns the Unix time in milliseconds. A node whose clock is wrong uses that of the majority.
    fn now_ms(&self) -> u64 {
        self.0.certificates.cluster_time_ms()
    }

    /// Returns a schedule's current entry. Afterwards, the catalog has every batch that the record names.
    async fn read(&self, name: &str) -> Result<Option<StateEntry>, BatchError> {
        self.0.catalog.check_supported().await?;
        let entry = self.0.state.local_entry(key(name)).await?;
        self.0.catalog.update().await?;
        Ok(entry)
    }

    /// Returns why a batch no longer exists, if the history of a schedule has it.
    pub(crate) fn explain_missing_run(&self, batch: &str) -> Option<String> {
        let loaded = self.0.loaded.borrow();
        let has_run =
            |record: &&Record| record.history.iter().any(|(run, _)| run.batch.as_deref() == Some(batch));
        let schedule = &loaded.values().flatten().map(|loaded| &loaded.record).find(has_run)?.schedule;
        Some(format!(
            "run {batch} has expired or was removed: schedule {} keeps the results of its latest {} successful runs, and \
             as many unsuccessful ones; to keep more, apply it again with --keep",
            schedule.name, schedule.keep
        ))
    }

    /// Returns the name of the schedule of each recent run.
    pub(crate) fn schedules_of_runs(&self) -> SortedMap<BatchId, String> {
        let mut names = SortedMap::new();
        for Loaded { record, .. } in self.0.loaded.borrow().values().flatten() {
            let runs = record.history.iter().filter_map(|(_, id)| *id);
            names.extend(runs.map(|id| (id, record.schedule.name.clone())));
        }
        names
    }

    fn user(&self, record: &Record) -> String {
        self.0.certificates.user_of(&record.owner.name)
    }

    fn claimant(&self, Owner { name, identity, .. }: &Owner) -> Claimant {
        let permissions = match identity {
            Identity::Cluster => return Claimant::Admin,
            Identity::Operator { .. } => self.0.certificates.permissions_since(name, 0),
            Identity::Token(token) => Some(token.rights.clone()),
        };
        permissions.map_or(Claimant::User, |permissions| Claimant::of(&permissions))
    }

    /// Checks that the owner is not revoked, and may still run the template.
    fn check_owner(&self, Owner { name, identity, classes }: &Owner) -> Result<(), String> {
        let (issued_ms, token) = match identity {
            Identity::Cluster => return Ok(()),
            Identity::Operator { issued_ms } => (issued_ms.unwrap_or_default(), None),
            Identity::Token(token) => (token.issued_unix_ms, Some(token)),
        };
        if self.0.certificates.is_revoked_since(name, issued_ms, token) {
            return Err(format!("its owner {name} was revoked"));
        }
        let later = self.0.certificates.permissions_since(name, issued_ms);
        let lost = classes.iter().find(|class| later.as_ref().is_some_and(|later| !later.may_run(class)));
        match lost {
            Some(entry) if SecretRef::is_permission(entry) => {
                Err(format!("its owner {name} no longer has the permission {entry}"))
            }
            Some(class) => Err(format!("its owner {name} may no longer run the class {class}")),
            None => Ok(()),
        }
    }

    fn observe(&self, id: BatchId) -> Observed {
        let group = match self.0.catalog.group(id) {
            Ok(group) => group,
            Err(error) if error.kind() == BatchErrorKind::NotFound => return Observed::Gone,
            Err(_) => return Observed::Unreadable,
        };
        let outcome = match group.state() {
            BatchState::Succeeded => RunOutcome::Succeeded,
            BatchState::Cancelled => RunOutcome::Cancelled,
            state if state.is_finished() => RunOutcome::Failed,
            _ => RunOutcome::Running,
        };
        let entries = || group.members.iter().map(|(_, stored)| &stored.entry);
        let reason = (outcome == RunOutcome::Failed).then(|| {
            let failed: u64 = entries().map(|entry| entry.failed()).sum();
            format!("{failed} of {} items failed", entries().map(|entry| entry.header.items).sum::<u64>())
        });
        let warned: u64 =
            entries().flat_map(|entry| entry.progress.totals.warnings()).map(|it| it.count).sum();
        let has_warnings = outcome == RunOutcome::Succeeded && warned > 0;
        let reason = reason.or_else(|| has_warnings.then(|| format!("items with warnings: {warned}")));
        Observed::Exists { outcome, reason, changed_ms: group.changed_ms() }
    }

    /// Brings a record up to date with its runs and its owner.
    fn refresh(&self, record: &mut Record) {
        record.observe(|id| self.observe(id));
        record.settle_missed();
        record.revoked = record.revoked.take().or_else(|| self.check_owner(&record.owner).err());
    }

    /// Cancels the runs that a new one replaces.
    async fn make_way(&self, record: &Record) -> Result<(), BatchError> {
        let replaced = record.running().filter(|_| record.schedule.overlap == OverlapPolicy::Replace);
        for id in replaced.map(|(_, id)| id).collect::<Vec<_>>() {
            match self.0.catalog.change(id, Change::Cancel).await {
                Err(error) if error.kind() != BatchErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Does what is due for a schedule, in one transaction. Returns whether it has reopened ticks.
    async fn step(&self, name: &str, now_ms: impl Fn() -> u64) -> Result<bool, BatchError> {
        let Some(entry) = self.read(name).await? else { return Ok(false) };
        let (old, now_ms) = (Record::decode(name, &entry.value)?, now_ms());
        let (mut record, timetable, now) = (old.clone(), old.timetable()?, seconds(now_ms));
        if self.0.catalog.is_released(old.template) {
            let transaction = self.0.catalog.reclaim_template(unchanged(name, Some(&entry)), old.template);
            self.0.state.commit(transaction).await?;
        }
        self.refresh(&mut record);
        // A batch is deleted only once its outcome is durable.
        for id in record.surplus().into_iter().filter(|id| old.running().all(|(_, other)| other != *id)) {
            if let Err(error) = self.0.catalog.change(id, Change::Remove).await {
                tracing::debug!(schedule = name, %error, "cannot delete an old run");
            }
        }
        self.0.catalog.update().await?;
        self.refresh(&mut record);
        let is_rewound = record.rewind(&timetable, now);
        let condition = unchanged(name, Some(&entry));
        if let Some(tick) = record.take_due(&timetable, now) {
            match self.fire(record.clone(), tick, now_ms, condition.clone()).await {
                Err(error) if error.kind() != BatchErrorKind::Unavailable => record.fail(tick, &error),
                fired => return fired.map(|()| log_changes(&old, &record)).map(|()| is_rewound),
            }
        }
        if record != old {
            self.0.state.commit(condition.put(key(name), record.encode())).await?;
            log_changes(&old, &record);
        }
        Ok(is_rewound)
    }

    /// Creates the batch of a tick in the transaction that records the tick as used.
    async fn fire(
        &self,
        mut record: Record,
        tick: Tick,
        now_ms: u64,
        condition: Transaction,
    ) -> Result<(), BatchError> {
        self.make_way(&record).await?;
        let (id, owner) = (BatchId(self.0.entropy.bits64()), &self.user(&record));
        let mut name = format!("{}-{}Z", record.schedule.name, format_local(tick.at).replace(['-', ':'], ""));
        // Another batch with this name must not stop the schedule.
        if self.0.catalog.check_name(None, &name, owner).is_err() {
            name = format!("{name}-{id}");
        }
        let condition = if planted!("tick-without-condition") { Transaction::new() } else { condition };
        let tick_ms = tick.at.unsigned_abs() * 1_000;
        let time = record.timetable()?.format(tick_ms);
        let transaction = self
            .0
            .catalog
            .instantiate(
                condition,
                record.template,
                id,
                (&name, tick_ms, &time),
                (owner, self.claimant(&record.owner)),
            )
            .await?;
        record.start(tick, id, name.clone(), now_ms);
        self.0.state.commit(transaction.put(key(&record.schedule.name), record.encode())).await?;
        tracing::debug!(schedule = record.schedule.name, batch = name, "started a run");
        Ok(())
    }
}

/// Returns the runs whose batches their schedules keep, or `None` if a schedule cannot be read.
pub(crate) async fn kept_runs(state: &Consensus) -> Result<Option<BTreeSet<BatchId>>, BatchError> {
    let mut runs = BTreeSet::new();
    for entry in state.local_entries(PREFIX.to_owned()).await? {
        let Ok(record) = Record::decode(&entry.key, &entry.value) else { return Ok(None) };
        runs.extend(record.history.iter().filter_map(|(run, id)| id.filter(|_| run.is_kept)));
    }
    Ok(Some(runs))
}

fn log_changes(old: &Record, new: &Record) {
    let schedule = &new.schedule.name;
    if new.totals.missed > old.totals.missed {
        tracing::warn!(
            schedule,
            ticks = new.totals.missed - old.totals.missed,
            "a schedule has missed ticks"
        );
    }
    if let Some(reason) = new.failure.as_ref().filter(|_| old.failure != new.failure) {
        tracing::warn!(schedule, reason, "a scheduled run has failed");
    }
    if let Some(reason) = new.revoked.as_ref().filter(|_| old.revoked.is_none()) {
        tracing::warn!(schedule, reason, "paused a schedule");
    }
}
