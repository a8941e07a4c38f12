//! The builder that submits a batch, and the division of its tasks into pages.

use std::fmt::{Debug, Display};
use std::future::IntoFuture;
use std::iter::Fuse;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::Resources;
use phalanx_jobs::items::{BatchId, Item};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{EncodedTask, JobClass};

use super::{Batch, Batches};
use crate::backend::{Change, Request, Start};
use crate::error::BatchError;
use crate::model::{ITEM_BYTES_MAX, Items, PAGE_BYTES_MAX, Spec, encoded_len, is_name_character};
use crate::revision::RetryPolicy;

/// The number of items in a full page. Tiny items take far more memory when decoded than when encoded.
const PAGE_ITEMS_MAX: usize = 8_192;

/// The most bytes that the encoding of a page has in addition to its items.
const PAGE_OVERHEAD: usize = 8;

type Tasks<'a, C> = Box<dyn Iterator<Item = <C as JobClass>::Task> + Send + 'a>;

/// Returns the next page of items, and whether it is the last one.
pub(super) type Source<'a> = Box<dyn FnMut() -> Result<(Items, bool), BatchError> + Send + 'a>;

/// Encodes tasks lazily.
pub(super) struct Pages<'a, C: JobClass> {
    tasks: Fuse<Tasks<'a, C>>,
    taken: u64,
    /// The item that did not fit into the last page.
    next: Option<Item>,
}

impl<'a, C: JobClass> Pages<'a, C> {
    pub(super) fn new(tasks: Tasks<'a, C>) -> Self {
        Self { tasks: tasks.fuse(), taken: 0, next: None }
    }

    pub(super) fn into_source(mut self) -> Source<'a> {
        Box::new(move || self.next())
    }

    /// Returns the next page, and whether it is the last one.
    pub(super) fn next(&mut self) -> Result<(Items, bool), BatchError> {
        let (mut items, mut bytes) = (Vec::new(), PAGE_OVERHEAD);
        while let Some(item) = self.next_item()? {
            bytes += encoded_len(&item);
            if bytes > PAGE_BYTES_MAX || items.len() == PAGE_ITEMS_MAX {
                self.next = Some(item);
                break;
            }
            items.push(item);
        }
        Ok((Items::List(items), self.next.is_none()))
    }

    fn next_item(&mut self) -> Result<Option<Item>, BatchError> {
        if self.next.is_some() {
            return Ok(self.next.take());
        }
        let Some(task) = self.tasks.next() else { return Ok(None) };
        let index = self.taken;
        self.taken += 1;
        let task = EncodedTask::<C>::new(&task)
            .map_err(|error| BatchError::invalid(format!("the item at index {index} is invalid: {error}")))?;
        let item = Item { values: vec![task.into_body()], file: None };
        match encoded_len(&item) {
            ..=ITEM_BYTES_MAX => Ok(Some(item)),
            bytes => Err(BatchError::invalid(format!(
                "the item at index {index} has {bytes} bytes, and the limit is {ITEM_BYTES_MAX}; \
                 store large inputs in a data set, and pass their names"
            ))),
        }
    }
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
    pub(super) pages: Pages<'a, C>,
    pub(super) start: Start,
    pub(super) after: Vec<String>,
}

impl<'a, C: JobClass> BatchBuilder<'a, C> {
    pub(super) fn new(batches: Batches, tasks: Tasks<'a, C>) -> Self {
        let id = BatchId(batches.entropy.bits64());
        let name = format!("{}-{id}", C::NAME.replace(|character| !is_name_character(character), "_"));
        let spec = Box::new(Spec::new(name, ClassId { name: C::NAME.into(), version: C::VERSION }));
        Self {
            batches,
            id,
            spec,
            pages: Pages::new(tasks),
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

    /// Sets the time limit of each attempt. By default there is none.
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
        let _ = self.spec.fields.set(&crate::options::KillWhenLost);
        self
    }

    /// Sets how long the batch is kept after it has finished, which is seven days by default. An open
    /// [queue](Self::queue) also deletes each result after this time, with its item and its idempotency key.
    pub fn retention(mut self, period: Duration) -> Self {
        // The fields that a builder can set are far below their size limit.
        let _ = self.spec.fields.set(&crate::retention::Retention(period));
        self
    }

    /// Stores large outputs in this data set, instead of on the control nodes.
    pub fn data_set(mut self, name: impl Into<String>) -> Self {
        self.spec.data_set = Some(name.into());
        self
    }

    /// Makes the batch a queue, which [accepts items](Batch::add) until it is [closed](Batch::close).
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
        let Self { batches, id, spec, pages, start, after } = self;
        if !after.is_empty() {
            return Err(BatchError::invalid("only a step of a pipeline can run after another one"));
        }
        let name = spec.name.clone();
        batches.upload(id, spec, pages.into_source(), Some(start)).await?;
        Ok(Batch::new(batches, id, name))
    }
}

impl Batches {
    /// Creates a batch with all of its items, and starts it unless `start` is `None`.
    pub(super) async fn upload(
        &self,
        id: BatchId,
        spec: Box<Spec>,
        mut pages: Source<'_>,
        start: Option<Start>,
    ) -> Result<(), BatchError> {
        let (items, is_last) = pages()?;
        self.call(Request::Create { id, spec, items, start: start.filter(|_| is_last) }).await?;
        if is_last {
            return Ok(());
        }
        if let Err(error) = self.add_pages(id, &id.0.to_le_bytes(), pages).await {
            // If this fails too, the incomplete batch expires.
            let _ = self.backend.call(Request::Change(id, Change::Remove)).await;
            return Err(error);
        }
        match start {
            Some(start) => self.change(id, Change::Start(start)).await,
            None => Ok(()),
        }
    }
}

impl<'a, C: JobClass<Error: Debug>> IntoFuture for BatchBuilder<'a, C> {
    type Output = Result<Vec<C::Output>, BatchError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.submit().await?.outputs().await })
    }
}
