//! The fields of the CLI's JSON output that these tests read.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The output of `phalanx status -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Status {
    pub(crate) generation: String,
    pub(crate) ready: bool,
    pub(crate) explanation: String,
    /// Whether the node sees a majority. Only control nodes report this field and the next three. Only
    /// workers report `owner`.
    #[serde(default)]
    pub(crate) majority: bool,
    #[serde(default)]
    pub(crate) hosted: usize,
    #[serde(default)]
    pub(crate) members: Vec<Member>,
    #[serde(default)]
    pub(crate) sockets: Vec<Socket>,
    #[serde(default)]
    pub(crate) owner: Option<String>,
}

/// A control node in another control node's membership view.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Member {
    pub(crate) node: String,
    pub(crate) generation: String,
    pub(crate) liveness: String,
    pub(crate) state: Option<String>,
}

/// A peer address that a node dials, with its last error.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Socket {
    pub(crate) error: Option<String>,
}

/// The output of `phalanx node ls -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Listing {
    nodes: Vec<Listed>,
    silent: Vec<String>,
}

/// One entry of the node list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Listed {
    node: String,
    worker: Option<Hosted>,
}

/// The status and owner of a worker, as shown in the CLI's node list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Hosted {
    status: String,
    owner: String,
}

/// One line of the output of `phalanx events -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Event {
    pub(crate) number: u64,
    pub(crate) event: String,
    pub(crate) node: Option<String>,
}

impl Listing {
    /// Returns whether the control node `node` failed to respond to the list query.
    pub(crate) fn is_unreachable(&self, node: &str) -> bool {
        self.silent.iter().any(|silent| silent == node)
    }

    /// Returns each node's owner, or an error unless all control nodes responded and all nodes are ready.
    pub(crate) fn owners(self) -> Result<BTreeMap<String, String>, String> {
        if !self.silent.is_empty() {
            return Err(format!("{} did not respond", self.silent.join(", ")));
        }
        let mut owners = BTreeMap::new();
        for Listed { node, worker } in self.nodes {
            match worker {
                Some(Hosted { status, owner }) if status == "ready" => owners.insert(node, owner),
                Some(Hosted { status, .. }) => return Err(format!("{node} is {status}")),
                None => return Err(format!("{node} has no owner")),
            };
        }
        Ok(owners)
    }
}
