//! The used and total resources of workers, and resources that are written as TOML tables.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx::{CallOptions, NodeId, Resources};
use phalanx_base::sorted::SharedSort;
use phalanx_commands::text::Size;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::task_lookup::ASKED_AT_ONCE_MAX;
use crate::{Calls, Node};

/// The maximum number of workers whose reservations one command queries.
const QUERIED_MAX: usize = 256;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker's resources by name. Memory is in bytes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ResourcesView(pub BTreeMap<String, ResourceView>);

/// The amounts of one resource of a worker.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ResourceView {
    /// The amount that tasks and batch items have reserved, or null if it is unknown.
    pub used: Option<f64>,
    /// The amount that the worker has.
    pub total: f64,
}

/// Returns a worker's resources from its class list, whose entries are `NAME/VERSION`.
fn total(classes: &[String]) -> Resources {
    Resources::from_class_names(classes.iter().filter_map(|class| Some(class.rsplit_once('/')?.0)))
}

/// Returns a worker's class list without the entries that advertise its resources.
pub(crate) fn job_classes(classes: &[String]) -> Vec<String> {
    classes.iter().filter(|class| total(std::slice::from_ref(class)).is_empty()).cloned().collect()
}

impl ResourcesView {
    /// Returns the resources of the workers that have any. Queries the busiest 256 for the used amounts.
    pub async fn query(calls: Option<&Calls>, nodes: &[Node]) -> BTreeMap<NodeId, Self> {
        let mut totals: Vec<_> =
            nodes.iter().map(|node| (node.tasks, node.node.clone(), total(&node.classes))).collect();
        totals.retain(|(_, _, total)| !total.is_empty());
        totals.shared_sort_by_key(|(tasks, ..)| Reverse(*tasks));
        let options = CallOptions { deadline: QUERY_TIMEOUT, ..CallOptions::default() };
        let mut queries = Vec::new();
        for (index, (_, node, total)) in totals.into_iter().enumerate() {
            let worker =
                calls.filter(|_| index < QUERIED_MAX).map(|calls| calls.worker(&node).with(options.clone()));
            queries.push(async move {
                let usage = async { worker?.resources().await.ok()? }.await;
                (
                    node,
                    usage.map_or_else(
                        || Self::new(&total, None),
                        |usage| Self::new(&usage.total, Some(&usage.used)),
                    ),
                )
            });
        }
        stream::iter(queries).buffer_unordered(ASKED_AT_ONCE_MAX).collect().await
    }

    fn new(total: &Resources, used: Option<&Resources>) -> Self {
        let view = |(name, total): (&str, f64)| {
            (name.to_owned(), ResourceView { used: used.and_then(|used| used.get(name)), total })
        };
        Self(total.iter().map(view).collect())
    }

    /// Returns whether the worker reports no resources.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether too much is known to be in use for `needs` to fit.
    pub(crate) fn lacks(&self, needs: &Resources) -> bool {
        let free = |all: Resources, (name, view): (&String, &ResourceView)| {
            all.with(name, ((view.total - view.used.unwrap_or(0.0)) * 1_000.0).round() / 1_000.0)
        };
        self.0.iter().fold(Resources::new(), free).fits(needs) == 0
    }
}

impl fmt::Display for ResourcesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amounts = self.0.iter().map(|(name, view)| {
            let is_size = name == "memory" || view.total >= f64::from(1 << 20);
            let text = |amount: f64| match is_size && amount > 0.0 {
                true => Size(amount as u64).to_string(),
                false => amount.to_string(),
            };
            format!("{name} {}/{}", view.used.map_or_else(|| "?".to_owned(), text), text(view.total))
        });
        f.write_str(&amounts.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_and_total_amounts_are_shown() {
        let [total, used, fitting, large] =
            ["cores=1,memory=4GiB", "cores=0.7,memory=0", "cores=0.3", "cores=0.301"]
                .map(|text| text.parse::<Resources>().unwrap());
        let view = ResourcesView::new(&total, Some(&used));
        assert_eq!(view.to_string(), "cores 0.7/1, memory 0/4.0 GiB");
        assert!(!view.lacks(&fitting) && view.lacks(&large));
        assert_eq!(ResourcesView::new(&total, None).to_string(), "cores ?/1, memory ?/4.0 GiB");
        let classes: Vec<String> =
            total.class_names().chain(["process".into()]).map(|name| name + "/1").collect();
        assert_eq!((super::total(&classes), job_classes(&classes)), (total, vec!["process/1".to_owned()]));
    }
}
