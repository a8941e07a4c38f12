//! Operations: the calls of the optional scenarios that a control node runs on a worker. The WebAssembly and
//! container scenarios each have their own kind.

use serde::{Deserialize, Serialize};

use super::containers::{ContainerOperation, ContainerOutcome};
use super::modules::{ModuleOperation, ModuleOutcome};

/// An operation that the demo tells a control node to run on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Module(ModuleOperation),
    Container(ContainerOperation),
}

/// The result of a successful `Operation`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Module(ModuleOutcome),
    Container(ContainerOutcome),
}
