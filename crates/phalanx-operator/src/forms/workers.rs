//! Chooses a worker by what all workers say of themselves, by the very function with which control nodes choose.

use phalanx::{Metrics, NodeId, NodeStatus, Preferences, Requirements};
use phalanx_base::Entropy;
use phalanx_placement::{Class, Explanation, WorkerView, explain};

use super::trouble::{Code, Trouble};
use crate::{Node, Nodes};

/// `name/version`, as a worker says what it runs.
pub fn class_of(text: &str) -> Result<Class, &'static str> {
    let wrong = "invalid class: use NAME/VERSION, such as process/1";
    let (name, version) = text.rsplit_once('/').ok_or(wrong)?;
    Ok(Class { name: name.to_owned(), version: version.parse().map_err(|_| wrong)? })
}

/// The workers of a cluster, to choose among.
pub struct Workers {
    nodes: Nodes,
    classes: Vec<Vec<Class>>,
    seed: u64,
}

impl Workers {
    /// All of these.
    pub fn new(nodes: Nodes) -> Self {
        let classes = |node: &Node| node.classes.iter().filter_map(|text| class_of(text).ok()).collect();
        let classes = nodes.nodes.iter().map(classes).collect();
        Self { nodes, classes, seed: phalanx::SystemEntropy::new().bits64() }
    }

    /// The same, with the word that some of them have an object of data.
    pub fn near(mut self, object: &str, workers: &[NodeId]) -> Self {
        for node in self.nodes.nodes.iter_mut().filter(|node| workers.contains(&node.node)) {
            node.labels = std::mem::take(&mut node.labels).near([object]);
        }
        self
    }

    /// Chooses, and says of each worker why it was chosen or not.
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

    /// The best workers, the first of them to be asked first: at least one.
    pub fn ranked(
        &self,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Result<Vec<NodeId>, Trouble> {
        match self.explain(requirements, preferences).decision {
            Ok(choice) => Ok(choice.ranked().iter().map(|ranked| ranked.node.clone()).collect()),
            Err(never) => Err(Trouble::new(
                Code::NotFound,
                format!("no worker matches: {never}; `phalanx task explain` gives the reason for each"),
            )),
        }
    }

    /// Whether a worker is connected to the cluster.
    pub(super) fn is_connected(&self, worker: &NodeId) -> bool {
        self.nodes.nodes.iter().any(|node| node.node == *worker && node.status != NodeStatus::NotConnected)
    }

    /// The control nodes that did not answer: the workers that they host are missing here.
    pub fn silent(&self) -> &[NodeId] {
        &self.nodes.silent
    }
}
