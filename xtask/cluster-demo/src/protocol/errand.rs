//! Operations: the work other than sending files that a control node runs on a worker. The WebAssembly and
//! container scenarios each have their own kind.

use serde::{Deserialize, Serialize};

use super::containers::{ContainerErrand, ContainerOutcome};
use super::modules::{ModuleErrand, ModuleOutcome};

/// An operation that a control node is ordered to run on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Errand {
    Module(ModuleErrand),
    Container(ContainerErrand),
}

/// The result of a successful `Operation`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Module(ModuleOutcome),
    Container(ContainerOutcome),
}
