//! The workload of changes that the cluster must persist. Each control node writes an increasing number to
//! two places: a job that has no tasks, and the labels of a nonexistent worker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{Control, Count, JobName, Jobs, NodeId, StateMode};
use phalanx_base::Boot;
use tokio::time::{sleep, timeout};

use super::steady::Steady;
use super::supervised_jobs::{JOB_PREFIX, POLL_INTERVAL, REQUEST_TIMEOUT};
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::random::stream;

/// The time limit for each of two checks that run after the injected faults have ended. First, every control
/// node must accept a write. Then all other control nodes must learn of that write.
const CHANGES_WITHIN: Duration = Duration::from_secs(10);

/// A change that a control node has confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change {
    /// The [period](super::group) in which the change was made and confirmed, if there is one.
    period: Option<u64>,
    /// The number that this change wrote to the job and to the labels. Each change writes a higher number.
    number: u64,
    /// The job's version after the change.
    version: u64,
}

/// The writers, by their control nodes.
#[derive(Debug, Default)]
pub(crate) struct Changes(Mutex<BTreeMap<NodeId, Writer>>);

#[derive(Debug, Default)]
struct Writer {
    /// Held during a change, so that a lower number cannot overtake a higher one.
    turn: Arc<tokio::sync::Mutex<()>>,
    confirmed: Option<Change>,
}

impl Changes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Writer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns each control node's last confirmed change, if it belongs to `period`.
    pub(crate) fn confirmed_in(&self, period: Option<u64>) -> BTreeMap<NodeId, Change> {
        let writers = self.lock();
        let last = writers.iter().filter_map(|(node, writer)| Some((node.clone(), writer.confirmed?)));
        last.filter(|(_, change)| change.period == period).collect()
    }
}

/// Returns the name of the job in which the control node `writer` stores an increasing number, to test that
/// changes are persisted.
fn job_of(writer: &NodeId) -> JobName {
    format!("{JOB_PREFIX}note/{writer}").parse().expect("the job name should be valid")
}

/// Returns the name of a made-up worker. The control node `writer` stores increasing numbers in that worker's
/// labels, to test that changes persist.
fn worker_of(writer: &NodeId) -> NodeId {
    format!("noted-by-{writer}").parse().expect("the node ID should be valid")
}

/// Writes a new number to a control node's job and labels. Returns the confirmed change, or the reason for
/// the failure.
async fn write(cluster: &Cluster, control: &Control) -> Result<Change, String> {
    let writer = control.id();
    let turn = cluster.changes.lock().entry(writer.clone()).or_default().turn.clone();
    let writing = async {
        let _turn = turn.lock().await;
        let (number, period) = (cluster.number(), cluster.period());
        let spec = Jobs::spec::<Steady>(job_of(writer), &number, Count::Exactly(0))
            .expect("a number should be a valid job input");
        let labels = number.to_string().parse().expect("a number should be a valid label");
        let version = control.jobs().apply(spec).await.map_err(|error| error.to_string())?.version;
        control.set_labels(worker_of(writer), labels).await.map_err(|error| error.to_string())?;
        let change = Change { period: period.filter(|_| cluster.period() == period), number, version };
        cluster.changes.lock().entry(writer.clone()).or_default().confirmed = Some(change);
        Ok::<_, String>(change)
    };
    timeout(REQUEST_TIMEOUT, writing).await.map_err(|_| "the request timed out".to_owned())?
}

/// Checks that a control node that catches up has every change that was confirmed in this period.
async fn check_kept(cluster: &Cluster, control: &Control) {
    let period = cluster.period();
    let confirmed = cluster.changes.confirmed_in(period);
    if period.is_some()
        && control.consensus().local_status().mode == StateMode::Quorum
        && timeout(REQUEST_TIMEOUT, control.records().catch_up()).await == Ok(Ok(()))
        && let Some(missing) = missing_change(control, &confirmed).await
        && cluster.period() == period
    {
        let what = format!("{} has caught up, but lacks the change to {missing}", control.id());
        cluster.history().violated(name::CHANGE_KEPT, what);
    }
}

/// Describes one of the given changes that a control node has not received, if any. A later change by the
/// same writer counts as received.
async fn missing_change(control: &Control, changes: &BTreeMap<NodeId, Change>) -> Option<String> {
    for (writer, change) in changes {
        let job = control.jobs().job(&job_of(writer)).await;
        let job = job.and_then(|job| postcard::from_bytes::<u64>(&job.spec.body).ok());
        if job.is_none_or(|number| number < change.number) {
            return Some(format!("job {} (found {job:?}, expected {})", job_of(writer), change.number));
        }
        let labels = control.labels_of(worker_of(writer)).await;
        let labels = labels.and_then(|labels| labels.items().first()?.name().parse::<u64>().ok());
        if labels.is_none_or(|number| number < change.number) {
            return Some(format!(
                "the labels of {} (found {labels:?}, expected {})",
                worker_of(writer),
                change.number
            ));
        }
    }
    None
}

/// Returns whether a control node reports that the cluster has formed, and it has caught up with a quorum.
pub(crate) fn is_ready(control: &Control) -> bool {
    control.formation().borrow().is_formed()
        && control.sync_state().borrow().is_whole
        && control.records().status().borrow().has_quorum
}

/// Makes a change on a control node every few seconds, for as long as the node runs.
pub(crate) async fn make_changes(cluster: Cluster, boot: Boot, control: Control) {
    let mut random = stream(cluster.world.seed, &format!("notes {}", boot));
    loop {
        sleep(Duration::from_millis(random.u64(2_000..8_000))).await;
        if is_ready(&control) {
            // Check first, because the next change would hide the loss of this node's previous one.
            check_kept(&cluster, &control).await;
            // Changes may fail during faults.
            let _ = write(&cluster, &control).await;
        }
    }
}

/// Runs after the injected faults have ended. Checks that every control node accepts a write, and that all
/// other control nodes learn of that write in time.
pub(crate) async fn check_changes(cluster: &Cluster) {
    let controls = cluster.running_controls();
    for control in &controls {
        check_kept(cluster, control).await;
        let limit = cluster.elapsed() + CHANGES_WITHIN;
        let change = loop {
            match write(cluster, control).await {
                Ok(change) => break change,
                Err(why) if cluster.elapsed() >= limit => {
                    let what = format!("{} does not accept changes: {why}", control.id());
                    return cluster.history().violated(name::CHANGES_REACH_ALL, what);
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let (change, limit) =
            (BTreeMap::from([(control.id().clone(), change)]), cluster.elapsed() + CHANGES_WITHIN);
        for other in &controls {
            while let Some(missing) = missing_change(other, &change).await {
                if cluster.elapsed() >= limit {
                    let what = format!("{} has not received the change to {missing}", other.id());
                    return cluster.history().violated(name::CHANGES_REACH_ALL, what);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Checks a control node that has just become ready after a restart of the whole cluster. The node must know
/// all previously confirmed changes, and a new change must increase the job's version.
pub(crate) async fn check_recovered_state(
    cluster: &Cluster,
    control: &Control,
    confirmed: &BTreeMap<NodeId, Change>,
) {
    let history = cluster.history();
    if let Some(missing) = missing_change(control, confirmed).await {
        history.violated(
            name::READY_KNOWS,
            format!("{} is ready but lacks the change to {missing}", control.id()),
        );
    }
    for wanted in history.wanted_jobs() {
        let name = wanted.job.parse().expect("the job name should be valid");
        if control.jobs().job(&name).await.is_none() {
            let what = format!("{} is ready but does not know job {name}", control.id());
            history.violated(name::READY_KNOWS, what);
        }
    }
    let before = confirmed.get(control.id()).map_or(0, |change| change.version);
    if let Ok(Change { version, .. }) = write(cluster, control).await
        && version <= before
    {
        let what = format!(
            "{} changed its job from version {before} to version {version}, which is not higher",
            control.id()
        );
        history.violated(name::READY_KNOWS, what);
    }
}
