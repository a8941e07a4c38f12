//! Authorizes the requests of one principal, and serves those that change a batch or move chunks.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join;
use phalanx_data::Copies;
use phalanx_jobs::JobClass;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::Certificates;
use phalanx_node::internal::{FeatureError, Releases};

use super::validation::{check_items, check_spec, fit};
use crate::catalog::{Added, Catalog, NewItems, Stored};
use crate::engine::quota_monitor::QuotaMonitor;
use crate::engine::{Accountant, Schedulers};
use crate::model::backend::{Change, Principal, Request, Response, Start, claimant};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;
use crate::model::schedule::ScheduleRequest;
use crate::model::{BatchState, Items, Spec, Step};
use crate::schedule::ScheduleService;
use crate::server::artifacts::Artifacts;
use crate::store::Files;

/// The size above which a list of uploads enters the cluster state only if a node of 0.1.13 may need it.
const UPLOAD_LIST_BYTES_MAX: usize = 4 << 10;

/// The components of a control node that serve requests.
#[derive(Clone)]
pub(super) struct Parts {
    pub(super) accountant: Accountant,
    pub(super) artifacts: Artifacts,
    pub(super) catalog: Catalog,
    pub(super) certificates: Certificates,
    pub(super) files: Files,
    pub(super) monitor: QuotaMonitor,
    pub(super) releases: Releases,
    pub(super) schedulers: Schedulers,
    pub(super) schedules: ScheduleService,
}

pub(super) struct Session {
    pub(super) parts: Parts,
    pub(super) principal: Arc<dyn Principal>,
}

impl Session {
    pub(super) async fn serve(&self, request: Request) -> Result<Response, BatchError> {
        let catalog = &self.parts.catalog;
        match request {
            Request::Check(spec) => {
                let spec = fit(spec);
                self.admit(&spec).await?;
                self.check(&spec).await.map(Response::Warnings)
            }
            Request::Create { id, spec, items, start } => {
                Box::pin(self.create(id, &self.for_all_schedulers(fit(spec)), &items, start)).await
            }
            Request::Add { id, key, items, is_last } => {
                let Added { first, is_repeated, .. } =
                    self.add(id, NewItems::page(key, items, is_last)).await?;
                Ok(Response::Added { first, is_repeated })
            }
            Request::Push { id, key, item, delay } => self.push(id, key, item, delay).await,
            Request::Change(id, change) => self.change(id, change).await,
            Request::PutChunk(id, chunk) => self.put_chunk(id, chunk).await,
            Request::Link(id, hashes) => self.link(id, &*self.writable(id).await?, hashes).await,
            Request::Route(scope) => Ok(self.route(scope).await?.map_or(Response::Done, Response::Route)),
            Request::GetChunk(id, hash) => self.get_chunk(id, hash).await.map(Response::Chunk),
            Request::Amend(id, amendment) => Box::pin(self.amend(id, &amendment)).await,
            Request::Schedule(request) => Box::pin(self.schedule(request)).await,
            Request::Artifact { class, hash, request } => {
                self.principal.may_run(&class).map_err(denied)?;
                Box::pin(self.parts.artifacts.serve(hash, request)).await
            }
            Request::Storage(request) => Box::pin(self.storage(request)).await,
            Request::Usage(month) => Box::pin(self.parts.accountant.report(month)).await.map(Response::Usage),
            Request::Quotas => self.quotas().await,
            Request::SetQuota(user, quota) => Box::pin(self.set_quota(&user, quota)).await,
            Request::List(after) => self.list(&after).await,
            Request::Find(name) => self.find(&name).await,
            Request::Status { id, wait } => self.wait(id, wait).await,
            Request::Results { id, cursor, filter, wait } => self.results(id, cursor, filter, wait).await,
            Request::Items(id, indexes) => self.items(id, &indexes).await,
            Request::Renew(id) => {
                self.own_batch(id).await?;
                catalog.renew(id).await.map(|()| Response::Done)
            }
            Request::CancelItems { id, indexes, kills, cursor } => {
                Box::pin(self.cancel_items(id, indexes, kills, cursor)).await
            }
            Request::SharesFiles => Ok(Response::SharesFiles(self.parts.schedulers.supply.is_slurm())),
            Request::Expired(id, indexes) => self.expired(id, indexes).await,
            Request::Running(id) => self.running(id).await,
            Request::InputRequests(id) => self.input_requests(id).await,
            Request::InputRoute(id, worker, token) => self.input_route(id, &worker, token).await,
            Request::RunningItems(id, indexes) => self.running_items(id, indexes).await,
            Request::WorkerItems(worker) => Ok(self.worker_items(worker).await),
            Request::Output { id, worker, run, offsets } => self.output(id, worker, run, offsets).await,
            Request::Stopped(id, indexes) => self.stopped(id, indexes).await,
            Request::RetryItems { id, round, indexes } => {
                Box::pin(self.retry_items(id, round, &indexes)).await
            }
        }
    }

    async fn change(&self, id: BatchId, change: Change) -> Result<Response, BatchError> {
        let catalog = &self.parts.catalog;
        catalog.catch_up().await?;
        let group = match catalog.group(id) {
            Err(error) if change == Change::Remove && error.kind() == BatchErrorKind::NotFound => {
                return Ok(Response::Done);
            }
            group => group?,
        };
        // A change of one step affects the others.
        let whole = catalog.group(group.first().header.spec.group_id(id))?;
        whole.members.iter().try_for_each(|(_, stored)| self.may_change(stored))?;
        match change {
            Change::Retry(round) if round == group.round() => {
                self.check_retry(&whole)?;
                return Box::pin(self.retry_all(id, round)).await;
            }
            // A fast upload may have passed the quota between two measurements.
            Change::Start(_) if whole.state() == BatchState::Submitting => {
                self.parts.monitor.check_storage(&whole.first().header.owner, true).await?;
            }
            _ => {}
        }
        catalog.change(id, change).await.map(|()| Response::Done)
    }

    pub(super) fn may_read_output(&self, spec: &Spec) -> Result<(), BatchError> {
        self.principal.may_read_output(&spec.class.name).map_err(denied)
    }

    /// Checks the permission to read a batch's command and items.
    pub(super) fn may_run(&self, spec: &Spec) -> Result<(), BatchError> {
        self.principal.may_run(&spec.class.name).map_err(denied)
    }

    fn may_use_secrets(&self, spec: &Spec) -> Result<(), BatchError> {
        spec.used_secrets()
            .iter()
            .try_for_each(|secret| self.principal.may_run(&secret.permission()))
            .map_err(denied)
    }

    pub(super) fn may_submit(&self, spec: &Spec) -> Result<(), BatchError> {
        self.may_run(spec)?;
        self.may_use_secrets(spec)?;
        spec.data_set.as_ref().map_or(Ok(()), |_| self.principal.may_run(Copies::NAME).map_err(denied))
    }

    pub(super) fn is_owner_or_admin(&self, owner: &str) -> bool {
        // A login keeps the batches that it submitted before it was assigned to a user.
        owner == self.principal.name() || owner == self.principal.login() || self.principal.is_admin()
    }

    pub(super) fn may_change(&self, stored: &Stored) -> Result<(), BatchError> {
        let header = &stored.entry.header;
        if !self.is_owner_or_admin(&header.owner) {
            let (name, owner) = (&header.spec.name, &header.owner);
            return Err(denied(format!("only its owner {owner} or an admin may change batch {name}")));
        }
        self.may_use_secrets(&header.spec)?;
        // The items and results of one step become the input of the others.
        if let Some(step) = &header.spec.step {
            self.parts
                .catalog
                .group(step.pipeline_id)?
                .specs()
                .try_for_each(|spec| self.may_use_secrets(spec))?;
        }
        self.may_run(&header.spec)
    }

    /// Returns the current version of a batch that the principal may change.
    pub(super) async fn own_batch(&self, id: BatchId) -> Result<Arc<Stored>, BatchError> {
        let stored = self.batch(id, |_| false).await?;
        self.may_change(&stored).map(|()| stored)
    }

    /// Returns a batch. Catches up first, unless the local copy has it in a version that `suffices`.
    pub(super) async fn batch(
        &self,
        id: BatchId,
        suffices: impl Fn(&Stored) -> bool,
    ) -> Result<Arc<Stored>, BatchError> {
        let catalog = &self.parts.catalog;
        if let Some(stored) = catalog.get(id).ok().filter(|stored| suffices(stored)) {
            return Ok(stored);
        }
        catalog.catch_up().await?;
        catalog.get(id).map_err(|error| self.explain(id, error))
    }

    /// Replaces the error for a batch that does not exist, if a pipeline has its ID.
    fn explain(&self, id: BatchId, error: BatchError) -> BatchError {
        match self.parts.catalog.group(id) {
            Ok(group) if group.is_pipeline() => BatchError::invalid(format!(
                "{} is a pipeline; name one of its steps, such as {}",
                group.name(),
                group.first().header.spec.name
            )),
            _ => error,
        }
    }

    /// Returns a spec for which every control node computes the same cache keys.
    fn for_all_schedulers(&self, mut spec: Box<Spec>) -> Box<Spec> {
        if spec.is_cached()
            && matches!(self.parts.releases.check(&feature::DEFINITIONS), Err(FeatureError::TooOld { .. }))
        {
            spec.keep_cache_key_of_0_1_14();
        }
        spec
    }

    /// Validates and authorizes a spec, and catches up.
    async fn admit(&self, spec: &Spec) -> Result<(), BatchError> {
        check_spec(spec)?;
        if spec.revision() > 0 {
            return Err(BatchError::invalid("a new batch cannot have a revision"));
        }
        self.may_submit(spec)?;
        self.parts.catalog.check_supported().await?;
        self.parts.catalog.admit_work().await.map(drop)
    }

    /// Checks that the cluster can run a new batch, and returns the warnings.
    async fn check(&self, spec: &Spec) -> Result<Vec<String>, BatchError> {
        let pipeline = spec.step.as_ref().map(|step| step.pipeline_id);
        self.parts.catalog.check_name(pipeline, spec.group_name(), self.principal.name())?;
        if let Some(feature) = spec.newest_feature() {
            self.parts.releases.check(&feature)?;
        }

        self.parts.catalog.check_count(self.principal.name(), spec.group_name())?;
        self.parts.monitor.check_storage(self.principal.name(), true).await?;
        let mut warnings = self.parts.files.check(spec.data_set.as_deref()).await?;
        let checked = Box::pin(self.check_fit(spec)).await;
        let Some(Step { name, position, .. }) = &spec.step else { return Ok([warnings, checked?].concat()) };
        // All steps share their storage, so one warning about it is enough.
        warnings.retain(|_| *position == 0);
        let checked = checked.map_err(|it| BatchError::new(it.kind(), format_args!("step {name}: {it}")))?;
        warnings.extend(checked.iter().map(|warning| format!("step {name}: {warning}")));
        Ok(warnings)
    }

    async fn create(
        &self,
        id: BatchId,
        spec: &Spec,
        items: &Items,
        start: Option<Start>,
    ) -> Result<Response, BatchError> {
        let (catalog, owner) = (&self.parts.catalog, self.principal.name());
        check_items(spec, items)?;
        if spec.step.as_ref().is_some_and(|step| start.is_some() || step.id_of(&step.name) != id) {
            return Err(BatchError::invalid("a step gets its ID from its pipeline, and is started with it"));
        }
        self.admit(spec).await?;
        let mut short = spec
            .without_upload_list()
            .filter(|it| it.template.len() + UPLOAD_LIST_BYTES_MAX < spec.template.len());
        if short.is_some()
            && !(self.parts.releases.is_in_use(&feature::TREES)
                && self.parts.schedulers.all_read_trees(spec).await)
        {
            short = None;
        }
        let spec = short.as_ref().unwrap_or(spec);
        let checked = match catalog.exists(id, spec, owner)? {
            true => Ok(Vec::new()),
            false => try_join(self.check(spec), self.check_holder(spec.group_id(id))).await.map(|it| it.0),
        };
        // An earlier try of this request may have been committed meanwhile, and must not be reported as refused.
        if catalog.exists(id, spec, owner)? {
            return Ok(Response::Warnings(checked.unwrap_or_default()));
        }
        let warnings = checked?;

        if let Some(feature) = spec.newest_feature() {
            self.parts.releases.enable(&feature).await?;
        }
        catalog.create(id, spec, (owner, claimant(&*self.principal)), items, start).await?;
        Ok(Response::Warnings(warnings))
    }

    async fn schedule(&self, request: ScheduleRequest) -> Result<Response, BatchError> {
        if let ScheduleRequest::Run { id, .. } | ScheduleRequest::RunTick { id, .. } = request {
            self.parts.catalog.catch_up().await?;
            // An admin's run belongs to the schedule's owner, so repeating the request would fail the check.
            if !self.principal.is_admin() {
                self.check_holder(id).await?;
            }
        }
        self.parts.schedules.serve(&*self.principal, request).await
    }

    /// Returns a batch to which the principal may add chunks.
    pub(super) async fn writable(&self, id: BatchId) -> Result<Arc<Stored>, BatchError> {
        let stored = self.batch(id, |stored| stored.entry.check_accepts_chunks().is_ok()).await?;
        self.may_change(&stored)?;
        self.may_submit(&stored.entry.header.spec)?;
        stored.entry.check_accepts_chunks()?;
        self.parts.monitor.check_storage(&stored.entry.header.owner, false).await?;
        Ok(stored)
    }

    async fn route(&self, scope: Option<(BatchId, bool)>) -> Result<Option<Bytes>, BatchError> {
        let Some((id, writes)) = scope else { return Ok(self.parts.files.empty_route()) };
        let stored = if writes { self.writable(id).await? } else { self.batch(id, |_| true).await? };
        let spec = &stored.entry.header.spec;
        if !writes {
            self.may_read_output(spec)?;
        }
        Ok(self.parts.files.client_route(self.principal.name(), id, spec, writes).await)
    }

    async fn get_chunk(&self, id: BatchId, hash: ChunkHash) -> Result<Bytes, BatchError> {
        let stored = self.batch(id, |_| true).await?;
        let spec = &stored.entry.header.spec;
        self.may_read_output(spec)?;
        let get = |holder| self.parts.files.get(holder, spec.data_set.as_deref(), hash);
        let explain = |error| self.parts.catalog.explain_loss(id, &stored, error);
        match (get(spec.group_id(id)).await.map_err(explain), stored.entry.template) {
            // A retry reads the list of uploads, which for a schedule's run belongs to the template.
            (Err(error), Some(template)) if self.may_change(&stored).is_ok() => {
                get(template).await.or(Err(error))
            }
            (chunk, _) => chunk,
        }
    }

    async fn put_chunk(&self, id: BatchId, chunk: Bytes) -> Result<Response, BatchError> {
        let stored = self.writable(id).await?;
        let spec = &stored.entry.header.spec;
        if !spec.has_synced_chunks() && spec.data_set.is_none() {
            self.parts.files.put_unsynced(id, chunk).await?;
        } else {
            self.parts.files.put_file(spec.group_id(id), spec.data_set.as_deref(), chunk).await?;
        }
        Ok(Response::Done)
    }
}

fn denied(message: String) -> BatchError {
    BatchError::new(BatchErrorKind::Denied, message)
}
