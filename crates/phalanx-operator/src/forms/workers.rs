//! Client-side scheduling, which applies the control nodes' own scheduling function to the worker list.

use phalanx::{Metrics, NodeId, NodeStatus, Preferences, Requirements};
use phalanx_base::Entropy;
use phalanx_placement::{Class, Explanation, WorkerView, explain};

use super::error::{ApiError, Code};
use crate::{Node, Nodes};

/// Parses a job class from `name/version`, the format in which workers list their classes.
pub fn class_of(text: &str) -> Result<Class, &'static str> {
    let invalid = "invalid class: use NAME/VERSION, such as process/1";
    let (name, version) = text.rsplit_once('/').ok_or(invalid)?;
    Ok(Class { name: name.to_owned(), version: version.parse().map_err(|_| invalid)? })
}

/// A snapshot of a cluster's workers, for making and explaining scheduling decisions.
pub struct Workers {
    nodes: Nodes,
    classes: Vec<Vec<Class>>,
    seed: u64,
}

phalanx_base::opaque_debug!(Workers);

impl Workers {
    /// Creates a snapshot from a worker list.
    pub fn new(nodes: Nodes) -> Self {
        let classes = |node: &Node| node.classes.iter().filter_map(|text| class_of(text).ok()).collect();
        let classes = nodes.nodes.iter().map(classes).collect();
        Self { nodes, classes, seed: phalanx::SystemEntropy::new().bits64() }
    }

    /// Marks the given workers as holding a replica of a data object.
    pub fn near(mut self, object: &str, workers: &[NodeId]) -> Self {
        for node in self.nodes.nodes.iter_mut().filter(|node| workers.contains(&node.node)) {
            node.labels = std::mem::take(&mut node.labels).near([object]);
        }
        self
    }

    /// Chooses a worker for a task, and reports for every worker whether it is eligible and why.
    pub fn explain<'r>(
        &self,
        requirements: &'r Requirements,
        preferences: &'r Preferences,
    ) -> Explanation<'r> {
        let views = self.nodes.nodes.iter().zip(&self.classes).map(|(node, classes)| WorkerView {
            classes,
            tasks: node.tasks,
            metrics: Metrics::from(&node.usage),
            ..WorkerView::new(&node.node, &node.labels, node.status)
        });
        explain(requirements, preferences, views, self.seed)
    }

    /// Returns the best eligible workers in the order in which to try them. Fails if there is none.
    pub fn ranked(
        &self,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Result<Vec<NodeId>, ApiError> {
        match self.explain(requirements, preferences).decision {
            Ok(choice) => Ok(choice.ranked().iter().map(|ranked| ranked.node.clone()).collect()),
            Err(never) => Err(ApiError::new(
                Code::NotFound,
                format!(
                    "no worker matches: {never}; `phalanx task explain` shows the reason for each worker"
                ),
            )),
        }
    }

    /// Returns whether a worker is connected to the cluster.
    pub(super) fn is_connected(&self, worker: &NodeId) -> bool {
        self.nodes.nodes.iter().any(|node| node.node == *worker && node.status != NodeStatus::NotConnected)
    }

    /// Returns the control nodes that did not respond. The workers that they host are absent from the
    /// snapshot.
    pub fn silent(&self) -> &[NodeId] {
        &self.nodes.silent
    }
}
