//! Reads the workers' meters, and records their charges in the cluster state.
//!
//! One control node does this periodically while work runs, and any node does before it reports the usage. The
//! [keys](super::usage_keys) form one object, so a merge takes the books and the charges from the same side. The
//! accountant then adds those of the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_consensus::StateError;
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::ControlService;
use phalanx_jobs::internal::ListedNode;
use phalanx_node::internal::{ControlContext, Owned, hashed_key};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::meter::{Books, Charges, Reading};
use super::protocol::{Call, call, encode, has_runner};
use super::usage_keys::{self, BOOKS, part_key, total_key};
use crate::catalog::Catalog;
use crate::engine::quota_monitor::QuotaMonitor;
use crate::model::BatchState;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;
use crate::model::quota::{Amount, Quota, USERS_MAX, UsageReport, UserUsage};
use crate::model::timetable::{format_local, seconds};

/// The interval between collections while items run. A worker that exits takes its later charges with it.
const INTERVAL: Duration = Duration::from_secs(5);

/// The time that each worker adds to the interval, which bounds the rate of calls in a large cluster.
const INTERVAL_PER_WORKER: Duration = Duration::from_millis(10);

/// The number of intervals between collections while only unchanged jobs run.
const JOB_INTERVALS: u32 = 12;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENCY: usize = 128;
const TRIES_MAX: usize = 4;

/// The limit on [`UsageReport::missing_nodes`].
const MISSING_MAX: usize = 16;

/// The findings of one collection.
#[derive(Clone, Default)]
struct Survey {
    workers: u32,
    reserved: BTreeMap<String, Amount>,
    missing: BTreeSet<NodeId>,
    /// The workers that had charges, and whether any of them may have further ones from before the collection.
    charged: Vec<NodeId>,
    has_more: bool,
}

/// A control node's handle to the accounting. Cheap to clone. Call it on the node's executor.
#[derive(Clone)]
pub(crate) struct Accountant {
    state: Consensus,
    service: ControlService,
    catalog: Catalog,
    monitor: QuotaMonitor,
    /// The name of this boot of the node.
    boot: String,
    /// The start and the findings of the last collection.
    last: Arc<Mutex<(Option<Instant>, Survey)>>,
}

impl Accountant {
    pub(crate) fn start(cx: &ControlContext, catalog: Catalog, monitor: QuotaMonitor) -> Self {
        let (state, service) = (cx.control.state.clone(), cx.control.service.clone());
        cx.spawn(state.clone().resolve_conflicts(|root| root == usage_keys::ROOT, usage_keys::combine));

        let boot = cx.node.boot.to_string();
        let this = Self { state, service, catalog, monitor, boot, last: Arc::default() };
        cx.spawn(this.clone().run(cx.owned(|name: &String| hashed_key(name))));
        this
    }

    async fn run(self, owned: Owned<String>) {
        let (mut entries, mut records) = (self.catalog.entries(), self.monitor.records.changes());
        let (mut jobs, mut skipped, mut has_charges) = (BTreeMap::new(), 0, false);
        loop {
            let has_items =
                entries.borrow().values().any(|it| it.state() == BatchState::Running && it.unfinished() > 0);
            // An idle cluster has no timer.
            if !has_items && !has_charges && jobs.is_empty() {
                tokio::select! {
                    biased;
                    Ok(()) = entries.changed() => has_charges = !entries.borrow().is_empty(),
                    Ok(()) = records.changed() => {}
                    else => return,
                }
            } else {
                has_charges |= entries.borrow_and_update().has_changed();
            }
            let workers = self.last.lock().await.1.workers;
            sleep(INTERVAL + INTERVAL_PER_WORKER * workers).await;
            let have_jobs_changed = std::mem::replace(&mut jobs, self.monitor.jobs()) != jobs;
            skipped += u32::from(!jobs.is_empty());
            if has_items || has_charges || have_jobs_changed || skipped >= JOB_INTERVALS {
                skipped = 0;
                // After an error, the workers keep their charges for the next collection.
                has_charges = owned.owns(&BOOKS.to_owned())
                    && !self.collect().await.is_ok_and(|survey| survey.charged.is_empty());
            }
        }
    }

    async fn read<T: DeserializeOwned + Default>(&self, key: &str) -> Result<(T, Option<u64>), BatchError> {
        let Some(entry) = self.state.local_entry(key.to_owned()).await? else {
            return Ok(Default::default());
        };
        let Some(value) = usage_keys::decode(&entry.value) else {
            let message = "the recorded usage is damaged, or a later version wrote it; upgrade this node";
            return Err(BatchError::new(BatchErrorKind::Storage, message));
        };
        Ok((value, Some(entry.revision)))
    }

    fn month(&self) -> String {
        format!("{:.7}", format_local(seconds(self.catalog.unix_ms())))
    }

    /// Records everything that was charged before this call. Concurrent callers share a collection.
    async fn collect(&self) -> Result<Survey, BatchError> {
        let called_at = Instant::now();
        let mut last = self.last.lock().await;
        if last.0 > Some(called_at) {
            return Ok(last.1.clone());
        }
        let (started_at, mut found) = (Instant::now(), None);
        for _ in 0..TRIES_MAX {
            found = Box::pin(self.try_collect()).await?.or(found);
            if found.as_ref().is_some_and(|survey| !survey.has_more) {
                break;
            }
        }
        let survey = found
            .ok_or_else(|| BatchError::unavailable("other control nodes are recording the usage; retry"))?;
        *last = (Some(started_at), survey.clone());
        Ok(survey)
    }

    /// Returns `None` if another node has written the books meanwhile.
    async fn try_collect(&self) -> Result<Option<Survey>, BatchError> {
        let listed = self.service.node_list().await;
        let month = self.month();
        self.catalog.check_supported().await?;
        let (mut books, revision) = self.read::<Books>(BOOKS).await?;
        let (mut charges, _) = self.read::<Charges>(&total_key(&month)).await?;
        let own_key = part_key(&month, &self.boot);
        let (mut own_part, _) = self.read::<Charges>(&own_key).await?;

        let (before, now_ms, mut calls) = (books.clone(), self.catalog.unix_ms(), Vec::new());
        let (workers, missing) = (listed.nodes.len() as u32, listed.silent.into_iter().collect());
        let mut survey =
            Survey { workers, reserved: self.monitor.held_by_jobs(), missing, ..Survey::default() };
        let mut added = Charges::default();
        books.advance(now_ms, self.monitor.jobs(), &mut added);
        for ListedNode { summary: node, release } in listed.nodes {
            if !has_runner(&node.classes) {
                continue;
            }
            if feature::USAGE.is_in(release) {
                let request = encode(&Call::Usage(books.receipt(&node.node)));
                calls.push(async move {
                    (call::<Reading>(&self.service, node.node.clone(), request, CALL_TIMEOUT).await, node)
                });
            } else {
                survey.missing.insert(node.node);
            }
        }
        let mut readings = stream::iter(calls).buffer_unordered(CONCURRENCY);
        while let Some((reading, node)) = readings.next().await {
            let Some(Reading { statement, is_repeated, reserved }) = reading else {
                survey.missing.insert(node.node);
                continue;
            };
            survey.charged.extend(statement.is_some().then(|| node.node.clone()));
            survey.has_more |= is_repeated;
            books.record(now_ms, &node.node, statement, &mut added);
            for (user, amount) in reserved {
                let sum = survey.reserved.entry(user).or_default();
                *sum = sum.plus(amount);
            }
        }
        if books == before {
            return Ok(Some(survey));
        }

        charges.add_all(&added);
        let mut write = usage_keys::if_unchanged(revision)
            .put(usage_keys::ROOT, self.boot.clone())
            .put(BOOKS, usage_keys::encode(&books))
            .put(total_key(&month), usage_keys::encode(&charges));
        if !added.0.is_empty() {
            own_part.add_all(&added);
            write = write.put(own_key, usage_keys::encode(&own_part));
        }

        match self.state.commit(write).await {
            Ok(_) => Ok(Some(survey)),
            Err(StateError::ConditionFailed { .. }) => Ok(None),
            // A full cluster needs the report most, to find whose files to remove.
            Err(StateError::QuotaExceeded { .. }) => {
                survey.missing.extend(survey.charged.clone());
                Ok(Some(Survey { has_more: false, ..survey }))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn report(&self, month: Option<String>) -> Result<UsageReport, BatchError> {
        let month = month.unwrap_or_else(|| self.month());
        if !is_month(&month) {
            return Err(BatchError::invalid(format!(
                "\"{month:.32}\" is not a month; write it like {}",
                self.month()
            )));
        }
        let Survey { reserved, missing, .. } = if self.catalog.refresh().await? {
            self.collect().await?
        } else {
            // Without a quorum, no node's latest usage can be recorded.
            let listed = self.service.nodes().await;
            let missing = listed.nodes.into_iter().map(|it| it.node).chain(listed.silent).collect();
            Survey { reserved: self.monitor.held_by_jobs(), missing, ..Survey::default() }
        };
        let (Charges(charges), _) = self.read(&total_key(&month)).await?;
        let (stored, silent) = self.catalog.storage(|_: &str| true).await;
        let limited =
            Quota::list(&self.monitor.records).into_keys().filter(|user| user != Quota::DEFAULT_USER);
        let names: SortedSet<_> =
            charges.keys().chain(reserved.keys()).chain(stored.keys()).cloned().chain(limited).collect();
        let unfinished = self.catalog.groups(|entry| !entry.state().is_finished());
        let describe = |user: String| {
            let amount = reserved.get(&user).copied().unwrap_or_default();
            let charge = charges.get(&user).copied().unwrap_or_default();
            let usage = UserUsage {
                cores: amount.cores as f64 / 1e3,
                gpus: amount.gpus as f64 / 1e3,
                batches: unfinished.iter().filter(|group| group.first().header.owner == user).count() as u32,
                storage_bytes: stored.get(&user).copied().unwrap_or(0),
                core_time: Duration::from_micros(charge.core_us),
                gpu_time: Duration::from_micros(charge.gpu_us),
                cpu_time: Duration::from_micros(charge.cpu_us),
                quota: self.catalog.quota(&user),
            };
            (user, usage)
        };
        let users = names.into_iter().take(USERS_MAX + 1).map(describe).collect();
        Ok(UsageReport {
            month,
            users,
            missing_nodes: missing.union(&silent).take(MISSING_MAX).cloned().collect(),
        })
    }
}

fn is_month(text: &str) -> bool {
    let year = text.get(..4).and_then(|year| year.parse::<u16>().ok());
    year.is_some_and(|year| (1..=12).any(|month| text == format!("{year:04}-{month:02}")))
}
