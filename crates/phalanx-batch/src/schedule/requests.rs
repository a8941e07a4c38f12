//! Authorizes and serves the requests about schedules. A change that loses a race fails as `Unavailable`, and the
//! client repeats it.

use phalanx_base::sorted::SortedSet;
use phalanx_consensus::{StateEntry, Transaction};
use phalanx_data::Copies;
use phalanx_jobs::JobClass;
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::SharedLimit;

use super::record::{Owner, Record};
use super::{PREFIX, ScheduleService, key, unchanged};
use crate::model::backend::{Identity, Principal, Response, claimant};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::schedule::{Schedule, ScheduleRequest, ScheduleStatus};
use crate::model::timetable::seconds;

/// The limit on the schedules of a cluster. Their templates and kept runs count toward the limit on batches.
pub(super) const SCHEDULES_MAX: u64 = 2_000;

/// The number of schedules in one page of a list, and of the runs of each.
const LIST_MAX: usize = 64;
const LISTED_RUNS: usize = 5;

fn denied(message: String) -> BatchError {
    BatchError::new(BatchErrorKind::Denied, message)
}

fn not_found(name: &str) -> BatchError {
    let message = format!("there is no schedule named {name:.64}; `phalanx schedule ls` lists the schedules");
    BatchError::new(BatchErrorKind::NotFound, message)
}

fn may_run(principal: &dyn Principal, classes: &[String]) -> Result<(), BatchError> {
    classes.iter().try_for_each(|class| principal.may_run(class)).map_err(denied)
}

impl ScheduleService {
    /// Checks the permission to pause, replace or remove a schedule. That uses none of its secrets, so an owner who
    /// has lost one can still do so.
    fn may_change(&self, principal: &dyn Principal, record: &Record) -> Result<(), BatchError> {
        let (name, owner) = (&record.schedule.name, self.user(record));
        if owner != principal.name() && !principal.is_admin() {
            return Err(denied(format!("only its owner {owner} or an admin may change schedule {name}")));
        }

        let mut classes = record.owner.classes.iter().filter(|entry| !SecretRef::is_permission(entry));
        classes.try_for_each(|class| principal.may_run(class)).map_err(denied)
    }

    pub(crate) async fn serve(
        &self,
        principal: &dyn Principal,
        request: ScheduleRequest,
    ) -> Result<Response, BatchError> {
        let status = match request {
            ScheduleRequest::Apply { schedule, template } => self.apply(principal, *schedule, template).await,
            ScheduleRequest::List(after) => return self.list(after).await.map(Response::Schedules),
            ScheduleRequest::Find(name) => self.find(&name).await,
            ScheduleRequest::Run { name, id } => return self.run_now(principal, &name, id, None).await,
            ScheduleRequest::RunTick { name, id, tick_ms } => {
                return self.run_now(principal, &name, id, Some(tick_ms)).await;
            }
            ScheduleRequest::Pause(name) => {
                let (entry, record) = self.read_own(principal, &name).await?;
                self.save(unchanged(&name, Some(&entry)), Record { is_paused: true, ..record }).await
            }
            ScheduleRequest::Resume(name) => self.resume(principal, &name).await,
            ScheduleRequest::Remove(name) => {
                return self.remove(principal, &name).await.map(|()| Response::Done);
            }
        };
        Ok(Response::Schedule(Box::new(status?)))
    }

    fn status(&self, mut record: Record, runs: usize, is_fresh: bool) -> ScheduleStatus {
        self.refresh(&mut record);
        record.owner.name = self.user(&record);
        record.status(seconds(self.now_ms()), runs, !is_fresh)
    }

    async fn find(&self, name: &str) -> Result<ScheduleStatus, BatchError> {
        let is_fresh = self.0.catalog.refresh().await?;
        let entry = self.0.state.local_entry(key(name)).await?;
        let entry = entry.ok_or_else(|| if is_fresh { not_found(name) } else { BatchError::no_quorum() })?;
        self.0.catalog.update().await?;
        Ok(self.status(Record::decode(name, &entry.value)?, usize::MAX, is_fresh))
    }

    async fn list(&self, after: String) -> Result<Vec<ScheduleStatus>, BatchError> {
        let (is_fresh, is_first) = (self.0.catalog.refresh().await?, after.is_empty());
        let page = self.0.state.local_view(move |view| {
            let mut page: Vec<StateEntry> = Vec::new();
            let start =
                |page: &[StateEntry]| page.last().map_or_else(|| key(&after), |it| it.key.clone()) + "\0";
            while page.len() < LIST_MAX
                && let Some(entry) = view.seek(PREFIX, &start(&page))?
            {
                page.push(entry);
            }
            Ok(page)
        });
        let page = page.await?.unwrap_or_default();
        // A page without entries could not say that it is stale.
        if page.is_empty() && is_first && !is_fresh {
            return Err(BatchError::no_quorum());
        }
        self.0.catalog.update().await?;
        let records = page.iter().map(|entry| Record::decode(&entry.key[PREFIX.len()..], &entry.value));
        records.map(|record| Ok(self.status(record?, LISTED_RUNS, is_fresh))).collect()
    }

    /// Returns the current record of a schedule that the principal may change.
    async fn read_own(
        &self,
        principal: &dyn Principal,
        name: &str,
    ) -> Result<(StateEntry, Record), BatchError> {
        let entry = self.read(name).await?.ok_or_else(|| not_found(name))?;
        let mut record = Record::decode(name, &entry.value)?;
        self.may_change(principal, &record)?;
        self.refresh(&mut record);
        Ok((entry, record))
    }

    async fn save(&self, transaction: Transaction, record: Record) -> Result<ScheduleStatus, BatchError> {
        self.0.state.commit(transaction.put(key(&record.schedule.name), record.encode())).await?;
        Ok(self.status(record, usize::MAX, true))
    }

    /// Returns the principal as an owner, unless it has been revoked since it connected.
    fn owner(&self, principal: &dyn Principal, classes: Vec<String>) -> Result<Owner, BatchError> {
        may_run(principal, &classes)?;
        let identity = match principal.identity() {
            Identity::Operator { issued_ms: None } => Identity::Operator { issued_ms: Some(self.now_ms()) },
            identity => identity,
        };
        let owner = Owner { name: principal.login().to_owned(), identity, classes };
        self.check_owner(&owner).map_err(|reason| denied(format!("the schedule cannot run: {reason}")))?;
        Ok(owner)
    }

    /// Checks the limit on schedules, and that no other one has the template.
    fn check_capacity(
        &self,
        principal: &dyn Principal,
        name: &str,
        template: BatchId,
    ) -> Result<(), BatchError> {
        let loaded = self.0.loaded.borrow();
        let records = || loaded.values().flatten().map(|loaded| &loaded.record);
        let own = || records().filter(|record| self.user(record) == principal.name()).count() as u64;

        let is_admitted = SharedLimit(SCHEDULES_MAX).admits(claimant(principal), 1, loaded.len() as u64, own);
        if !is_admitted && !loaded.contains_key(name) {
            let message = format!(
                "the cluster has reached its limit of {SCHEDULES_MAX} schedules, and {} has {} of them; remove some \
                 with `phalanx schedule rm`",
                principal.name(),
                own()
            );
            return Err(BatchError::new(BatchErrorKind::Storage, message));
        }

        match records().find(|other| other.template == template && other.schedule.name != name) {
            Some(other) => {
                Err(BatchError::conflict(format!("schedule {} has this template", other.schedule.name)))
            }
            None => Ok(()),
        }
    }

    async fn apply(
        &self,
        principal: &dyn Principal,
        schedule: Schedule,
        template: BatchId,
    ) -> Result<ScheduleStatus, BatchError> {
        let (timetable, catalog) = (schedule.check()?, &self.0.catalog);
        let (entry, now) = (self.read(&schedule.name).await?, seconds(self.now_ms()));
        let mut classes = SortedSet::new();
        for spec in catalog.group(template)?.specs() {
            classes.insert(spec.class.name.to_string());
            classes.extend(spec.used_secrets().iter().map(SecretRef::permission));
            classes.extend(spec.data_set.as_ref().map(|_| Copies::NAME.to_owned()));
        }
        let owner = self.owner(principal, classes.into_iter().collect())?;
        self.check_capacity(principal, &schedule.name, template)?;
        let transaction = unchanged(&schedule.name, entry.as_ref());
        let mut transaction = catalog.hold_template(transaction, template, principal.name())?;
        let Some(entry) = entry else {
            return self
                .save(transaction, Record::new(schedule, template, owner, timetable.position(now)))
                .await;
        };
        let mut record = Record::decode(&schedule.name, &entry.value)?;
        self.may_change(principal, &record)?;
        if record.template != template {
            transaction = catalog.release_template(transaction, record.template);
        }
        let is_retimed =
            (&record.schedule.every, &record.schedule.time_zone) != (&schedule.every, &schedule.time_zone);
        if let Some(old) = record.timetable().ok().filter(|_| is_retimed || record.revoked.is_some()) {
            record.rewind(&old, now);
            record.skip_due(&old, now);
        }
        if is_retimed {
            record.cursor.switch(&timetable, now);
        }
        self.save(transaction, Record { schedule, template, owner, revoked: None, ..record }).await
    }

    async fn resume(&self, principal: &dyn Principal, name: &str) -> Result<ScheduleStatus, BatchError> {
        let (entry, mut record) = self.read_own(principal, name).await?;
        may_run(principal, &record.owner.classes)?;

        if record.revoked.is_some() && self.user(&record) == principal.name() {
            record.owner = self.owner(principal, record.owner.classes.clone())?;
        } else {
            check_not_revoked(&record)?;
        }
        if !record.is_active() {
            record.skip_due(&record.timetable()?, seconds(self.now_ms()));
        }
        let record = Record { is_paused: false, revoked: None, failure: None, missed: None, ..record };
        self.save(unchanged(name, Some(&entry)), record).await
    }

    async fn run_now(
        &self,
        principal: &dyn Principal,
        name: &str,
        id: BatchId,
        tick_ms: Option<u64>,
    ) -> Result<Response, BatchError> {
        let (entry, mut record) = self.read_own(principal, name).await?;
        may_run(principal, &record.owner.classes)?;

        if let Some((run, _)) = record.history.iter().find(|(_, known)| *known == Some(id)) {
            return Ok(Response::ScheduleRun(run.clone()));
        }
        check_not_revoked(&record)?;
        let timetable = record.timetable()?;
        if let Some(tick_ms) = tick_ms {
            record.check_past_tick(&timetable, tick_ms, self.now_ms())?;
        }
        if let Some((run, _)) = record.running().next().filter(|_| record.is_blocked()) {
            let batch = run.batch.as_deref().unwrap_or_default();
            return Err(BatchError::conflict(format!(
                "run {batch} has not finished; wait for it, or stop it with `phalanx batch cancel {batch}`"
            )));
        }
        self.make_way(&record).await?;
        let (batch, owner) = (format!("{name}-manual-{id}"), &self.user(&record));
        let transaction = unchanged(name, Some(&entry));
        let tick_ms = tick_ms.unwrap_or_else(|| self.now_ms());
        let time = timetable.format(tick_ms);
        let transaction = self
            .0
            .catalog
            .instantiate(
                transaction,
                record.template,
                id,
                (&batch, tick_ms, &time),
                (owner, claimant(principal)),
            )
            .await?;
        let run = record.start_manual(tick_ms, id, batch, self.now_ms());
        self.0.state.commit(transaction.put(key(name), record.encode())).await?;
        Ok(Response::ScheduleRun(run))
    }

    async fn remove(&self, principal: &dyn Principal, name: &str) -> Result<(), BatchError> {
        let Some(entry) = self.read(name).await? else { return Ok(()) };
        let mut transaction = unchanged(name, Some(&entry)).delete(key(name));
        match Record::decode(name, &entry.value) {
            Ok(record) => {
                self.may_change(principal, &record)?;
                transaction = self.0.catalog.release_template(transaction, record.template);
            }
            Err(error) if !principal.is_admin() => return Err(error),
            Err(_) => {}
        }
        self.0.state.commit(transaction).await?;
        Ok(())
    }
}

fn check_not_revoked(record: &Record) -> Result<(), BatchError> {
    let (Some(reason), name) = (&record.revoked, &record.schedule.name) else { return Ok(()) };
    Err(BatchError::conflict(format!(
        "schedule {name} cannot run, because {reason}; to take it over, apply it again as an admin"
    )))
}
