//! The builder that submits a batch, and the encoding of its tasks.

use std::fmt::{Debug, Display};
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use phalanx_base::Resources;
use phalanx_jobs::items::{BatchId, Item};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{EncodedTask, JobClass, PayloadError, check_payload};

use super::writer::{Addition, PAGE_ITEMS_MAX, Writer};
use super::{Batch, Batches};
use crate::model::backend::Start;
use crate::model::error::BatchError;
use crate::model::options::AwaitsClass;
use crate::model::revision::RetryPolicy;
use crate::model::{ITEM_BYTES_MAX, Items, PAGE_BYTES_MAX, Spec, encoded_len, is_name_character};

/// Encoded tasks, in portions of about one page.
pub(super) type Source<'a> = BoxStream<'a, Result<Items, BatchError>>;

/// Encodes tasks lazily.
pub(super) fn encode_tasks<'a, C: JobClass>(
    tasks: impl Iterator<Item = C::Task> + Send + 'a,
    encode: fn(usize, &C::Task) -> Result<Item, BatchError>,
) -> Source<'a> {
    in_portions(Box::new(tasks.fuse().enumerate().map(move |(index, task)| encode(index, &task))))
}

/// Like [`encode_task`], but refuses a task that no worker could decode. In a queue, its failure could go unnoticed.
pub(super) fn encode_queued_task<C: JobClass>(index: usize, task: &C::Task) -> Result<Item, BatchError> {
    if let Err(error @ PayloadError::NotReadable { .. }) = check_payload(task) {
        return Err(BatchError::invalid(format!(
            "the item at index {index} is invalid: {error}, or wrap it in `Json`"
        )));
    }
    encode_task::<C>(index, task)
}

pub(super) fn encode_task<C: JobClass>(index: usize, task: &C::Task) -> Result<Item, BatchError> {
    let task = EncodedTask::<C>::new(task)
        .map_err(|error| BatchError::invalid(format!("the item at index {index} is invalid: {error}")))?;

    let item = Item::new(vec![task.into_body()], None);
    match encoded_len(&item) {
        ..=ITEM_BYTES_MAX => Ok(item),
        bytes => Err(BatchError::invalid(format!(
            "the item at index {index} has {bytes} bytes, and the limit is {ITEM_BYTES_MAX}; \
             store large inputs in a data set, and pass their names"
        ))),
    }
}

fn in_portions<'a>(mut items: Box<dyn Iterator<Item = Result<Item, BatchError>> + Send + 'a>) -> Source<'a> {
    let mut next = move || {
        let mut portion = Vec::new();
        let mut bytes = 0;
        while bytes <= PAGE_BYTES_MAX
            && portion.len() <= PAGE_ITEMS_MAX
            && let Some(item) = items.next().transpose()?
        {
            bytes += encoded_len(&item);
            portion.push(item);
        }
        Ok((!portion.is_empty()).then_some(Items::List(portion)))
    };
    stream::iter(std::iter::from_fn(move || next().transpose())).boxed()
}

/// A builder for a batch, created by [`Batches::batch`].
///
/// [`submit`](Self::submit) returns once the cluster has stored the batch. Awaiting the builder also waits for
/// [all outputs](Batch::outputs). Dropping that future does not cancel the batch.
///
/// # Examples
///
/// ```
/// # use phalanx_base::Resources;
/// # use phalanx_batch::{BatchError, Batches};
/// # use phalanx_jobs::job_class;
/// job_class! { struct Square = "square", version 1 { task: u64 => u64 } }
///
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// let squares = batches.batch::<Square>(1..=4).needs(Resources::new().cores(0.5)).await?;
/// assert_eq!(squares, [1, 4, 9, 16]);
/// # Ok(()) }
/// ```
#[must_use = "nothing is submitted until this is awaited"]
pub struct BatchBuilder<'a, C: JobClass> {
    pub(super) batches: Batches,
    pub(super) id: BatchId,
    pub(super) spec: Box<Spec>,
    pub(super) source: Source<'a>,
    class: PhantomData<fn() -> C>,
    pub(super) start: Start,
    pub(super) after: Vec<String>,
}

phalanx_base::opaque_debug!(BatchBuilder<'a, C: JobClass>);

impl<'a, C: JobClass> BatchBuilder<'a, C> {
    pub(super) fn new(batches: Batches, source: Source<'a>) -> Self {
        let id = BatchId(batches.entropy.bits64());
        let name = format!("{}-{id}", C::NAME.replace(|character| !is_name_character(character), "_"));
        let spec = Box::new(Spec::new(name, ClassId { name: C::NAME.into(), version: C::VERSION }));
        Self {
            batches,
            id,
            spec,
            source,
            class: PhantomData,
            start: Start { is_open: false },
            after: Vec::new(),
        }
    }

    /// Sets the name, which must be unique in the cluster: up to 128 ASCII letters, digits, `.`, `_` and `-`. The
    /// default is the class name with a random suffix.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.spec.name = name.into();
        self
    }

    /// Sets the resources that a worker reserves for each item. An item needs one core unless `needs` sets the cores.
    pub fn needs(mut self, needs: Resources) -> Self {
        self.spec.needs = if needs.get("cores").is_some() { needs } else { needs.cores(1.0) };
        self
    }

    /// Sets how often a failed item runs again. The default is 0. The loss of a worker uses no retry.
    pub fn retries(mut self, count: u32) -> Self {
        self.spec.retries = count;
        self
    }

    /// Sets the minimum time between a failure and the next attempt. By default, a backoff grows from 250 ms to 30 s.
    pub fn retry_delay(mut self, delay: Duration) -> Self {
        // The builder's other fields are bounded, and leave space for this one.
        let _ = self.spec.set_retry_policy(RetryPolicy { delay, max_memory: 0 });
        self
    }

    /// Gives an item the result that an equal task had in an earlier batch with the same `salt`, instead of running it.
    /// The cache knows the class's version, but not its code, so change the version or the salt with the handler.
    pub fn cache(mut self, salt: &str) -> Self {
        // The builder's few fields are far below the size limit.
        let _ = self.spec.fields.set(&crate::reuse::CacheSalt::new(salt));
        self
    }

    /// Sets the time limit of each attempt, after which its handler [must stop](phalanx_jobs::TaskContext#batch-items). By
    /// default there is none.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.spec.timeout = Some(time);
        self
    }

    /// Limits the number of items that run at a time in the whole cluster.
    pub fn max_running(mut self, count: u32) -> Self {
        self.spec.max_running = Some(count);
        self
    }

    /// Ends the batch once this many items have failed. By default every item runs.
    pub fn max_failures(mut self, count: u64) -> Self {
        self.spec.max_failures = Some(count);
        self
    }

    /// Sets the priority, which is 0 by default. A higher one gets free resources first, but preempts nothing.
    pub fn priority(mut self, priority: i32) -> Self {
        self.spec.priority = priority;
        self
    }

    /// Runs items only on the workers whose labels match a selector, such as `gpu && zone=a`.
    pub fn only_on(mut self, selector: impl Display) -> Self {
        self.spec.selector = selector.to_string();
        self
    }

    /// Sets how long a worker may be unreachable before its items run elsewhere. The default is 30 seconds.
    pub fn lost_after(mut self, time: Duration) -> Self {
        self.spec.lost_after = time;
        self
    }

    /// Makes an unreachable worker cancel its items before [`lost_after`](Self::lost_after) expires, which must be at
    /// least 10 seconds. Attempts then overlap only if a handler blocks, but a long outage of the control nodes
    /// restarts the running items.
    pub fn kill_when_lost(mut self) -> Self {
        // The fields that a builder can set are far below their size limit.
        let _ = self.spec.fields.set(&crate::model::options::KillWhenLost);
        self
    }

    /// Sets how long the batch is kept after it has finished, which is seven days by default. An open
    /// [queue](Self::queue) also deletes each result after this time, with its item and its idempotency key.
    pub fn retention(mut self, period: Duration) -> Self {
        // The fields that a builder can set are far below their size limit.
        let _ = self.spec.fields.set(&crate::model::retention::Retention(period));
        self
    }

    /// Sends a notice however the batch ends. By default, only a failure gives one.
    pub fn notify(mut self) -> Self {
        let _ = self.spec.fields.set(&crate::model::options::Notify(true));
        self
    }

    /// Stores large outputs in this data set, instead of on the control nodes.
    pub fn data_set(mut self, name: impl Into<String>) -> Self {
        self.spec.data_set = Some(name.into());
        self
    }

    /// Makes the batch a queue, which [accepts items](Batch::add) until it is [closed](Batch::close). A queue waits
    /// for its class if no worker has that yet. [`open`](Self::open) also attaches to an existing queue.
    pub fn queue(mut self) -> Self {
        self.start.is_open = true;
        self
    }

    /// Stores the batch in the cluster, and starts it. No item runs before all of them are stored.
    ///
    /// # Errors
    /// Returns [`BatchError`] if the batch was refused. After [`Unavailable`](crate::BatchErrorKind::Unavailable)
    /// the batch may exist all the same. Use [`Batches::attach`] to check.
    pub async fn submit(self) -> Result<Batch<C>, BatchError> {
        let Self { batches, id, spec, source, start, after, .. } = self;
        if !after.is_empty() {
            return Err(BatchError::invalid("only a step of a pipeline can run after another one"));
        }
        let name = spec.name.clone();
        batches.submit_tasks(id, vec![(id, *spec, source)], Some(start)).await?;
        Ok(Batch::new(batches, id, name))
    }
}

impl Batches {
    /// Stores a batch or the steps of a pipeline with all their tasks, and applies `start`.
    pub(super) async fn submit_tasks(
        &self,
        group: BatchId,
        mut parts: Vec<(BatchId, Spec, Source<'_>)>,
        start: Option<Start>,
    ) -> Result<(), BatchError> {
        // Only the template of a schedule is not started.
        if start.is_none_or(|start| start.is_open) {
            for (_, spec, _) in &mut parts {
                spec.fields.set(&AwaitsClass).map_err(BatchError::invalid)?;
            }
        }

        let mut writer = Writer::new(self, group, start);
        let written = write_parts(&mut writer, parts).await;
        if written.is_err() {
            writer.discard().await;
        }
        written
    }
}

/// The future is boxed so that it is compiled once, and not in each crate that submits a batch.
fn write_parts<'a, 's: 'a>(
    writer: &'a mut Writer<'_>,
    parts: Vec<(BatchId, Spec, Source<'s>)>,
) -> BoxFuture<'a, Result<(), BatchError>> {
    Box::pin(async move {
        for (id, spec, mut source) in parts {
            writer.create(id, spec, &mut source).await?;
            writer.add(id, source, Addition::Submission).await?;
        }
        writer.finish().await
    })
}

impl<'a, C: JobClass<Error: Debug>> IntoFuture for BatchBuilder<'a, C> {
    type Output = Result<Vec<C::Output>, BatchError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.submit().await?.outputs().await })
    }
}
