//! The builder of a pipeline, and the handle to one.

use std::fmt::{self, Debug};
use std::marker::PhantomData;

use phalanx_jobs::JobClass;
use phalanx_jobs::items::BatchId;

use super::builder::Source;
use super::schedules::template_name;
use super::{Batch, BatchBuilder, BatchProgress, BatchSettings, Batches};
use crate::model::BatchState;
use crate::model::backend::{Change, Start};
use crate::model::error::BatchError;
use crate::model::pipeline::{StepPlan, plan_pipeline};
use crate::model::schedule::{Schedule, ScheduleStatus};

/// A builder for a [`Pipeline`], created by [`Batches::pipeline`].
///
/// # Examples
///
/// ```
/// # use phalanx_batch::{BatchError, Batches};
/// # use phalanx_jobs::job_class;
/// job_class! { struct Fetch = "fetch", version 1 { task: u64 => String } }
/// job_class! { struct Index = "index", version 1 { task: String => u32 } }
/// job_class! { struct Publish = "publish", version 1 { task: () => () } }
///
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// let mut builder = batches.pipeline("search");
/// let fetch = builder.step::<Fetch>("fetch", 0..1_000, |step| step.retries(3));
/// let index = builder.each::<Index>("index", &fetch, |step| step.max_running(4));
/// builder.step::<Publish>("publish", [()], |step| step.after(&index));
///
/// let pipeline = builder.submit().await?;
/// println!("{:?}", pipeline.wait().await?);
/// let sizes = pipeline.step::<Index>("index").await?.outputs().await?;
/// # Ok(()) }
/// ```
#[must_use = "nothing is submitted until `submit` is awaited"]
pub struct PipelineBuilder<'a> {
    batches: Batches,
    name: String,
    steps: Vec<StepPlan>,
    sources: Vec<Source<'a>>,
    is_queue: bool,
}

/// A step of a [`PipelineBuilder`] whose items return `T`. Later steps depend on it through this value.
pub struct PipelineStep<T> {
    name: String,
    output: PhantomData<fn() -> T>,
}

impl<C: JobClass> BatchBuilder<'_, C> {
    /// Starts this step of a [pipeline](Batches::pipeline) only once every item of `step` has succeeded.
    pub fn after<T>(mut self, step: &PipelineStep<T>) -> Self {
        self.after.push(step.name.clone());
        self
    }

    /// Deletes the large outputs of this step of a pipeline once all steps that depend on it have succeeded.
    pub fn temporary(mut self) -> Self {
        // The builder's other fields are small, and this one has no value.
        let _ = self.spec.fields.set(&crate::model::flow::Temporary);
        self
    }
}

impl<'a> PipelineBuilder<'a> {
    /// Adds a step that runs each of `items` as a task of class `C`.
    ///
    /// A step's name has up to 64 ASCII letters, digits, `_` and `-`. `configure` sets anything that a batch has,
    /// except its name. If it makes a step a queue, then all steps that depend on no other are queues.
    pub fn step<C: JobClass>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
        configure: impl FnOnce(BatchBuilder<'a, C>) -> BatchBuilder<'a, C>,
    ) -> PipelineStep<C::Output> {
        let BatchBuilder { spec, source, start, after, .. } = configure(self.batches.batch(items));
        self.steps.push(StepPlan { name: name.to_owned(), after, each: None, spec: *spec });
        self.sources.push(source);
        self.is_queue |= start.is_open;
        PipelineStep { name: name.to_owned(), output: PhantomData }
    }

    /// Adds a step that runs each output of `source` as a task of class `C`, as soon as that output is recorded.
    ///
    /// The step's items are in the order in which `source` has finished them.
    pub fn each<C: JobClass>(
        &mut self,
        name: &str,
        source: &PipelineStep<C::Task>,
        configure: impl FnOnce(BatchBuilder<'a, C>) -> BatchBuilder<'a, C>,
    ) -> PipelineStep<C::Output> {
        let step = self.step(name, std::iter::empty(), configure);
        if let Some(plan) = self.steps.last_mut() {
            plan.each = Some(source.name.clone());
        }
        step
    }

    /// Stores all steps in the cluster, and starts them together.
    ///
    /// # Errors
    /// Returns [`BatchError`] if a step was refused. After [`Unavailable`](crate::BatchErrorKind::Unavailable) the
    /// pipeline may exist all the same. Use [`Batches::attach_pipeline`] to check.
    pub async fn submit(self) -> Result<Pipeline, BatchError> {
        let batches = self.batches.clone();
        let name = self.name.clone();
        let start = Start { is_open: self.is_queue };
        let id = BatchId(batches.entropy.bits64());

        self.store(id, Some(start)).await?;
        Ok(Pipeline { batches, id, name })
    }

    /// Creates or updates a schedule that runs this pipeline, like [`BatchBuilder::schedule`].
    ///
    /// # Errors
    /// Returns [`BatchError`] if the schedule or the pipeline is refused.
    pub async fn schedule(self, schedule: Schedule) -> Result<ScheduleStatus, BatchError> {
        let (schedules, id) = (self.batches.schedules(), BatchId(self.batches.entropy.bits64()));
        let name = template_name(&schedule, id, self.is_queue)?;
        Self { name, ..self }.store(id, None).await?;
        schedules.adopt(schedule, id).await
    }

    async fn store(self, id: BatchId, start: Option<Start>) -> Result<(), BatchError> {
        let steps = plan_pipeline(&self.name, id, self.steps)?;
        let parts =
            steps.into_iter().zip(self.sources).map(|((id, spec), source)| (id, spec, source)).collect();
        self.batches.submit_tasks(id, parts, start).await
    }
}

/// A handle to a pipeline: batches, called *steps*, that depend on each other. Cheap to clone.
///
/// The methods apply to all steps at once, and fail like those of [`Batch`]. If a step fails, the steps that depend on
/// it run as far as they can and end as [`BatchState::UpstreamFailed`], and the pipeline fails.
#[derive(Debug, Clone)]
pub struct Pipeline {
    batches: Batches,
    id: BatchId,
    name: String,
}

impl Batches {
    /// Returns a builder for a pipeline of up to 64 steps. Pipelines and batches share one set of names.
    pub fn pipeline<'a>(&self, name: impl Into<String>) -> PipelineBuilder<'a> {
        let (batches, name) = (self.clone(), name.into());
        PipelineBuilder { batches, name, steps: Vec::new(), sources: Vec::new(), is_queue: false }
    }

    /// Returns the pipeline with this name, which any process may have submitted.
    ///
    /// # Errors
    /// Returns [`NotFound`](crate::BatchErrorKind::NotFound) if nothing has the name, and
    /// [`Invalid`](crate::BatchErrorKind::Invalid) if a batch has it.
    pub async fn attach_pipeline(&self, name: &str) -> Result<Pipeline, BatchError> {
        let status = self.find(name).await?;
        if status.steps.is_empty() {
            return Err(BatchError::invalid(format!("{name} is a batch, not a pipeline; use `attach`")));
        }
        Ok(Pipeline { batches: self.clone(), id: status.id, name: status.spec.name })
    }
}

impl Pipeline {
    /// Returns the name by which [`Batches::attach_pipeline`] and `phalanx batch` find the pipeline.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the batch of a step, which has its results. Its name is `PIPELINE:STEP`.
    pub async fn step<C: JobClass>(&self, name: &str) -> Result<Batch<C>, BatchError> {
        self.batches.attach(&format!("{}:{name}", self.name)).await
    }

    /// Returns the pipeline's state, and the sums of its steps' counts.
    pub async fn progress(&self) -> Result<BatchProgress, BatchError> {
        self.batches.progress(self.id).await
    }

    /// Waits until every step is finished. Returns whether the pipeline has succeeded, failed or been cancelled.
    pub async fn wait(&self) -> Result<BatchState, BatchError> {
        Ok(self.batches.final_status(self.id).await?.state)
    }

    /// Starts no further items until the pipeline is [resumed](Self::resume). Running items finish.
    pub async fn pause(&self) -> Result<(), BatchError> {
        self.batches.change(self.id, Change::Pause).await
    }

    /// Ends a [pause](Self::pause).
    pub async fn resume(&self) -> Result<(), BatchError> {
        self.batches.change(self.id, Change::Resume).await
    }

    /// Stops the running items, and starts no further ones. Recorded results stay.
    pub async fn cancel(&self) -> Result<(), BatchError> {
        self.batches.change(self.id, Change::Cancel).await
    }

    /// Runs the failed items again, and then whatever depends on them. A success runs again only if its stored
    /// result is lost.
    pub async fn retry(&self) -> Result<(), BatchError> {
        self.retry_with(BatchSettings::new()).await
    }

    /// Like [`retry`](Self::retry), with new settings for the steps that have failed items.
    pub async fn retry_with(&self, settings: BatchSettings) -> Result<(), BatchError> {
        self.batches.apply_settings(self.id, settings, Some(Vec::new())).await
    }

    /// Changes the settings of all steps that have not succeeded. A retention applies to every step.
    pub async fn set(&self, settings: BatchSettings) -> Result<(), BatchError> {
        self.batches.apply_settings(self.id, settings, None).await
    }

    /// Deletes a finished pipeline with the results of all steps, and frees its name.
    pub async fn remove(&self) -> Result<(), BatchError> {
        self.batches.change(self.id, Change::Remove).await
    }
}

impl Debug for PipelineBuilder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PipelineBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<T> Debug for PipelineStep<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PipelineStep").field("name", &self.name).finish_non_exhaustive()
    }
}
