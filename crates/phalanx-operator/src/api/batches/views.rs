//! The JSON views of batches and their items. Item numbers count from 1.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use phalanx::BatchState;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_batch::internal::{
    FailureGroup, ItemResult, KillWhenLost, RunningItem, RunningItems, Spec, Status, Strict, WarningGroup,
};
use phalanx_commands::results::describe_warning;
use phalanx_jobs::items::{ChunkStore, Command, Content, ContentError, Item, NamedFile, WarningKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SettingsView;
use crate::forms::{TimeSpan, class, hex, time};
use phalanx_commands::form::placeholders::show_word;

/// A straggler has run for this many times the run time per succeeded item, and for at least this many seconds.
const STRAGGLER_FACTOR: f64 = 3.0;
const STRAGGLER_SECONDS: f64 = 5.0;
const STRAGGLERS_MAX: usize = 5;

pub(super) fn seconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1e6
}

/// Returns all steps whose items a step joins.
fn joined_steps(spec: &Spec) -> Vec<String> {
    let mut steps = spec.joined_steps();
    if !steps.is_empty() {
        steps.splice(..0, spec.step.iter().filter_map(|step| step.each.clone()));
    }
    steps
}

/// A batch, a pipeline or one of its steps, and its progress. The counts of a pipeline are the sums over its steps.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct BatchView {
    pub name: String,
    pub id: String,
    /// The operator who submitted the batch.
    pub owner: String,
    pub class: String,
    /// One of submitting, running, paused, succeeded, failed and cancelled. A step can also be waiting for earlier
    /// steps, or upstream-failed if one of them failed or was cancelled.
    pub state: String,
    /// Like `state`, but waiting for a running batch of which no item has started yet, and held or at-quota if
    /// `held` or `at_quota` is set.
    #[serde(default)]
    pub display_state: String,
    /// Whether items can still be added, by a client or by the step in `each`.
    pub open: bool,
    /// Whether the node has no quorum, so that this view may be out of date.
    pub stale: bool,
    pub items: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// The items without a result, including those that are running.
    pub remaining: u64,
    /// The number of running items, or null if the batch's scheduler did not respond.
    pub running: Option<u64>,
    /// The attempts that failed or were lost, and were followed by another.
    pub retried: u64,
    /// The succeeded items whose results come from the cache.
    #[serde(default)]
    pub cached: u64,
    /// The recent rate of results, if known.
    pub items_per_second: Option<f64>,
    /// The estimated time until every item has a result, if items are finishing.
    pub eta_seconds: Option<u64>,
    /// The run time of all recorded attempts.
    pub busy_seconds: f64,
    pub created: String,
    pub finished: Option<String>,
    /// The control node that schedules the batch, if it responded.
    pub scheduler: Option<String>,
    /// The number of running items on each worker that has any.
    pub workers: BTreeMap<String, u32>,
    /// The reasons why items wait.
    pub waiting: Vec<String>,
    /// Whether one of the reasons is a fault, rather than a part of normal scheduling.
    pub stalled: bool,
    /// Whether the batch is held back until there is disk space for its results.
    #[serde(default)]
    pub held: bool,
    /// Whether items wait for their owner's quota.
    #[serde(default)]
    pub at_quota: bool,
    /// Whether no worker can use the directory or the buckets in which the batch has its files.
    #[serde(default)]
    pub saving_blocked: bool,
    /// The items that could start if a worker had the resources, or null if the scheduler did not respond.
    pub unplaced: Option<u64>,
    /// The five longest of the attempts that run far longer than usual, or null if they are unknown, as in a list.
    pub stragglers: Option<Vec<AttemptView>>,
    /// The workers on which failures concentrate.
    #[serde(default)]
    pub suspect_workers: Vec<SuspectWorkerView>,
    /// The highest measured memory of an attempt in bytes, and the number of its item.
    pub peak_memory: Option<u64>,
    pub peak_memory_item: Option<u64>,
    /// The failed items by cause.
    pub failures: Vec<FailureView>,
    /// The reasons to doubt the results, by kind. A pipeline has those of all its steps.
    #[serde(default)]
    pub warnings: Vec<WarningView>,
    /// Whether an item with a warning fails.
    #[serde(default)]
    pub strict: bool,
    /// The program and its arguments. Null in a list, for a job class in Rust, and without permission to run the
    /// class.
    pub command: Option<Vec<String>>,
    /// The files that each item gets a copy of, if `command` is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uploads: Option<FileTotals>,
    /// The files that the items of a worker share, if `command` is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<FileTotals>,
    /// The names of the items' values, if they have any.
    pub columns: Vec<String>,
    /// The resources of each item. Memory is in bytes.
    pub needs: BTreeMap<String, f64>,
    /// The selector of the workers.
    pub selector: Option<String>,
    pub retries: u32,
    pub retry_delay: Option<String>,
    /// The bytes up to which an item's memory doubles after an out-of-memory kill.
    pub max_memory: Option<u64>,
    /// The number of times that the settings were changed.
    #[serde(default)]
    pub revision: u32,
    /// The settings with which the batch was submitted, if they have changed.
    pub submitted_settings: Option<SettingsView>,
    pub timeout: Option<String>,
    pub max_running: Option<u32>,
    pub max_failures: Option<u64>,
    pub priority: i32,
    pub lost_after: String,
    /// Whether an unreachable worker kills its items before they run elsewhere.
    #[serde(default)]
    pub kill_when_lost: bool,
    /// How long results are kept, or null for the default.
    pub retention: Option<String>,
    /// The number of items whose results have outlived the retention. The other counts include them.
    #[serde(default)]
    pub expired: u64,
    /// The data set that stores the batch's files, or null for the control nodes' own storage.
    pub data_set: Option<String>,
    /// The name of the pipeline, if this is one of its steps. The step is then the batch `PIPELINE:STEP`.
    pub pipeline: Option<String>,
    /// The name of the step within its pipeline.
    pub step: Option<String>,
    /// The steps that must succeed before this one starts.
    pub after: Vec<String>,
    /// The step whose results are the items of this one.
    pub each: Option<String>,
    /// The steps whose items this one joins. The first is also in `each`, and the others are in `after`.
    #[serde(default)]
    pub join: Vec<String>,
    /// The steps of a pipeline, without their commands. They have the settings, and the pipeline shows defaults.
    pub steps: Vec<BatchView>,
    /// The stored files. Only the description of a single batch or pipeline has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<super::StorageView>,
    /// The worst known problem of the stored files, if there is one. It is reported when you list, describe or wait for batches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_problem: Option<super::FileProblem>,
}

/// The number and the size of some files.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct FileTotals {
    pub files: u64,
    pub bytes: u64,
}

impl FileTotals {
    /// Returns the totals of a batch's uploads and of its shared files, where it has any.
    #[must_use]
    pub fn of(spec: &Spec) -> [Option<Self>; 2] {
        let Some(Command { uploads: list, .. }) = command_of(spec) else { return [None; 2] };
        let listed =
            (list.len() as u64, list.iter().map(|file| file.content.size()).fold(0, u64::saturating_add));
        let totals = spec.uploads().map_or([listed, (0, 0)], |trees| [trees.totals, trees.shared_totals]);
        totals.map(|(files, bytes)| (files > 0).then_some(Self { files, bytes }))
    }
}

/// A worker's attempts since its first failure.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SuspectWorkerView {
    pub worker: String,
    pub failed: u64,
    pub attempts: u64,
}

/// The items that have failed for one cause.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FailureView {
    pub cause: String,
    pub count: u64,
    /// The numbers of the first few items.
    pub items: Vec<u64>,
    /// The message of the first item.
    pub message: String,
}

/// The items that have one kind of warning.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WarningView {
    /// One of no-file, discarded-file, killed-process, memory-kill, cleanup, extra-line, busy-process and
    /// unchecked-process.
    #[schemars(with = "String")]
    pub kind: WarningKind,
    pub count: u64,
    /// The numbers of the first few items.
    pub items: Vec<u64>,
    /// The problem and its remedy, with the count and the step.
    pub message: String,
}

impl WarningView {
    fn new(group: &WarningGroup, spec: &Spec) -> Self {
        let mut items: Vec<u64> = group.examples.iter().map(|index| index + 1).collect();
        items.shared_sort();
        Self { kind: group.first.kind, count: group.count, items, message: describe_warning(group, spec) }
    }
}

/// Returns the name of a state, as in [`BatchView::state`].
#[must_use]
pub fn state_name(state: BatchState) -> String {
    match state {
        BatchState::UpstreamFailed => "upstream-failed".to_owned(),
        _ => format!("{state:?}").to_lowercase(),
    }
}

/// Returns the command of a batch of programs or containers, unless its template is withheld.
pub(in crate::api) fn command_of(spec: &Spec) -> Option<Command> {
    spec.runs_commands().then(|| postcard::from_bytes(&spec.template).ok())?
}

impl From<&Status> for BatchView {
    fn from(status: &Status) -> Self {
        let [uploads, shared] = FileTotals::of(&status.spec);
        let view = Self { uploads, shared, ..Self::without_steps(status) }.with_diagnosis(status);
        let view = view.with_retries(&status.spec);
        if status.steps.is_empty() {
            view
        } else {
            view.with_steps(status.steps.iter().map(Self::from).collect())
        }
    }
}

impl BatchView {
    fn with_retries(self, spec: &Spec) -> Self {
        let policy = spec.retry_policy();
        Self {
            retry_delay: (!policy.delay.is_zero()).then(|| TimeSpan(policy.delay).to_string()),
            max_memory: Some(policy.max_memory).filter(|bytes| *bytes > 0),
            revision: spec.revision(),
            submitted_settings: spec.submitted_settings().map(SettingsView::from),
            ..self
        }
    }

    fn with_diagnosis(self, Status { totals, state, round, .. }: &Status) -> Self {
        let is_unstarted =
            self.running == Some(0) && self.succeeded + self.failed + self.retried == 0 && *round == 0;
        let shown = if *state == BatchState::Running && is_unstarted { BatchState::Waiting } else { *state };
        let suspects = totals.suspect_workers().map(|(worker, failed, attempts)| SuspectWorkerView {
            worker: worker.to_string(),
            failed,
            attempts,
        });
        let (peak_memory, peak_memory_item) =
            totals.peak_memory().map(|(bytes, index)| (bytes, index + 1)).unzip();
        let stragglers = (self.running == Some(0)).then(Vec::new);
        Self {
            display_state: if self.at_quota && self.state == "running" {
                "at-quota".to_owned()
            } else if self.held && self.state == "running" {
                "held".to_owned()
            } else {
                state_name(shown)
            },
            stragglers,
            suspect_workers: suspects.collect(),
            peak_memory,
            peak_memory_item,
            ..self
        }
    }

    /// Adds the stragglers, and the memory of the running items.
    pub(super) fn add_running(&mut self, running: &RunningItems) {
        let mut attempts: Vec<_> =
            running.items.iter().filter_map(|it| AttemptView::running(it, running.now_ms)).collect();
        let peaks = attempts.iter().map(|it| it.peak_memory.zip(Some(it.item)));
        (self.peak_memory, self.peak_memory_item) =
            peaks.fold(self.peak_memory.zip(self.peak_memory_item), Ord::max).unzip();
        let is_known = running.is_known && attempts.len() == running.items.len();
        let computed = self.succeeded.saturating_sub(self.cached);
        let limit = STRAGGLER_SECONDS.max(STRAGGLER_FACTOR * self.busy_seconds / computed as f64);
        attempts.retain(|it| computed > 0 && it.seconds > limit);
        attempts.shared_sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        attempts.truncate(STRAGGLERS_MAX);
        self.stragglers = (is_known || !attempts.is_empty()).then_some(attempts);
    }

    fn with_steps(self, steps: Vec<Self>) -> Self {
        // Nothing predicts a step that has not started, or whose number of items still grows.
        let unfinished = steps.iter().filter(|step| step.finished.is_none());
        let times: Option<Vec<u64>> =
            unfinished.map(|step| step.eta_seconds.filter(|_| !step.open)).collect();
        let eta_seconds = times.and_then(|times| times.into_iter().max());
        let warnings = steps.iter().flat_map(|step| step.warnings.clone()).collect();
        Self { eta_seconds, warnings, scheduler: None, needs: BTreeMap::new(), steps, ..self }
    }

    fn without_steps(status: &Status) -> Self {
        let Status { spec, totals, state, .. } = status;
        let (activity, step) = (status.activity.as_ref(), spec.step.as_ref());
        let remaining = status.items.saturating_sub(totals.succeeded.saturating_add(totals.failed));
        let running = activity.iter().flat_map(|it| &it.running);
        let workers: BTreeMap<_, u32> = running.map(|(node, count)| (node.to_string(), *count)).collect();
        let is_known = activity.is_some() || !matches!(state, BatchState::Running | BatchState::Paused);
        let rate = activity.map(|activity| activity.items_per_second);
        let is_advancing = *state == BatchState::Running && !status.is_stale;
        let reasons = activity.map_or(&[][..], |activity| &activity.waiting);
        let mut waiting: Vec<String> = reasons.iter().map(|reason| reason.text.clone()).collect();
        if !is_known {
            waiting.push("No scheduler has reported yet, so the running items are unknown.".to_owned());
        }
        let words = |it: Command| it.words.iter().map(|word| show_word(word, &spec.columns)).collect();
        Self {
            name: spec.name.clone(),
            id: status.id.to_string(),
            owner: status.owner.clone(),
            class: class(&spec.class),
            state: state_name(*state),
            open: status.is_open,
            stale: status.is_stale,
            items: status.items,
            succeeded: totals.succeeded,
            failed: totals.failed,
            remaining,
            running: is_known.then(|| workers.values().copied().map(u64::from).sum()),
            retried: totals.retried,
            cached: totals.cached(),
            items_per_second: rate,
            eta_seconds: activity
                .filter(|it| is_advancing && !it.is_held())
                .and_then(|it| it.seconds_left(remaining)),
            busy_seconds: totals.busy_us as f64 / 1e6,
            created: time(status.created_ms),
            finished: status.finished_ms.map(time),
            scheduler: activity.map(|activity| activity.scheduler.to_string()),
            workers,
            waiting,
            held: activity.is_some_and(|activity| activity.is_held()),
            at_quota: activity.is_some_and(|activity| activity.is_at_quota()),
            saving_blocked: activity.is_some_and(|activity| activity.is_saving_blocked()),
            stalled: !is_known || reasons.iter().any(|reason| reason.is_stalled),
            unplaced: activity.map(|activity| activity.unplaced).or(is_known.then_some(0)),
            failures: totals.failures.iter().map(FailureView::from).collect(),
            warnings: totals.warnings().iter().map(|group| WarningView::new(group, spec)).collect(),
            strict: spec.has::<Strict>(),
            command: command_of(spec).map(words),
            columns: spec.columns.clone(),
            needs: spec.needs.iter().map(|(name, amount)| (name.to_owned(), amount)).collect(),
            selector: Some(spec.selector.clone()).filter(|selector| !selector.is_empty()),
            retries: spec.retries,
            timeout: spec.timeout.map(|timeout| TimeSpan(timeout).to_string()),
            max_running: spec.max_running,
            max_failures: spec.max_failures,
            priority: spec.priority,
            retention: spec.retention().map(|period| TimeSpan(period).to_string()),
            expired: status.parts().iter().map(|part| part.totals.expired().results).sum(),
            lost_after: TimeSpan(spec.lost_after).to_string(),
            kill_when_lost: spec.has::<KillWhenLost>(),
            data_set: spec.data_set.clone(),
            pipeline: step.map(|step| step.pipeline.clone()),
            step: step.map(|step| step.name.clone()),
            after: step.map(|step| step.after.clone()).unwrap_or_default(),
            each: step.and_then(|step| step.each.clone()),
            join: joined_steps(spec),
            ..Self::default()
        }
    }
}

/// Returns the batches and steps that cannot save their results, or have items left but neither run nor finish any, by
/// name. The wait for resources counts only if no batch runs items, because then it may not end by itself.
pub(in crate::api) fn stalled_batches(batches: &[BatchView]) -> SortedMap<String, BatchView> {
    let is_busy = |batch: &BatchView| batch.running.is_some_and(|running| running > 0);
    let is_any_busy = batches.iter().any(is_busy);
    let is_starved =
        |batch: &BatchView| !is_any_busy && batch.unplaced > Some(0) && !batch.waiting.is_empty();
    let plain = batches.iter().filter(|batch| batch.steps.is_empty());
    let stalled = plain.chain(batches.iter().flat_map(|batch| &batch.steps)).filter(|batch| {
        let is_idle = !is_busy(batch) && batch.eta_seconds.is_none();
        let has_stuck_items = batch.state == "running"
            && batch.remaining > 0
            && (is_idle || batch.held)
            && (batch.stalled || is_starved(batch));
        has_stuck_items || batch.saving_blocked
    });
    stalled.map(|batch| (batch.name.clone(), batch.clone())).collect()
}

impl From<&FailureGroup> for FailureView {
    fn from(group: &FailureGroup) -> Self {
        Self {
            cause: group.cause.to_string(),
            count: group.count,
            items: group.examples.iter().map(|index| index + 1).collect(),
            message: group.message.clone(),
        }
    }
}

/// Where and when an attempt of an item ran, and how it ended.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AttemptView {
    /// The item's number, counted from 1.
    pub item: u64,
    /// The item's step, among the attempts of a whole pipeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    pub attempt: u32,
    /// One of succeeded, failed, running, and retried for a failure that another attempt follows.
    pub outcome: String,
    /// Whether the result comes from the cache. The worker is then the batch's scheduler.
    #[serde(default)]
    pub cached: bool,
    /// The category of the failure, such as `exit code 1`.
    pub cause: Option<String>,
    pub worker: String,
    pub started: String,
    pub seconds: f64,
    /// The CPU time, or null if it was not measured.
    pub cpu_seconds: Option<f64>,
    /// The highest memory in bytes, or null if it was not measured.
    pub peak_memory: Option<u64>,
    /// Null if the attempt still runs, was lost, ran on 0.1.13, or succeeded with the submitted settings.
    pub settings: Option<SettingsView>,
}

impl AttemptView {
    /// Returns `None` if the worker has reported no details.
    pub(super) fn running(item: &RunningItem, now_ms: u64) -> Option<Self> {
        item.live.map(|live| Self {
            item: item.index + 1,
            step: None,
            attempt: live.attempt,
            outcome: "running".to_owned(),
            cached: false,
            cause: None,
            worker: item.worker.to_string(),
            started: time(now_ms.saturating_sub(live.age_us / 1_000)),
            seconds: seconds(live.age_us),
            cpu_seconds: live.usage.cpu_us.map(seconds),
            peak_memory: live.usage.peak_memory,
            settings: None,
        })
    }
}

impl From<&ItemResult> for AttemptView {
    fn from(result: &ItemResult) -> Self {
        let outcome = match (&result.end.failure, result.is_final || result.is_cancelled()) {
            (None, _) => "succeeded",
            (Some(_), true) => "failed",
            (Some(_), false) => "retried",
        };
        Self {
            item: result.index + 1,
            step: None,
            attempt: result.attempt,
            outcome: outcome.to_owned(),
            cached: result.is_cached(),
            cause: result.end.failure.as_ref().map(|failure| failure.cause.to_string()),
            worker: result.worker.to_string(),
            started: time(result.started_ms),
            seconds: seconds(result.duration_us),
            cpu_seconds: result.end.usage().cpu_us.map(seconds),
            peak_memory: result.end.usage().peak_memory,
            settings: result.settings().map(SettingsView::from),
        }
    }
}

/// An attempt with its input and output.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ItemView {
    #[serde(flatten)]
    pub attempt: AttemptView,
    /// The item's values. Bytes that are not UTF-8 are replaced.
    pub values: Vec<String>,
    /// The details of the failure.
    pub message: Option<String>,
    /// A reason to doubt the result.
    pub warning: Option<String>,
    /// The standard output, if it is small and valid UTF-8. The route `batch/output` downloads any output.
    pub output: Option<String>,
    /// The output in hexadecimal, if it is small and not valid UTF-8.
    pub output_hex: Option<String>,
    pub output_bytes: u64,
    /// The standard error, if it is small. The route `batch/logs` has the end of a longer one.
    pub log: Option<String>,
    pub log_bytes: u64,
    pub files: Vec<FileView>,
    /// The directories among the outputs that contain nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty_directories: Vec<String>,
    /// The paths of the files that only their owner could access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub private_files: Vec<String>,
    /// The end of the standard output. Only the route `batch/logs` has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_tail: Option<String>,
    /// The files that a failed attempt has left. Only the route `batch/logs` has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partial_files: Vec<FileView>,
}

/// A file that an item has written.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FileView {
    pub path: String,
    pub bytes: u64,
}

impl ItemView {
    /// Creates the view of a result. It includes the output and the log if they are inline.
    ///
    /// # Errors
    /// Fails if a long list of files cannot be read.
    pub async fn load(
        result: &ItemResult,
        item: &Item,
        store: &dyn ChunkStore,
    ) -> Result<Self, ContentError> {
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let inline = |content: &Content| match content {
            Content::Inline(bytes) => Some(bytes.clone()),
            Content::Stored { .. } => None,
        };
        let (end, output) = (&result.end, inline(&result.end.output));
        let view =
            |(file, _): (NamedFile, u32)| FileView { path: lossy(&file.path), bytes: file.content.size() };
        let files = end.read_files(store).map_ok(view).try_collect().await?;
        let attributes = end.read_attributes(store).await?;
        Ok(Self {
            attempt: result.into(),
            values: item.values.iter().map(|value| lossy(value)).collect(),
            message: end.failure.as_ref().map(|failure| failure.message.clone()),
            warning: end.warning().map(|warning| warning.describe("the item")),
            output_hex: output.as_deref().and_then(hex),
            output: output.and_then(|output| String::from_utf8(output.into()).ok()),
            output_bytes: end.output.size(),
            log: inline(&end.log).as_deref().map(lossy),
            log_bytes: end.log.size(),
            files,
            empty_directories: attributes.empty_directories.iter().map(|path| lossy(path)).collect(),
            private_files: attributes.private_files.iter().map(|path| lossy(path)).collect(),
            output_tail: None,
            partial_files: Vec::new(),
        })
    }
}
