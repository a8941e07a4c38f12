//! The operations and results of the WebAssembly scenario.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The name of the demo's module.
#[cfg(feature = "wasm")]
pub(crate) const MODULE: &str = "words";
#[cfg(feature = "wasm")]
pub(crate) const FUNCTION: &str = "count";

/// The two versions of the demo's module.
pub(crate) const VERSIONS: [&str; 2] = ["1", "2"];

/// A signed module that is ready to be pushed: the driver's announcement as JSON, and the module's bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Signed {
    pub(crate) announced: Value,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ModuleOperation {
    Push(Signed),
    /// Counts the words in `text`, using the default version if `version` is `None`.
    Call {
        version: Option<String>,
        text: String,
    },
    Switch(String),
    /// Rolls back from this version, if it is the default, to the previous one.
    RollBack(String),
    List,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ModuleOutcome {
    Pushed,
    Returned {
        version: String,
        output: Vec<u8>,
    },
    /// The default version after a switch or rollback.
    Default(String),
    /// The module's versions and its default version. Both are empty if the worker does not have the module.
    Listed {
        versions: Vec<String>,
        default: Option<String>,
    },
}
