//! The sum of the workers' resources.

use std::collections::BTreeMap;

use phalanx::NodeStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Spec};
use crate::forms::{ApiError, ResourcesView};

/// Get the total and the free resources of the ready nodes that run programs, containers or Python.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetResources {}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct ResourceSums {
    /// The amounts by resource. Memory is in bytes.
    resources: BTreeMap<String, ResourceSum>,
    /// The control nodes that did not respond, so that their workers are not counted.
    silent: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct ResourceSum {
    total: f64,
    /// The amount that is known not to be reserved.
    free: f64,
    /// The amount on workers whose reservations are unknown.
    unknown: f64,
}

impl ApiOperation for GetResources {
    const SPEC: Spec = Spec::get("get_resources", "resources").in_caller();
    type Response = ResourceSums;

    async fn run(self, cx: &Context) -> Result<ResourceSums, ApiError> {
        let (mut list, mut resources) = (cx.nodes().await?, BTreeMap::<_, ResourceSum>::new());
        let runs_items =
            |class: &String| matches!(class.split_once('/'), Some(("process" | "docker" | "python", _)));
        list.nodes.retain(|node| node.status == NodeStatus::Ready && node.classes.iter().any(runs_items));
        let views = ResourcesView::query(cx.calls().await.ok().as_ref(), &list.nodes).await;
        for (name, amounts) in views.into_values().flat_map(|view| view.0) {
            let sum = resources.entry(name).or_default();
            sum.total += amounts.total;
            match amounts.used {
                Some(used) => sum.free += (amounts.total - used).max(0.0),
                None => sum.unknown += amounts.total,
            }
        }
        Ok(ResourceSums { resources, silent: list.silent.iter().map(ToString::to_string).collect() })
    }
}
