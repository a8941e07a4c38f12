//! The description, progress and results of a batch.

pub(crate) mod artifact;
pub(crate) mod backend;
pub(crate) mod backup;
pub(crate) mod entry;
pub(crate) mod environment;
pub(crate) mod error;
pub(crate) mod feature;
pub(crate) mod flow;
pub(crate) mod in_place;
pub(crate) mod options;
pub(crate) mod pattern;
pub(crate) mod pipeline;
pub(crate) mod quota;
pub(crate) mod removal;
pub(crate) mod reruns;
pub(crate) mod retention;
pub(crate) mod revision;
pub(crate) mod route;
pub(crate) mod s3;
pub(crate) mod schedule;
pub(crate) mod statistics;
pub(crate) mod storage;
pub(crate) mod timetable;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::fields::Fields;
pub(crate) use phalanx_base::fields::encoded_len;
use phalanx_base::{Generation, NodeId, Resources};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::{BatchId, Cause, Content, Item, ItemEnd, ItemUsage};
use phalanx_jobs::wire::ClassId;
use serde::{Deserialize, Serialize};

/// The size limit of an encoded [`Item`].
pub const ITEM_BYTES_MAX: usize = 128 << 10;

/// The size limit of an encoded [`Items`], and of an encoded [`Spec`].
pub const PAGE_BYTES_MAX: usize = 240 << 10;

/// The number of items that a group of failures or warnings names.
pub(crate) const EXAMPLES_MAX: usize = 5;

pub(crate) fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}

/// A batch's settings: its class, placement and failure handling.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// The name, which is unique in the cluster.
    pub name: String,
    /// The job class that runs the items.
    pub class: ClassId,
    /// The launcher's template.
    pub template: Bytes,
    /// The secrets of the vault that each item gets.
    pub secrets: Vec<SecretRef>,
    /// The names of the items' values, if their source has any.
    pub columns: Vec<String>,
    /// The number of values that every item must have, if the template depends on it.
    pub values: Option<usize>,
    /// The resources of each item.
    pub needs: Resources,
    /// The selector of the workers, or an empty string for all.
    pub selector: String,
    /// How often a failed item runs again.
    pub retries: u32,
    /// The time limit of each attempt.
    pub timeout: Option<Duration>,
    /// The limit on running items in the whole cluster.
    pub max_running: Option<u32>,
    /// The number of failed items at which the batch is aborted.
    pub max_failures: Option<u64>,
    /// A batch with a higher priority gets free resources first.
    pub priority: i32,
    /// How long a worker may be unreachable before its items run elsewhere.
    pub lost_after: Duration,
    /// The data set that stores the batch's files, or `None` for the control nodes' own storage.
    pub data_set: Option<String>,
    /// How long the batch outlives its last renewal or change. It is then removed, and its items are killed.
    pub lease: Option<Duration>,
    /// The batch's place in a pipeline, if it is a step.
    pub step: Option<Step>,
    /// The fields that were added after 0.1.13.
    pub fields: Fields<Self>,
}

impl Spec {
    /// Returns the default settings.
    #[must_use]
    pub fn new(name: String, class: ClassId) -> Self {
        Self {
            name,
            class,
            template: Bytes::new(),
            secrets: Vec::new(),
            columns: Vec::new(),
            values: None,
            needs: Resources::new().cores(1.0),
            selector: String::new(),
            retries: 0,
            timeout: None,
            max_running: None,
            max_failures: None,
            priority: 0,
            lost_after: Duration::from_secs(30),
            data_set: None,
            lease: None,
            step: None,
            fields: Fields::default(),
        }
    }

    /// Returns whether the items are programs or containers, whose values are text.
    #[must_use]
    pub fn runs_commands(&self) -> bool {
        matches!(&*self.class.name, "process" | "docker")
    }
}

/// The position of a batch in its pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The pipeline's name. The batch is named `PIPELINE:STEP`.
    pub pipeline: String,
    /// The pipeline's ID, which no batch has.
    pub pipeline_id: BatchId,
    /// The step's name.
    pub name: String,
    /// The step's position in the pipeline's definition, counted from 0.
    pub position: usize,
    /// The number of steps in the pipeline.
    pub count: usize,
    /// The steps that must succeed before this one starts.
    pub after: Vec<String>,
    /// The step whose results become this step's items.
    pub each: Option<String>,
    /// The list of the files of the `after` steps, which the cluster sets once they have succeeded.
    pub(crate) inputs: Option<Content>,
}

/// Consecutive items of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Items {
    /// Items whose only value is a number in decimal.
    Range {
        /// The first number.
        first: i64,
        /// The difference between two numbers.
        step: i64,
        /// The number of items.
        count: u64,
        /// The width to which the numbers are padded with zeros.
        width: u8,
    },
    /// Any other items.
    List(Vec<Item>),
}

impl Items {
    /// Returns the number of items.
    #[must_use]
    pub fn count(&self) -> u64 {
        match self {
            Self::Range { count, .. } => *count,
            Self::List(items) => items.len() as u64,
        }
    }

    /// Returns the item at `offset`.
    #[must_use]
    pub fn get(&self, offset: u64) -> Option<Item> {
        match *self {
            Self::Range { first, step, count, width } => (offset < count).then(|| {
                let (number, width) =
                    (i128::from(first) + i128::from(step) * i128::from(offset), width.into());
                Item::new(vec![format!("{number:0width$}").into()], None)
            }),
            Self::List(ref items) => items.get(usize::try_from(offset).ok()?).cloned(),
        }
    }
}

/// The recorded outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemResult {
    /// The item's position in the batch, counted from 0.
    pub index: u64,
    /// The number of the attempt, counted from 1. It is 0 for an item that was cancelled before it could start.
    pub attempt: u32,
    /// The number of times that the batch's failed items had been retried. A later round supersedes a failure.
    pub round: u32,
    /// Whether this is the item's result. Otherwise the attempt failed, and the item is retried.
    pub is_final: bool,
    /// The worker that ran the attempt.
    pub worker: NodeId,
    /// When the attempt started, in Unix milliseconds by the scheduler's clock.
    pub started_ms: u64,
    /// How long the attempt ran, in microseconds.
    pub duration_us: u64,
    /// The outcome.
    pub end: ItemEnd,
}

impl ItemResult {
    /// Returns whether the attempt or its batch was cancelled.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.end.failure.as_ref().is_some_and(|failure| failure.cause == Cause::Cancelled)
    }
}

/// Identifies an attempt on its worker, also across restarts.
pub type RunId = (Generation, u64);

/// A running attempt as its worker sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveAttempt {
    /// The attempt's ID.
    pub run: RunId,
    /// The number of the attempt, counted from 1.
    pub attempt: u32,
    /// The time since the attempt started, in microseconds.
    pub age_us: u64,
    /// The usage at the last sample.
    pub usage: ItemUsage,
    /// The sizes of standard output and standard error, if a program has started.
    pub sizes: Option<[u64; 2]>,
}

/// An item that a worker runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningItem {
    /// The item's position in the batch, counted from 0.
    pub index: u64,
    /// The worker.
    pub worker: NodeId,
    /// Whether the scheduler cannot reach the worker, so that the item may have ended.
    pub is_unreachable: bool,
    /// The details, or `None` if the worker is too old or did not respond.
    pub live: Option<LiveAttempt>,
}

/// Some running items of a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningItems {
    /// The items, sorted by index.
    pub items: Vec<RunningItem>,
    /// The index of the first item that did not fit.
    pub next: Option<u64>,
    /// Whether the scheduler has responded, and has had a report from every worker.
    pub is_known: bool,
    /// The control node's time in Unix milliseconds.
    pub now_ms: u64,
}

/// The recorded totals of a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The number of items that have succeeded.
    pub succeeded: u64,
    /// The number of items that have failed in the current round.
    pub failed: u64,
    /// The number of attempts that failed or were lost, and were followed by another.
    pub retried: u64,
    /// The run time of all recorded attempts, in microseconds.
    pub busy_us: u64,
    /// The failed items by cause, for a bounded number of causes.
    pub failures: Vec<FailureGroup>,
    /// The fields that were added after 0.1.13.
    pub fields: Fields<Self>,
}

/// The items that have failed for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureGroup {
    /// The cause.
    pub cause: Cause,
    /// The number of items.
    pub count: u64,
    /// The indexes of the first few items.
    pub examples: Vec<u64>,
    /// The message of the first item.
    pub message: String,
}

/// The scheduler's current view of a batch. It is not recorded.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// The control node that schedules the batch.
    pub scheduler: NodeId,
    /// The number of running items on each worker that has any.
    pub running: BTreeMap<NodeId, u32>,
    /// The reasons why items wait.
    pub waiting: Vec<WaitReason>,
    /// The recent rate of results.
    pub items_per_second: f64,
    /// The number of items that wait only for resources.
    pub unplaced: u64,
    /// The fields that were added after 0.1.13.
    pub fields: Fields<Self>,
}

/// A reason why items wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitReason {
    /// The reason, as a sentence.
    pub text: String,
    /// Whether the cause is a fault. Otherwise the wait is part of normal scheduling.
    pub is_stalled: bool,
}

/// The state of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BatchState {
    /// The submitter is still uploading. Nothing runs yet.
    Submitting,
    /// Items are running or waiting, or the batch is open for more.
    Running,
    /// No further items start until the batch is resumed.
    Paused,
    /// Every item has succeeded.
    Succeeded,
    /// Every item has a result and some have failed, or the limit on failures was reached.
    Failed,
    /// The batch was cancelled.
    Cancelled,
    /// The batch is a step of a pipeline, and starts once the steps before it have succeeded.
    Waiting,
    /// The batch is a step of a pipeline that cannot complete, because an earlier step failed or was cancelled.
    UpstreamFailed,
}

impl BatchState {
    /// Returns whether no further results arrive unless the batch is retried.
    #[must_use]
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled | Self::UpstreamFailed)
    }

    /// Like `is_finished`, but allows for a retry that a stale replica lacks. A success is never retried.
    pub(crate) fn is_certainly_finished(self, is_fresh: bool) -> bool {
        self == Self::Succeeded || (is_fresh && self.is_finished())
    }
}

/// A batch and its progress.
///
/// A pipeline has a status too, with its `steps`. Its counts and its `round` are their sums, and it has no `pages`. Its
/// `spec` has the pipeline's name, the first step's class, and otherwise the defaults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The batch's ID.
    pub id: BatchId,
    /// The batch's settings. In a list, the template is empty.
    pub spec: Spec,
    /// The submitter.
    pub owner: String,
    /// The batch's state.
    pub state: BatchState,
    /// Whether items can still be added.
    pub is_open: bool,
    /// The number of items.
    pub items: u64,
    /// The number of times that an operator has retried the batch's failed items.
    pub round: u32,
    /// The recorded totals.
    pub totals: Totals,
    /// The number of recorded pages of results, which is the cursor after the last result.
    pub pages: u64,
    /// When the batch was submitted, in Unix milliseconds.
    pub created_ms: u64,
    /// When the batch finished, in Unix milliseconds.
    pub finished_ms: Option<u64>,
    /// The scheduler's view, or `None` if the batch is finished or its scheduler did not respond.
    pub activity: Option<Activity>,
    /// Whether the node has no quorum, so that this status may be out of date.
    pub is_stale: bool,
    /// The steps of a pipeline in the order of its definition, without their templates. Empty for a batch.
    pub steps: Vec<Status>,
}

impl Status {
    /// Returns whether the batch is known to be finished. Without a quorum, a node may have missed a retry.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.state.is_certainly_finished(!self.is_stale)
    }

    /// Returns the steps of a pipeline, or else the batch itself.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        if self.steps.is_empty() { std::slice::from_ref(self) } else { &self.steps }
    }
}

/// The limit on a text that a worker sends.
pub(crate) const TEXT_BYTES_MAX: usize = 512;

pub(crate) fn shortened(mut text: String) -> String {
    let fits = (0..=TEXT_BYTES_MAX.min(text.len())).rfind(|len| text.is_char_boundary(*len));
    text.truncate(fits.unwrap_or(0));
    text
}
