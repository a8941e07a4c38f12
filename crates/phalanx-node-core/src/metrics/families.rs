//! The data model of metrics: families of series, each series identified by its label values.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{Durations, WorkerCounts};
use serde::{Deserialize, Serialize};

use super::names;
use crate::shared_limit::SharedLimit;

/// The type of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MetricKind {
    /// A value that only increases, from the start of the node.
    Counter,
    /// A current value, which can go up and down.
    Gauge,
    /// A distribution of observations, counted in buckets.
    Histogram,
}

/// All series of one metric name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MetricFamily {
    /// The metric's name, such as `phalanx_calls_total`.
    pub name: String,
    /// The metric's type.
    pub kind: MetricKind,
    /// A one-sentence description of the metric.
    pub help: String,
    /// The names of the metric's labels.
    pub labels: Vec<String>,
    /// The metric's series, one per combination of label values. May be empty.
    pub series: Vec<MetricSeries>,
}

impl MetricFamily {
    /// Creates a family without series.
    #[must_use]
    pub fn new(name: &str, kind: MetricKind, help: &str, labels: &[&str]) -> Self {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        Self { name: name.to_owned(), kind, help: help.to_owned(), labels, series: Vec::new() }
    }

    /// Adds a series. `labels` holds the label values, in the same order as the family's label names.
    pub fn add(&mut self, labels: &[&str], value: MetricValue) {
        debug_assert_eq!(self.labels.len(), labels.len(), "wrong number of label values for {}", self.name);
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        self.series.push(MetricSeries { labels, value });
    }
}

/// One series of a metric family, with its current value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MetricSeries {
    /// The label values, in the same order as the family's label names.
    pub labels: Vec<String>,
    /// The series' current value.
    pub value: MetricValue,
}

/// The value of a metric series.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MetricValue {
    /// The value of a counter or gauge.
    Number(f64),
    /// The value of a histogram.
    Steps {
        /// Each bucket's upper bound, and the cumulative number of observations up to that bound.
        steps: Vec<(f64, u64)>,
        /// The total number of observations.
        count: u64,
        /// The sum of all observations.
        sum: f64,
    },
}

/// The definition of a metric family.
#[derive(Debug)]
pub struct Definition {
    /// The metric's name.
    pub name: &'static str,
    /// The metric's type.
    pub kind: MetricKind,
    /// The names of the metric's labels.
    pub labels: &'static [&'static str],
    /// The nodes that export the metric.
    pub nodes: ExportedBy,
    /// A one-sentence description.
    pub help: &'static str,
}

/// The kinds of node that export a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportedBy {
    /// Control nodes and workers.
    All,
    /// Only control nodes.
    Control,
}

/// Defines a constant with the name of each metric, and `DEFINITIONS`, the list of their [`Definition`]s.
#[doc(hidden)]
#[macro_export]
macro_rules! metric_definitions {
    ($($constant:ident $name:literal $kind:ident $nodes:ident [$($label:literal)*] $help:literal)*) => {
        $(pub(crate) const $constant: &str = $name;)*

        pub(crate) const DEFINITIONS: &[$crate::internal::Definition] = &[$($crate::internal::Definition {
            name: $constant,
            kind: $crate::MetricKind::$kind,
            labels: &[$($label),*],
            nodes: $crate::internal::ExportedBy::$nodes,
            help: $help,
        }),*];
    };
}

/// A node's metric families while they are being collected. Every family exists from the start, even before
/// it has values.
pub struct Families {
    by_name: SortedMap<&'static str, MetricFamily>,
    /// The counters of the node's local worker, which are read once for all services.
    pub worker: Arc<WorkerCounts>,
}

phalanx_base::opaque_debug!(Families);

impl Families {
    /// Creates the families of `definitions`, without any series yet.
    pub(super) fn new(definitions: impl Iterator<Item = &'static Definition>, worker: WorkerCounts) -> Self {
        let family = |&Definition { name, kind, labels, help, .. }| {
            (name, MetricFamily::new(name, kind, help, labels))
        };
        Self { by_name: definitions.map(family).collect(), worker: Arc::new(worker) }
    }

    fn add(&mut self, name: &str, labels: &[&str], value: MetricValue) {
        // A worker has none of the families that are specific to control nodes.
        if let Some(family) = self.by_name.get_mut(name) {
            family.add(labels, value);
        }
    }

    /// Adds a series with a floating-point value.
    pub(super) fn number(&mut self, name: &str, labels: &[&str], value: f64) {
        self.add(name, labels, MetricValue::Number(value));
    }

    /// Adds a series with an integer value.
    pub fn count(&mut self, name: &str, labels: &[&str], value: u64) {
        // Exact up to 2^53.
        self.number(name, labels, value as f64);
    }

    /// Adds the usage of a shared limit, of which all users hold `total`. `holdings` yields users with their amounts,
    /// and may repeat a user. It is consumed only from half of the limit.
    pub fn shared_limit<U: AsRef<str> + Ord>(
        &mut self,
        name: &str,
        SharedLimit(limit): SharedLimit,
        total: u64,
        holdings: impl Iterator<Item = (U, u64)>,
    ) {
        if total < limit / 2 {
            return;
        }

        let mut sums = SortedMap::<U, u64>::new();
        for (user, amount) in holdings {
            *sums.entry(user).or_default() += amount;
        }
        if let Some((user, _)) = sums.iter().max_by_key(|(_, sum)| **sum) {
            self.number(names::SHARED_LIMIT, &[name, user.as_ref()], total as f64 / limit.max(1) as f64);
        }
    }

    /// Adds a histogram series of durations, in seconds.
    pub(super) fn durations(&mut self, name: &str, labels: &[&str], durations: &Durations) {
        let seconds = |time: Duration| time.as_secs_f64();
        let steps = durations.steps().map(|(step, count)| (seconds(step), count)).collect();
        let (count, sum) = (durations.count(), seconds(durations.sum()));
        self.add(name, labels, MetricValue::Steps { steps, count, sum });
    }

    /// Returns all families, sorted by name.
    pub(super) fn into_list(self) -> Vec<MetricFamily> {
        self.by_name.into_values().collect()
    }
}
