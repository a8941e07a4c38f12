//! Pipelines: batches, called steps, that depend on each other and are submitted, changed and removed together.
//!
//! A client submits a pipeline in three stages:
//!
//! 1. [`plan_pipeline`] validates the graph, and returns an ID and a [`Spec`] for each step.
//! 2. Each step is submitted as an ordinary batch, but not started: `Create` without `start`, `PutChunk`, `Add`.
//! 3. `Change::Start` with the pipeline's ID starts all steps in one transaction.

use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{BatchId, Command, Feed, Piece};

use crate::model::error::BatchError;
use crate::model::in_place::ListedInput;
use crate::model::options::TrackedOutput;
use crate::model::s3::S3Files;
use crate::model::{BatchState, Spec, Step, is_name_character};

/// The limit on the steps of a pipeline.
pub const STEPS_MAX: usize = 64;

const STEP_NAME_BYTES_MAX: usize = 64;

/// A step as its author describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepPlan {
    /// The name, which is unique in the pipeline: up to 64 ASCII letters, digits, `_` and `-`.
    pub name: String,
    /// The steps that must succeed before this one starts.
    pub after: Vec<String>,
    /// The step whose results become this step's items. Such a step has no items of its own.
    pub each: Option<String>,
    /// The settings. Their `name` and `step` are ignored.
    pub spec: Spec,
}

impl Step {
    /// Returns the names of the steps on which this one depends directly.
    pub fn upstream(&self) -> impl Iterator<Item = &String> {
        self.after.iter().chain(&self.each)
    }

    /// Returns the ID of the batch of the step `name` in the same pipeline.
    #[must_use]
    pub fn id_of(&self, name: &str) -> BatchId {
        step_id(self.pipeline_id, name)
    }

    pub(crate) fn batch_name(&self) -> String {
        format!("{}:{}", self.pipeline, self.name)
    }
}

pub(crate) fn step_id(pipeline: BatchId, name: &str) -> BatchId {
    let mut id = [0; 8];
    blake3::Hasher::new()
        .update(&pipeline.0.to_le_bytes())
        .update(name.as_bytes())
        .finalize_xof()
        .fill(&mut id);
    BatchId(u64::from_le_bytes(id))
}

impl Spec {
    /// Returns whether this batch is not a step on which one of `steps` depends.
    pub fn is_final<'a>(&self, steps: impl Iterator<Item = &'a Self>) -> bool {
        let mut needed = steps.flat_map(|other| &other.step).flat_map(Step::upstream);
        self.step.as_ref().is_none_or(|step| !needed.any(|name| *name == step.name))
    }

    /// Returns whether a download of the batch's pipeline, which has these `steps`, includes this one.
    pub fn is_saved<'a>(&self, steps: impl Iterator<Item = &'a Self>) -> bool {
        let is_kept = self.has::<TrackedOutput>() && !self.is_temporary();
        (is_kept && !phalanx_base::planted!("only-final-steps")) || self.is_final(steps)
    }

    /// Returns the ID of the pipeline if batch `id` is a step, and otherwise `id`. Chunks are stored under it.
    pub(crate) fn group_id(&self, id: BatchId) -> BatchId {
        self.step.as_ref().map_or(id, |step| step.pipeline_id)
    }

    /// Returns the name of the pipeline if the batch is a step, and otherwise its own.
    pub(crate) fn group_name(&self) -> &str {
        self.step.as_ref().map_or(&self.name, |step| &step.pipeline)
    }

    /// Returns whether the batch is a step whose items are the results of another one.
    pub(crate) fn is_fed(&self) -> bool {
        self.step.as_ref().is_some_and(|step| step.each.is_some())
    }

    /// Returns whether the cluster adds the batch's items, which are the results of a step, or the files that it lists.
    #[must_use]
    pub fn receives_items(&self) -> bool {
        self.is_fed() || self.s3_input().is_some() || self.listed_directory().is_some()
    }

    /// Returns whether the batch or its pipeline starts with a check of its buckets, or a listing of its inputs.
    #[must_use]
    pub fn has_listing(&self) -> bool {
        self.has::<S3Files>() || self.has::<ListedInput>()
    }

    /// Returns whether the batch waits for that check and listing. Later steps wait for such a one.
    pub(crate) fn starts_after_listing(&self) -> bool {
        self.has_listing() && self.step.as_ref().is_none_or(|step| step.upstream().next().is_none())
    }

    /// Returns whether the batch is a step whose standard output is its file.
    #[must_use]
    pub fn passes_on_output(&self) -> bool {
        self.step.is_some() && self.command().is_some_and(|command| !command.writes_files())
    }

    /// Returns the batch's command, or `None` for a class in Rust.
    #[must_use]
    pub fn command(&self) -> Option<Command> {
        postcard::from_bytes(&self.template).ok()
    }
}

/// A mistake in the definition of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StepError {
    /// The position of the step at fault. It is 0 if there are no steps.
    pub step: usize,
    /// The key at fault: `name`, `after`, `each`, `command`, `data` or `temporary`.
    pub key: &'static str,
    /// The problem and its remedy. It names the step.
    pub message: String,
}

impl From<StepError> for BatchError {
    fn from(error: StepError) -> Self {
        Self::invalid(error)
    }
}

/// Validates a pipeline, and returns the ID and the settings of each step's batch, in the order of `steps`.
///
/// # Errors
/// Returns the first mistake, such as an unknown step or a cycle.
pub fn plan_pipeline(
    name: &str,
    id: BatchId,
    steps: Vec<StepPlan>,
) -> Result<Vec<(BatchId, Spec)>, StepError> {
    let (pipeline, count) = (name, steps.len());
    let link = |(position, StepPlan { name, mut after, each, spec })| {
        after.shared_sort();
        after.dedup();
        let (batch, pipeline) = (step_id(id, &name), pipeline.to_owned());
        let step = Step { pipeline, pipeline_id: id, name, position, count, after, each, inputs: None };
        (batch, Spec { name: step.batch_name(), step: Some(step), ..spec })
    };
    let batches: Vec<_> = steps.into_iter().enumerate().map(link).collect();
    check_graph(&batches.iter().map(|(_, spec)| spec).collect::<Vec<_>>())?;
    Ok(batches)
}

pub(crate) fn is_step_name(name: &str) -> bool {
    (1..=STEP_NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(|it| is_name_character(it) && it != '.')
}

/// Validates all steps of a pipeline.
pub(crate) fn check_graph(specs: &[&Spec]) -> Result<(), StepError> {
    let steps: Vec<&Step> = specs.iter().filter_map(|spec| spec.step.as_ref()).collect();
    if !(1..=STEPS_MAX).contains(&steps.len()) {
        let message = format!("a pipeline has 1 to {STEPS_MAX} steps, but this one has {}", steps.len());
        return Err(StepError { step: steps.len().min(STEPS_MAX), key: "name", message });
    }
    let find = |name: &String| steps.iter().position(|step| step.name == *name);
    for (position, (step, spec)) in steps.iter().zip(specs).enumerate() {
        let refuse = |key, problem: &str| {
            Err(StepError { step: position, key, message: format!("step {:.64} {problem}", step.name) })
        };
        if !is_step_name(&step.name) {
            return refuse("name", "has an invalid name; use 1 to 64 ASCII letters, digits, '_' and '-'");
        } else if find(&step.name) != Some(position) {
            return refuse("name", "is defined twice; rename one of them");
        } else if let Some(unknown) = step.upstream().find(|name| find(name).is_none()) {
            let names = steps.iter().map(|step| step.name.as_str()).collect::<Vec<_>>().join(", ");
            let problem = format!("depends on the unknown step {unknown:.64}; the steps are {names}");
            return refuse(key_of(step, unknown), &problem);
        } else if spec.data_set != specs[0].data_set {
            return refuse("data", "has another data set than the first step; use the same for all steps");
        }
        let (command, source) = (spec.command(), step.each.as_ref().and_then(find));
        if command.is_none() && source.is_some_and(|source| specs[source].command().is_some()) {
            return refuse("each", "is a class in Rust, which cannot decode the output of a command");
        } else if source.is_some_and(|source| lacks_input(spec, specs[source])) {
            return refuse(
                "command",
                "uses {in}, which is the {out} of the earlier step, but that has only {outdir}; use {indir}",
            );
        } else if step.after.is_empty() && command.is_some_and(|command| command.reads_inputs()) {
            return refuse("command", "uses {inputs}, the files of the steps in `after`, but has no `after`");
        } else if spec.is_temporary() && spec.data_set.is_some() {
            return refuse("temporary", "cannot release files in a data set; remove `temporary` or `data`");
        } else if spec.is_temporary() && !steps.iter().any(|it| it.upstream().any(|name| *name == step.name))
        {
            return refuse(
                "temporary",
                "is a final step, so its files are the pipeline's results; remove `temporary`",
            );
        }
    }
    check_cycles(&steps)
}

/// Returns whether a step that takes whole items refers to a result that `upstream` does not write.
fn lacks_input(spec: &Spec, upstream: &Spec) -> bool {
    let Some((reader, writer)) = spec.command().zip(upstream.command()) else { return false };
    let has_result = writer.stdout_file.is_some() || writer.pieces().any(|it| matches!(it, Piece::Out(_)));
    let reads_result = spec.layout().feed == Feed::Item && reader.pieces().any(|piece| *piece == Piece::In);
    reads_result && writer.writes_files() && !has_result
}

fn key_of(step: &Step, upstream: &String) -> &'static str {
    if step.after.contains(upstream) { "after" } else { "each" }
}

fn check_cycles(steps: &[&Step]) -> Result<(), StepError> {
    let mut left: Vec<usize> = (0..steps.len()).collect();
    let waits_for = |left: &[usize], at: usize| {
        left.iter().copied().find(|other| steps[at].upstream().any(|name| *name == steps[*other].name))
    };
    while let Some(free) = left.iter().position(|at| waits_for(&left, *at).is_none()) {
        left.remove(free);
    }
    // Each remaining step waits for another one, so following them leads into a cycle.
    let (mut path, mut next) = (Vec::new(), left.first().copied());
    while let Some(at) = next {
        let start = path.iter().position(|earlier| *earlier == at);
        path.push(at);
        if let Some(start) = start {
            let names: Vec<_> = path[start..].iter().map(|at| steps[*at].name.as_str()).collect();
            let message =
                format!("the steps form a cycle: {}; remove one of these dependencies", names.join(" -> "));
            return Err(StepError {
                step: at,
                key: key_of(steps[at], &steps[path[start + 1]].name),
                message,
            });
        }
        next = waits_for(&left, at);
    }
    Ok(())
}

/// Returns the state of a pipeline whose steps have these states.
pub(crate) fn combined_state(states: &[BatchState]) -> BatchState {
    use BatchState::{Cancelled, Failed, Paused, Running, Submitting, Succeeded, UpstreamFailed, Waiting};
    let order = [Submitting, Running, Paused, Waiting, Cancelled, Failed, UpstreamFailed, Succeeded];
    match order.into_iter().find(|state| states.contains(state)) {
        Some(Waiting) => Running,
        Some(UpstreamFailed) => Failed,
        state => state.unwrap_or(Submitting),
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::wire::ClassId;

    use super::*;

    /// Plans steps that are written as `NAME`, followed by `<AFTER` and `*EACH`.
    fn plan(steps: &[&str]) -> Result<Vec<(BatchId, Spec)>, StepError> {
        let step = |text: &&str| {
            let marked =
                |mark| text.split(' ').filter_map(move |word| word.strip_prefix(mark).map(Into::into));
            StepPlan {
                name: text.split(' ').next().unwrap().to_owned(),
                after: marked('<').collect(),
                each: marked('*').next(),
                spec: Spec::new(String::new(), ClassId { name: "c".into(), version: 1 }),
            }
        };
        plan_pipeline("p", BatchId(1), steps.iter().map(step).collect())
    }

    #[test]
    fn mistake_names_its_step_and_key() {
        assert_eq!(plan(&["d <b <c", "a", "b *a", "c <a"]).unwrap()[2].1.name, "p:b");
        for (steps, step, key, text) in [
            (&[][..], 0, "name", "has 0"),
            (&["a", "a.b"], 1, "name", "invalid name"),
            (&["a", "b", "a"], 2, "name", "twice"),
            (&["a", "b <a *x"], 1, "each", "unknown step x"),
            (&["a <a"], 0, "after", "a -> a;"),
            (&["d <c", "a", "b <a <c", "c *b"], 3, "each", "cycle: c -> b -> c;"),
        ] {
            let error = plan(steps).unwrap_err();
            assert_eq!((error.step, error.key), (step, key), "{error}");
            assert!(error.message.contains(text), "{error}");
        }
    }
}
