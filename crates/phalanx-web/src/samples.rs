//! The metric history of the last hour, for the dashboard's charts. A sample is taken at most every ten
//! seconds: on request, and in the background if [`Samples::follow`] runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallOptions, MetricFamily, MetricValue, NodeId, NodeMetrics, OperatorRole, Permissions};
use phalanx_operator::api::{Context, Snapshot};
use phalanx_operator::forms::ApiError;
use phalanx_operator::{Liveness, Node, Visitor};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use crate::connector::Connector;
use crate::shares::Shares;

const INTERVAL: Duration = Duration::from_secs(10);

/// The number of samples that cover one hour.
const SAMPLES_MAX: usize = 360;

/// The number of nodes that always have their own series, and the number of others that get one on request.
const NODES_MAX: usize = 64;

/// The timeout for querying a control node's metrics.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The current metrics of the cluster.
pub(crate) struct Sample {
    pub(crate) all: Point,
    /// The number of ring partitions that each control node owns.
    pub(crate) partitions: BTreeMap<NodeId, u64>,
}

/// The chart values at one point in time.
struct Points {
    all: Point,
    nodes: BTreeMap<NodeId, Point>,
}

/// The chart values of one sample, for the whole cluster or for one node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Point {
    /// The calls per second since the previous sample.
    pub(crate) calls: Option<f64>,
    pub(crate) failures: Option<f64>,
    /// The batch items that have ended per second, and those of them that have failed.
    items: Option<f64>,
    failed_items: Option<f64>,
    tasks: u64,
    workers: usize,
    cpu_percent: Option<f64>,
    memory_percent: Option<f64>,
}

/// The values of a control node's counters, or their rates.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Counts {
    calls: f64,
    failures: f64,
    items: f64,
    failed_items: f64,
}

impl Counts {
    fn read(families: &[MetricFamily]) -> Self {
        Self {
            calls: sum(families, "phalanx_calls_total", &[]),
            failures: sum(families, "phalanx_call_failures_total", &[]),
            items: sum(families, "phalanx_batch_results_total", &[]),
            failed_items: sum(families, "phalanx_batch_results_total", &["failed".to_owned()]),
        }
    }

    fn combine(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            calls: combine(self.calls, other.calls),
            failures: combine(self.failures, other.failures),
            items: combine(self.items, other.items),
            failed_items: combine(self.failed_items, other.failed_items),
        }
    }
}

#[derive(Default)]
struct History {
    /// The samples, oldest first. `None` marks an interval in which no sample was taken.
    samples: VecDeque<Option<Points>>,
    last: Option<(Instant, BTreeMap<NodeId, Counts>)>,
    shares: Shares,
    /// The nodes whose series was requested, least recently requested first.
    tracked: VecDeque<NodeId>,
}

/// The metric samples of the last hour.
#[derive(Default)]
pub(crate) struct Samples(Mutex<History>);

/// Returns the sum of the series of the metric `name` whose first labels are these.
fn sum(families: &[MetricFamily], name: &str, labels: &[String]) -> f64 {
    let series = families.iter().filter(|family| family.name == name).flat_map(|family| &family.series);
    let number = |value: &MetricValue| if let MetricValue::Number(number) = value { *number } else { 0.0 };
    series.filter(|series| series.labels.starts_with(labels)).map(|series| number(&series.value)).sum()
}

fn mean(values: impl Iterator<Item = Option<u8>>) -> Option<f64> {
    let (count, sum) =
        values.flatten().fold((0_u32, 0.0), |(count, sum), one| (count + 1, sum + f64::from(one)));
    (count > 0).then(|| (sum / f64::from(count) * 10.0).round() / 10.0)
}

impl Point {
    fn from_nodes<'n>(nodes: impl Iterator<Item = &'n Node> + Clone) -> Self {
        Self {
            calls: None,
            failures: None,
            items: None,
            failed_items: None,
            tasks: nodes.clone().map(|node| u64::from(node.tasks)).sum(),
            workers: nodes.clone().count(),
            cpu_percent: mean(nodes.clone().map(|node| node.usage.cpu_percent)),
            memory_percent: mean(nodes.map(|node| node.usage.memory_percent)),
        }
    }

    fn with_rates(self, per_second: Option<Counts>) -> Self {
        let rounded = |number: f64| (number * 10.0).round() / 10.0;
        Self {
            calls: per_second.map(|each| rounded(each.calls)),
            failures: per_second.map(|each| rounded(each.failures)),
            items: per_second.map(|each| rounded(each.items)),
            failed_items: per_second.map(|each| rounded(each.failed_items)),
            ..self
        }
    }
}

/// Returns the increases per second between two readings. A counter that has decreased belongs to a
/// restarted node, and counts from zero.
fn rates(before: Counts, now: Counts, seconds: f64) -> Counts {
    let rate = |before: f64, now: f64| if now >= before { (now - before) / seconds } else { now / seconds };
    before.combine(now, rate)
}

impl Samples {
    /// Takes a sample in every interval. Never returns.
    pub(crate) async fn follow(&self, connector: &Connector) {
        let user = Visitor::new("metrics", Permissions::new(OperatorRole::Read));
        loop {
            let sampled = timeout(INTERVAL, async {
                let cx = connector.context(&user).await.ok()?;
                self.latest(&cx, &*cx.snapshot().await.ok()?).await.ok()?;
                self.0.lock().await.last.as_ref().map(|(at, _)| *at)
            });
            sleep_until(sampled.await.ok().flatten().unwrap_or_else(Instant::now) + INTERVAL).await;
        }
    }

    /// Returns the latest sample, or takes a new one if that is older than `INTERVAL`.
    pub(crate) async fn latest(&self, cx: &Context, snapshot: &Snapshot) -> Result<Arc<Sample>, ApiError> {
        let mut history = self.0.lock().await;
        let now = Instant::now();
        let age = history.last.as_ref().map_or(INTERVAL, |(at, _)| now - *at);
        if age >= INTERVAL {
            let counts = query_counts(cx, snapshot).await?;
            let points = history.points(snapshot, &counts, age);
            let missed = usize::try_from(age.as_secs() / INTERVAL.as_secs() - 1).unwrap_or(SAMPLES_MAX);
            history.samples.extend(std::iter::repeat_with(|| None).take(missed.min(SAMPLES_MAX)));
            history.samples.push_back(Some(points));
            let excess = history.samples.len().saturating_sub(SAMPLES_MAX);
            history.samples.drain(..excess);
            history.last = Some((now, counts));
        }
        let all = history.samples.back().and_then(|points| Some(points.as_ref()?.all)).unwrap_or_default();
        Ok(Arc::new(Sample { all, partitions: history.shares.partitions(snapshot.members()) }))
    }

    /// Returns the series of the whole cluster, or of one node. Beyond the first `NODES_MAX` nodes, a node's
    /// series starts when it is first requested.
    pub(crate) async fn history(&self, node: Option<&NodeId>) -> MetricHistory {
        let mut history = self.0.lock().await;
        if let Some(node) = node {
            history.tracked.retain(|tracked| tracked != node);
            history.tracked.push_back(node.clone());
            if history.tracked.len() > NODES_MAX {
                history.tracked.pop_front();
            }
        }
        let point = |sample: &Option<Points>| match (sample, node) {
            (Some(sample), Some(node)) => sample.nodes.get(node).copied(),
            (Some(sample), None) => Some(sample.all),
            (None, _) => None,
        };
        let points: Vec<Option<Point>> = history.samples.iter().map(point).collect();
        let series = Series {
            calls: points.iter().map(|&point| point?.calls).collect(),
            failures: points.iter().map(|&point| point?.failures).collect(),
            items: points.iter().map(|&point| point?.items).collect(),
            failed_items: points.iter().map(|&point| point?.failed_items).collect(),
            tasks: points.iter().map(|&point| Some(point?.tasks)).collect(),
            workers: points.iter().map(|&point| Some(point?.workers)).collect(),
            cpu_percent: points.iter().map(|&point| point?.cpu_percent).collect(),
            memory_percent: points.iter().map(|&point| point?.memory_percent).collect(),
        };
        MetricHistory { every_seconds: INTERVAL.as_secs(), series }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MetricHistory {
    every_seconds: u64,
    series: Series,
}

/// The values of each metric, oldest first. An interval without a sample is null.
#[derive(Serialize, JsonSchema)]
struct Series {
    calls: Vec<Option<f64>>,
    failures: Vec<Option<f64>>,
    /// The batch items that end per second.
    items: Vec<Option<f64>>,
    failed_items: Vec<Option<f64>>,
    tasks: Vec<Option<u64>>,
    workers: Vec<Option<usize>>,
    cpu_percent: Vec<Option<f64>>,
    memory_percent: Vec<Option<f64>>,
}

impl History {
    fn points(&self, snapshot: &Snapshot, counts: &BTreeMap<NodeId, Counts>, age: Duration) -> Points {
        let node_rates: BTreeMap<&NodeId, Counts> = match &self.last {
            None => BTreeMap::new(),
            Some((_, before)) => {
                let seconds = age.as_secs_f64();
                let known = counts.iter().filter_map(|(node, now)| Some((node, *before.get(node)?, *now)));
                known.map(|(node, before, now)| (node, rates(before, now, seconds))).collect()
            }
        };
        let all =
            node_rates.values().copied().reduce(|sum, node| sum.combine(node, |one, other| one + other));
        let hosted = snapshot.nodes.nodes.iter();
        let (controls, workers) =
            hosted.clone().partition::<Vec<_>, _>(|node| counts.contains_key(&node.node));
        let requested = hosted.filter(|node| self.tracked.contains(&node.node));
        let nodes = controls.into_iter().chain(workers).take(NODES_MAX).chain(requested).map(|node| {
            let calls = node_rates.get(&node.node).copied();
            (node.node.clone(), Point::from_nodes(std::iter::once(node)).with_rates(calls))
        });
        let all = Point::from_nodes(snapshot.nodes.nodes.iter()).with_rates(all);
        Points { all, nodes: nodes.collect() }
    }
}

/// Queries the counters of the live control nodes. Omits those that do not respond.
async fn query_counts(cx: &Context, snapshot: &Snapshot) -> Result<BTreeMap<NodeId, Counts>, ApiError> {
    let members = snapshot.members();
    let is_live = |liveness| matches!(liveness, Liveness::Alive | Liveness::Suspect);
    let calls = cx.calls().await?;
    let options = CallOptions { deadline: QUERY_TIMEOUT, patience: QUERY_TIMEOUT, idempotent: true };
    let queries = members.iter().filter(|member| is_live(member.liveness)).map(|member| {
        let (node, worker) =
            (member.node.node.clone(), calls.worker(&member.node.node).with(options.clone()));
        async move { Some((node, NodeMetrics::ask(&worker).await.ok()?)) }
    });
    let responses = join_all(queries).await.into_iter().flatten();
    Ok(responses.map(|(node, families)| (node, Counts::read(&families))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_handle_counter_resets() {
        let counts = |calls, failures| Counts { calls, failures, items: calls, failed_items: failures };
        assert_eq!(rates(counts(100.0, 3.0), counts(200.0, 3.0), 10.0), counts(10.0, 0.0));
        assert_eq!(rates(counts(100.0, 3.0), counts(20.0, 1.0), 10.0), counts(2.0, 0.1));
        assert_eq!((mean([Some(1), None, Some(2)].into_iter()), mean([None].into_iter())), (Some(1.5), None));
    }
}
