//! Selects the worker for a task, and explains the decision.

use std::collections::BTreeMap;

use phalanx::{Metric, NodeId, Resources, Selector};
use phalanx_base::sorted::SharedSort;
use phalanx_data::object_of;
use phalanx_placement::{Class, Explanation, Verdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{
    ApiError, By, Choice, Object, Preferred, Rank, ResourcesView, Waits, Workers, class_of, reasons,
};

/// Explain which worker would run a task, and why the others would not.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainPlacement {
    /// The job class that the worker must run. Defaults to process/1.
    pub class: Option<String>,
    /// A selector that the worker's labels must match, such as gpu && zone=a.
    pub r#where: Option<Text<Selector>>,
    /// A data object of which the worker must hold a replica, as SET/NAME.
    pub near: Option<Text<Object>>,
    /// The resources that the task reserves, such as cores=0.5,memory=2GiB,gpu=1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<Text<Resources>>,
    /// Selectors for preferred workers, each with its weight, such as zone=a:50.
    #[serde(default)]
    pub prefer: Vec<Text<Preferred>>,
    /// How to rank the eligible workers: least-loaded, pack, weighted or random.
    pub rank: Option<Text<Rank>>,
    /// The resource usage to rank workers by: mix, memory, cpu, load or disk.
    pub by: Option<Text<By>>,
    /// The maximum number of tasks on the worker, including the new one.
    pub tasks_max: Option<u32>,
    /// The worker's maximum resource usage, in percent.
    pub used_max: Option<u8>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PlacementExplanation {
    /// The worker that would run the task.
    pub chosen: Option<String>,
    /// Why no worker is eligible.
    pub never: Option<String>,
    /// All workers, with the best first.
    pub workers: Vec<WorkerVerdict>,
    /// The jobs of the same class that are waiting or have failed.
    pub waiting: Vec<WaitingJob>,
    /// The control nodes that did not respond, so that their workers are not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerVerdict {
    pub node: String,
    /// The worker's rank, starting at 1 for the best. Only the best workers are ranked.
    pub place: Option<usize>,
    pub score: Option<f64>,
    /// The verdict as text.
    pub words: String,
    /// The reasons why the worker is not eligible.
    pub refusals: Vec<String>,
    #[serde(default, skip_serializing_if = "ResourcesView::is_empty")]
    pub resources: ResourcesView,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WaitingJob {
    pub job: String,
    /// Why the job is not running as specified.
    pub waits: String,
}

impl ApiOperation for ExplainPlacement {
    const SPEC: Spec = Spec::get("explain_placement", "explain");
    type Response = PlacementExplanation;

    async fn run(self, cx: &Context) -> Result<PlacementExplanation, ApiError> {
        let (class, choice) = self.into_choice()?;
        let class_name = format!("{}/{}", class.name, class.version);
        let (requirements, preferences) = (choice.requirements(Some(class))?, choice.candidates()?);
        let nodes = cx.nodes().await?;
        let resources = ResourcesView::query(cx.calls().await.ok().as_ref(), &nodes.nodes).await;
        let mut workers = Workers::new(nodes);
        if let Some(object) = &choice.near {
            let (set, name) = object_of(object).map_err(ApiError::usage)?;
            match cx.calls().await?.data(set).whereabouts(name.as_str()).await {
                Ok(holders) => workers = workers.near(object, &holders.workers),
                // Every worker is then shown as lacking the object.
                Err(error) => cx.warn(error.to_string()),
            }
        }
        let mut jobs = cx.jobs().await?;
        jobs.retain(|job| job.class == class_name);
        let waits = reasons(cx, &jobs).await?;
        let explanation = workers.explain(&requirements, &preferences);
        Ok(PlacementExplanation::new(&explanation, waits, workers.silent())
            .with_resources(resources, &choice.needs))
    }
}

impl ExplainPlacement {
    /// Validates the options, and applies their defaults.
    pub(super) fn into_choice(self) -> Result<(Class, Choice), ApiError> {
        if self.used_max.is_some_and(|percent| percent > 100) {
            return Err(ApiError::usage("used_max: use a number from 0 to 100"));
        }
        let choice = Choice {
            selector: self.r#where.map(|Text(selector)| selector),
            near: self.near.map(|Text(Object(object))| object),
            needs: self.needs.map(|Text(needs)| needs).unwrap_or_default(),
            prefer: self
                .prefer
                .into_iter()
                .map(|Text(Preferred(selector, weight))| (selector, weight))
                .collect(),
            rank: self.rank.unwrap_or_default().0,
            by: self.by.map_or(Metric::Mix, |Text(By(metric))| metric),
            tasks_max: self.tasks_max,
            used_max: self.used_max,
        };
        Ok((class_of(self.class.as_deref().unwrap_or("process/1")).map_err(ApiError::usage)?, choice))
    }
}

impl PlacementExplanation {
    /// Adds each worker's resources. A worker that would refuse `needs` now is chosen only if all would.
    fn with_resources(mut self, mut all: BTreeMap<NodeId, ResourcesView>, needs: &Resources) -> Self {
        let mut first_free = None;
        for worker in &mut self.workers {
            worker.resources =
                worker.node.parse().ok().and_then(|node: NodeId| all.remove(&node)).unwrap_or_default();
            if worker.score.is_some() && worker.resources.lacks(needs) {
                worker.words += &format!("; does not have {needs} free now");
            } else if worker.place.is_some() {
                first_free.get_or_insert_with(|| worker.node.clone());
            }
        }
        Self { chosen: first_free.or(self.chosen), ..self }
    }

    #[must_use]
    pub fn new(explanation: &Explanation<'_>, waits: Waits, silent: &[NodeId]) -> Self {
        let choice = explanation.decision.as_ref().ok();
        let verdicts = explanation.verdicts.iter().map(|(node, verdict)| {
            let (score, refusals) = match verdict {
                Verdict::Fits(score) => (Some(score.total()), Vec::new()),
                Verdict::Refused(refusals) => (None, refusals.iter().map(ToString::to_string).collect()),
            };
            let index =
                choice.and_then(|choice| choice.ranked().iter().position(|ranked| ranked.node == *node));
            let place = index.map(|index| index + 1);
            let (words, resources) = (verdict.to_string(), ResourcesView::default());
            WorkerVerdict { node: node.to_string(), place, score, words, refusals, resources }
        });
        let mut workers: Vec<_> = verdicts.collect();
        let place = |worker: &WorkerVerdict| worker.place.unwrap_or(usize::MAX);
        let score = |worker: &WorkerVerdict| worker.score.unwrap_or(f64::NEG_INFINITY);
        workers.shared_sort_by(|one, other| {
            place(one).cmp(&place(other)).then(score(other).total_cmp(&score(one)))
        });
        Self {
            chosen: choice.map(|choice| choice.best().to_string()),
            never: explanation.decision.as_ref().err().map(ToString::to_string),
            workers,
            waiting: waits
                .into_iter()
                .map(|(job, waits)| WaitingJob { job: job.as_str().into(), waits })
                .collect(),
            silent: silent.iter().map(ToString::to_string).collect(),
        }
    }
}
