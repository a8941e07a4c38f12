//! Builds a control node's catalog from its copy of the job records and the reports of the workers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{AbortHandle, BoxStream, SelectAll, abortable, unfold};
use futures_util::{FutureExt, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::ControlService;
use phalanx_membership::ClusterView;
use phalanx_node::Ownership;
use phalanx_node::internal::{ControlContext, Records};
use phalanx_supervision::{Attempt, JobName, JobSpec};
use tokio::sync::watch;
use tokio::time::sleep;

use super::catalog::{Catalog, ServiceEndpoint, ServiceInfo, Services};
use super::dns_name::dns_name;
use super::reports::{self, Report};
use super::watcher::Watcher;
use crate::records::{self, JOB_RECORDS, JOBS};

/// The minimum time between two updates of the catalog. Each instance of a service adds to it, because an update
/// reads all of their records.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
const UPDATE_INTERVAL_PER_INSTANCE: Duration = Duration::from_micros(10);

/// Adds [`Services`] to a control node, and makes its own worker report its endpoints.
pub fn start(cx: &mut ControlContext) {
    reports::start(&mut cx.node);
    let (catalog, receiver) = watch::channel(Arc::default());
    let registry = Registry {
        records: cx.control.records.clone(),
        service: cx.control.service.clone(),
        view: cx.control.membership.view(),
        ownership: cx.control.ownership.clone(),
        jobs: SortedMap::new(),
        services: SortedMap::new(),
        instances: 0,
        workers: SortedMap::new(),
        reports: SelectAll::new(),
        catalog,
    };
    cx.spawn(registry.run());
    cx.add(Services(receiver));
}

/// A worker that may run a task of a service.
struct Watched {
    abort: AbortHandle,
    /// Whether the worker has reported, or counts as lost.
    is_known: bool,
    report: Option<Report>,
}

struct Registry {
    records: Records,
    service: ControlService,
    view: watch::Receiver<Arc<ClusterView>>,
    ownership: watch::Receiver<Ownership>,
    /// Whether each job is a service, with the revisions of the spec and the job record that show it.
    jobs: SortedMap<String, ((u64, Option<u64>), bool)>,
    /// The workers of each service.
    services: SortedMap<JobName, BTreeSet<NodeId>>,
    instances: u32,
    workers: SortedMap<NodeId, Watched>,
    reports: SelectAll<BoxStream<'static, (NodeId, Option<Report>)>>,
    catalog: watch::Sender<Arc<Catalog>>,
}

impl Registry {
    async fn run(mut self) {
        let (mut changes, mut status) = (self.records.changes(), self.records.status());
        changes.mark_changed();
        loop {
            let mut next = None;
            tokio::select! {
                biased;
                changed = changes.changed() => match changed {
                    Ok(()) => self.read_records(),
                    Err(_) => return,
                },
                Ok(()) = status.changed() => self.read_records(),
                Some(report) = self.reports.next() => next = Some(report),
            }
            while let Some((worker, report)) = next.take().or_else(|| self.reports.next().now_or_never()?) {
                if let Some(watched) = self.workers.get_mut(&worker) {
                    (watched.is_known, watched.report) = (true, report);
                }
            }
            self.publish();
            if !self.jobs.is_empty() {
                sleep(UPDATE_INTERVAL + UPDATE_INTERVAL_PER_INSTANCE * self.instances).await;
            }
        }
    }

    /// Finds the services, and watches the workers on which their tasks may run.
    fn read_records(&mut self) {
        let known = std::mem::take(&mut self.jobs);
        (self.services, self.instances) = (SortedMap::new(), 0);
        for (name, stored) in self.records.list(JOBS) {
            let Ok(job) = JobName::new(&name) else { continue };
            let revisions = (stored.revision, self.records.get(JOB_RECORDS, &name).map(|one| one.revision));
            let cached = known.get(&name).filter(|(at, _)| *at == revisions);
            let is_service = cached.map_or_else(|| self.is_service(&job), |(_, is_service)| *is_service);
            self.jobs.insert(name, (revisions, is_service));
            if is_service {
                let workers = self.services.entry(job.clone()).or_default();
                for record in records::instances(&self.records, &job) {
                    self.instances += 1;
                    workers.extend(record.place.filter(|_| record.state.is_live()).map(|place| place.node));
                    workers.extend(
                        record.ended.into_iter().filter(|one| one.may_run).filter_map(|one| one.node),
                    );
                }
            }
        }
        let mut known = std::mem::take(&mut self.workers);
        for worker in self.services.values().flatten().cloned().collect::<SortedSet<_>>() {
            let watched = known.remove(&worker).unwrap_or_else(|| self.watch(worker.clone()));
            self.workers.insert(worker, watched);
        }
        known.values().for_each(|watched| watched.abort.abort());
    }

    /// Returns whether a job has ports, or had them in the version that an update is replacing.
    fn is_service(&self, job: &JobName) -> bool {
        let has_ports = |spec: &JobSpec| spec.requirements.shutdown_delay().is_some();
        records::find(&self.records, job).is_some_and(|stored| has_ports(stored.spec()))
            || records::job_record(&self.records, job).is_some_and(|one| one.stable().is_some_and(has_ports))
    }

    fn watch(&mut self, worker: NodeId) -> Watched {
        let watcher = Watcher::new(self.service.worker(worker), self.view.clone(), self.ownership.clone());
        let (reports, abort) = abortable(unfold(watcher, |mut watcher| async move {
            let report = watcher.next().await;
            Some(((watcher.worker().clone(), report), watcher))
        }));
        self.reports.push(reports.boxed());
        Watched { abort, is_known: false, report: None }
    }

    fn publish(&self) {
        let is_known = self.records.status().borrow().has_quorum;
        let mut endpoints: SortedMap<&str, Vec<ServiceEndpoint>> = SortedMap::new();
        for (worker, watched) in &self.workers {
            let Some(report) = &watched.report else { continue };
            for task in &report.endpoints {
                let (job, attempt) = (task.instance.job(), Attempt(task.instance.attempt()));
                // A worker cannot add itself to a service that was never placed on it.
                let is_placed = JobName::new(job)
                    .is_ok_and(|job| self.services.get(&job).is_some_and(|placed| placed.contains(worker)));
                if let Some(instance) = records::instance_name(task.instance.name()).filter(|_| is_placed) {
                    let (worker, address, ports) = (worker.clone(), report.address, task.ports.clone());
                    let endpoint = ServiceEndpoint { instance, attempt, worker, address, ports };
                    endpoints.entry(job).or_default().push(endpoint);
                }
            }
        }
        let services = self.services.iter().map(|(job, workers)| {
            let mut endpoints = endpoints.remove(job.as_str()).unwrap_or_default();
            endpoints.shared_sort();
            // Without a quorum, this node may be the one that is cut off, so an absence proves nothing.
            let is_settled = |one: &Watched| one.report.is_some() || is_known && one.is_known;
            let is_complete = (is_known || !endpoints.is_empty())
                && workers.iter().all(|one| self.workers.get(one).is_some_and(is_settled));
            ServiceInfo { job: job.clone(), dns_name: dns_name(job), endpoints, is_complete }
        });
        let catalog = Catalog { is_known, services: services.collect() };
        if **self.catalog.borrow() != catalog {
            self.catalog.send_replace(Arc::new(catalog));
        }
    }
}
