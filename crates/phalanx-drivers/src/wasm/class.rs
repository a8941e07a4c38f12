//! The WebAssembly job class and the messages exchanged between control nodes and workers.

use bytes::Bytes;
use phalanx_jobs::JobClass;
use serde::{Deserialize, Serialize};

use super::error::WasmError;
use super::signing::ModuleSignature;

/// The job class for WebAssembly modules. A worker provides it once its application registers a
/// [`WasmHost`](super::WasmHost). Use it through [`WasmClient`](super::WasmClient). Commands and events are
/// opaque bytes that the guest defines.
#[derive(Debug)]
pub struct Wasm;

impl JobClass for Wasm {
    const NAME: &'static str = "driver.wasm";
    const VERSION: u32 = 1;
    type Request = WasmRequest;
    type Reply = WasmReply;
    type Task = WasmWork;
    type Output = WasmOutput;
    type Command = Bytes;
    type CommandReply = Bytes;
    type Event = Bytes;
    type Error = WasmError;
}

/// A request to a worker's WebAssembly host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WasmRequest {
    /// List the worker's modules.
    List,
    /// Call a function and wait for its result.
    Call {
        /// The function to call.
        entry: Entry,
        /// The function's input.
        input: Bytes,
    },
    /// Make a version the module's default.
    Switch {
        /// The module's name.
        module: String,
        /// The new default version.
        version: String,
    },
    /// Restore the module's previous default version.
    RollBack {
        /// The module's name.
        module: String,
        /// The expected current default, so that a repeated request does not roll back twice.
        from: String,
    },
    /// Remove a version of a module.
    Remove {
        /// The module's name.
        module: String,
        /// The version to remove.
        version: String,
    },
}

/// The response to a [`WasmRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WasmReply {
    /// The worker's modules, sorted by name.
    Modules(Vec<ModuleInfo>),
    /// The function's result.
    Returned(Returned),
    /// The module's new default version.
    Default(String),
    /// The version was removed.
    Removed,
}

/// The input of a WebAssembly task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WasmWork {
    /// Push a module. Its bytes follow as a transfer.
    Push(Announced),
    /// Run a function that can emit events and receive commands.
    Run {
        /// The function to run.
        entry: Entry,
        /// The function's input.
        input: Bytes,
    },
}

/// The output of a WebAssembly task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WasmOutput {
    /// The module version was stored on the worker.
    Pushed(VersionInfo),
    /// The function returned this result.
    Returned(Returned),
}

/// A reference to an exported function of a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The module's name.
    pub module: String,
    /// The module's version, or `None` for its default version.
    pub version: Option<String>,
    /// The name under which the function is exported.
    pub function: String,
}

impl Entry {
    /// Refers to a function in the module's default version.
    #[must_use]
    pub fn new(module: &str, function: &str) -> Self {
        Self { module: module.to_owned(), version: None, function: function.to_owned() }
    }

    /// Selects a specific version of the module.
    #[must_use]
    pub fn version(mut self, version: &str) -> Self {
        self.version = Some(version.to_owned());
        self
    }
}

/// The result of a guest function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returned {
    /// The version of the module that ran.
    pub version: String,
    /// The bytes that the function returned.
    pub output: Bytes,
    /// The WebAssembly fuel consumed, at about one unit per instruction. For a task, this counts only the
    /// fuel since the task last waited for a command.
    pub fuel: u64,
}

/// The signed metadata of a module version, sent before its bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    /// The module's name.
    pub module: String,
    /// The module's version.
    pub version: String,
    /// The BLAKE3 hash of the module's bytes.
    pub blake3: [u8; 32],
    /// The module's size in bytes.
    pub bytes: u64,
    /// The signature over the other fields. Workers reject unsigned modules.
    pub signature: Option<ModuleSignature>,
}

/// A module stored on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleInfo {
    /// The module's name.
    pub module: String,
    /// The history of default versions, oldest first. The last one is the current default.
    pub defaults: Vec<String>,
    /// All versions of the module, sorted by name.
    pub versions: Vec<VersionInfo>,
}

/// A module version stored on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionInfo {
    /// The version's name.
    pub version: String,
    /// The BLAKE3 hash of the module's bytes.
    pub blake3: [u8; 32],
    /// The module's size in bytes.
    pub bytes: u64,
    /// The name of the signing key in the worker's policy.
    pub signer: String,
    /// The number of calls and tasks currently running this version.
    pub running: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("wasm": WasmRequest, WasmReply, WasmWork, WasmOutput, WasmError);
    }
}
