//! Follows the usage that counts toward quotas and that no scheduler sees: the resources of jobs, and stored files.
//!
//! Every control node does this on its own. Without a quota, it has no timer.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_node::internal::{ControlContext, Records};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::catalog::Catalog;
use crate::model::BatchState;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::quota::{Amount, JobReservation, JobReservations, Quota, TABLE};

/// The minimum interval between measurements, and the maximum one while a storage quota exists.
const INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The terms on which a user's batches get grants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Allowance {
    pub(crate) quota: Quota,
    /// The resources of the user's jobs.
    pub(crate) jobs: Amount,
    /// The message about an exceeded storage quota.
    pub(crate) excess: Option<String>,
    /// Whether a batch that this node has yet to take over may hold some of the quota.
    pub(crate) is_unknown: bool,
}

#[derive(Default, PartialEq)]
pub(crate) struct Measurements {
    quotas: BTreeMap<String, Quota>,
    jobs: BTreeMap<String, Amount>,
    stored: SortedMap<String, u64>,
}

/// A control node's handle to the measurements. Cheap to clone.
#[derive(Clone)]
pub(crate) struct QuotaMonitor {
    pub(crate) records: Records,
    catalog: Catalog,
    reservations: JobReservations,
    measurements: watch::Sender<Measurements>,
}

impl QuotaMonitor {
    pub(crate) fn start(cx: &mut ControlContext, catalog: Catalog, reservations: JobReservations) -> Self {
        cx.record_table(TABLE);
        let this = Self {
            records: cx.control.records.clone(),
            catalog,
            reservations,
            measurements: Default::default(),
        };
        cx.spawn(this.clone().follow_records());
        cx.spawn(this.clone().follow_storage());
        this
    }

    /// Returns a watch that changes when an [`Allowance`] may have.
    pub(crate) fn changes(&self) -> watch::Receiver<Measurements> {
        self.measurements.subscribe()
    }

    /// Returns `None` for a user without limits.
    pub(crate) fn allowance(&self, user: &str) -> Option<Allowance> {
        let quota = Some(self.catalog.quota(user)).filter(|quota| *quota != Quota::default())?;
        let jobs = self.measurements.borrow().jobs.get(user).copied().unwrap_or_default();
        Some(Allowance { quota, jobs, excess: self.excess(user), is_unknown: false })
    }

    /// Returns the resources that the live instances of each user's jobs have reserved.
    pub(crate) fn jobs(&self) -> BTreeMap<String, Amount> {
        self.sum_jobs(|job| job.live)
    }

    /// Returns the quota that each user's jobs hold, which includes their pending and failed instances.
    pub(crate) fn held_by_jobs(&self) -> BTreeMap<String, Amount> {
        self.sum_jobs(|job| job.expected)
    }

    fn sum_jobs(&self, count: fn(&JobReservation) -> u32) -> BTreeMap<String, Amount> {
        let mut users = BTreeMap::<String, Amount>::new();
        for job in (self.reservations)(&self.records) {
            let sum = users.entry(job.owner.clone()).or_default();
            *sum = sum.plus(Amount::of(&job.needs).times(count(&job).into()));
        }
        users.retain(|_, amount| *amount != Amount::default());
        users
    }

    fn excess(&self, user: &str) -> Option<String> {
        let max = self.catalog.quota(user).storage_bytes?;
        let used = self.measurements.borrow().stored.get(user).copied().filter(|used| *used > max)?;
        let [used, max] = [used, max].map(|bytes| bytes as f64 / f64::from(1 << 20));
        Some(format!(
            "the files of {user} take {used:.1} MiB with their replicas, but their storage quota is {max:.1} MiB; free \
             space with `phalanx batch rm` or `phalanx batch cache clear`, or ask an admin to raise the quota"
        ))
    }

    /// Checks a user's storage quota. Unless `must_measure`, a recent measurement within the quota suffices.
    pub(crate) async fn check_storage(&self, user: &str, must_measure: bool) -> Result<(), BatchError> {
        if self.catalog.quota(user).storage_bytes.is_some() && (must_measure || self.excess(user).is_some()) {
            Box::pin(self.measure(Some(user))).await;
        }
        self.excess(user).map_or(Ok(()), |message| Err(BatchError::new(BatchErrorKind::Storage, message)))
    }

    /// Measures one user, or all that have a storage quota. The replicas on a node that is down do not count, because
    /// repair replaces them.
    async fn measure(&self, only: Option<&str>) {
        let is_selected = |user: &str| only.is_none_or(|only| only == user);
        let is_limited = |user: &str| is_selected(user) && self.catalog.quota(user).storage_bytes.is_some();
        let (mut stored, _) = self.catalog.storage(is_limited).await;
        self.measurements.send_if_modified(|it| {
            stored.extend(it.stored.clone().into_iter().filter(|(user, _)| !is_selected(user)));
            std::mem::replace(&mut it.stored, stored) != it.stored
        });
    }

    /// Updates the quotas and the jobs. Returns whether any quota exists.
    pub(crate) fn read_records(&self) -> bool {
        let quotas = Quota::list(&self.records);
        let has_quotas = !quotas.is_empty();
        let jobs = if has_quotas { self.held_by_jobs() } else { BTreeMap::new() };
        self.measurements.send_if_modified(|it| {
            let is_changed = it.quotas != quotas || it.jobs != jobs;
            (it.quotas, it.jobs) = (quotas, jobs);
            is_changed
        });
        has_quotas
    }

    async fn follow_records(self) {
        let mut changes = self.records.changes();
        loop {
            if self.read_records() {
                sleep(INTERVAL).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn follow_storage(self) {
        let (mut changes, mut entries) = (self.changes(), self.catalog.entries());
        let is_needed = |it: &Measurements| it.quotas.values().any(|quota| quota.storage_bytes.is_some());
        while changes.wait_for(is_needed).await.is_ok() {
            // Uploads and outputs grow without a change in the catalog.
            let is_busy = entries.borrow_and_update().values().any(|it| match it.state() {
                BatchState::Submitting => !it.is_template(),
                state => state == BatchState::Running && it.unfinished() > 0,
            });
            self.measure(None).await;
            sleep(INTERVAL).await;
            if !is_busy {
                let _ = timeout(IDLE_INTERVAL, entries.changed()).await;
            }
        }
    }
}
