//! A cluster of control nodes and one worker, each in its own process.

use std::path::Path;

use phalanx::{Secret, SystemEntropy};

use crate::Failure;
use crate::helper::Helper;
use crate::peers::Pair;

/// The processes of a benchmark cluster.
pub(crate) struct Cluster {
    /// The control node that owns the worker.
    owner: Helper,
    /// The other control nodes.
    others: Vec<Helper>,
    worker: Helper,
}

impl Cluster {
    /// Starts `controls` control nodes and a worker. If `directory` is given, the worker stores transferred
    /// files there.
    pub(crate) fn start(controls: usize, directory: Option<&Path>) -> Result<Self, Failure> {
        Self::start_as("control", controls, directory)
    }

    /// Like [`Self::start`], but runs the control nodes in the given role.
    pub(crate) fn start_as(role: &str, controls: usize, directory: Option<&Path>) -> Result<Self, Failure> {
        let secret = Secret::generate(&SystemEntropy::new()).expose();
        let expected = controls.to_string();
        let mut started: Vec<Helper> = Vec::with_capacity(controls);
        for number in 0..controls {
            let addresses = addresses(&started);
            let name = format!("control-{number}");
            started.push(Helper::role(role, &[&secret, &name, &addresses, &expected])?);
        }
        let directory = directory.map_or("-".into(), Path::to_string_lossy);
        let worker = Helper::role("worker", &[&secret, &addresses(&started), &directory])?;
        let owner = worker.greeting.strip_prefix("control-").and_then(|number| number.parse().ok());
        let owner: usize = owner
            .filter(|owner| *owner < controls)
            .ok_or("the worker's owner is not one of the control nodes")?;
        let owner = started.remove(owner);
        Ok(Self { owner, others: started, worker })
    }

    /// Returns the worker and its owner as a client-server pair.
    pub(crate) fn into_pair(self) -> Pair {
        Pair::new(self.owner, self.worker, None)
    }

    /// Returns the worker's owner and another control node, for direct and forwarded calls.
    pub(crate) fn owner_and_other(&mut self) -> Result<(&mut Helper, &mut Helper), Failure> {
        let other = self.others.first_mut().ok_or("the cluster has only one control node")?;
        Ok((&mut self.owner, other))
    }
}

pub(super) fn addresses(controls: &[Helper]) -> String {
    let addresses: Vec<&str> = controls.iter().map(|control| control.greeting.as_str()).collect();
    addresses.join(",")
}
