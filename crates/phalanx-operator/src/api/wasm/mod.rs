//! Operations on a worker's WebAssembly modules. Pushing a module is no operation, because the CLI signs it.

use bytes::Bytes;
use phalanx::OperatorRole::Run;
use phalanx::{CallError, NodeId};
use phalanx_drivers::wasm::{self, ModuleInfo, VersionInfo, WasmClient, WasmError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ApiOperation, Context, Entry, Method, Spec, Text};
use crate::forms::{ApiError, Code, Size, hex};

/// Size limit of a function's input, which must fit in one message.
pub const INPUT_BYTES_MAX: usize = 1 << 20;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListModules>(),
    Entry::of::<SwitchModule>(),
    Entry::of::<RollBackModule>(),
    Entry::of::<RemoveModule>(),
    Entry::of::<CallModule>(),
];

/// List the WebAssembly modules on a worker.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListModules {
    /// The name of the worker.
    pub node: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModuleView {
    pub module: String,
    pub default: Option<String>,
    /// The versions that have been the default, ending with the current one.
    pub defaults: Vec<String>,
    pub versions: Vec<ModuleVersion>,
}

impl From<ModuleInfo> for ModuleView {
    fn from(ModuleInfo { module, defaults, versions }: ModuleInfo) -> Self {
        let versions = versions.into_iter().map(Into::into).collect();
        Self { module, default: defaults.last().cloned(), defaults, versions }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModuleVersion {
    pub version: String,
    pub bytes: u64,
    pub blake3: String,
    pub signer: String,
    /// The number of calls and tasks that are running this version.
    pub running: u64,
}

impl From<VersionInfo> for ModuleVersion {
    fn from(VersionInfo { version, blake3, bytes, signer, running }: VersionInfo) -> Self {
        let blake3 = phalanx_base::hex::encode(&blake3);
        Self { version, bytes, blake3, signer, running }
    }
}

impl ApiOperation for ListModules {
    const SPEC: Spec = Spec::new("list_modules", Method::Get, "wasm/modules", Run).in_caller();
    type Response = Vec<ModuleView>;

    async fn run(self, cx: &Context) -> Result<Vec<ModuleView>, ApiError> {
        Ok(client(cx, &self.node).await?.list().await?.into_iter().map(Into::into).collect())
    }
}

/// Set the default version of a WebAssembly module.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchModule {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The name of the module.
    pub module: String,
    /// The new default version.
    pub version: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModuleDefault {
    pub module: String,
    pub default: String,
}

impl ApiOperation for SwitchModule {
    const SPEC: Spec = Spec::post("switch_module", "wasm/module/switch", Run).in_caller();
    type Response = ModuleDefault;

    async fn run(self, cx: &Context) -> Result<ModuleDefault, ApiError> {
        client(cx, &self.node).await?.switch(&self.module, &self.version).await?;
        Ok(ModuleDefault { module: self.module, default: self.version })
    }
}

/// Revert a WebAssembly module to its previous default version.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackModule {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The name of the module.
    pub module: String,
    /// Only roll back if this version is the current default, which makes the request safe to repeat.
    pub from: Option<String>,
}

impl ApiOperation for RollBackModule {
    const SPEC: Spec = Spec::post("roll_back_module", "wasm/module/rollback", Run).in_caller();
    type Response = ModuleDefault;

    async fn run(self, cx: &Context) -> Result<ModuleDefault, ApiError> {
        let Self { node, module, from } = self;
        let client = client(cx, &node).await?;
        let from = match from {
            Some(from) => from,
            None => {
                let known = client.list().await?.into_iter().find(|known| known.module == module);
                let current = known.and_then(|mut known| known.defaults.pop());
                current
                    .ok_or_else(|| ApiError::new(Code::NotFound, format!("{node} has no module {module}")))?
            }
        };
        Ok(ModuleDefault { default: client.roll_back(&module, &from).await?, module })
    }
}

/// Remove a version of a WebAssembly module.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveModule {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The name of the module.
    pub module: String,
    /// The version to remove.
    pub version: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedModule {
    pub module: String,
    pub version: String,
    pub removed: bool,
}

impl ApiOperation for RemoveModule {
    const SPEC: Spec = Spec::new("remove_module", Method::Delete, "wasm/module", Run).in_caller();
    type Response = RemovedModule;

    async fn run(self, cx: &Context) -> Result<RemovedModule, ApiError> {
        client(cx, &self.node).await?.remove(&self.module, &self.version).await?;
        Ok(RemovedModule { module: self.module, version: self.version, removed: true })
    }
}

/// Call a function of a WebAssembly module, with the request body as its input. It runs at most once.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallModule {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The name of the module.
    pub module: String,
    /// The name of the exported function.
    pub function: String,
    /// Call this version instead of the default one.
    pub version: Option<String>,
}

/// A function's `output` if that is valid UTF-8, and otherwise `output_hex`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModuleOutput {
    pub version: String,
    pub output: Option<String>,
    pub output_hex: Option<String>,
    pub fuel: u64,
    #[serde(skip)]
    pub raw: Bytes,
}

impl ApiOperation for CallModule {
    const SPEC: Spec = Spec::post("call_module", "wasm/module/call", Run).with_body(INPUT_BYTES_MAX);
    type Response = ModuleOutput;

    async fn run(self, cx: &Context) -> Result<ModuleOutput, ApiError> {
        let entry = wasm::Entry { module: self.module, version: self.version, function: self.function };
        let returned = client(cx, &self.node).await?.call(entry, cx.body()).await?;
        Ok(ModuleOutput {
            version: returned.version,
            output: String::from_utf8(returned.output.to_vec()).ok(),
            output_hex: hex(&returned.output),
            fuel: returned.fuel,
            raw: returned.output,
        })
    }
}

async fn client(cx: &Context, node: &NodeId) -> Result<WasmClient, ApiError> {
    Ok(WasmClient::new(cx.calls().await?.worker(node)))
}

impl From<CallError<WasmError>> for ApiError {
    fn from(error: CallError<WasmError>) -> Self {
        let CallError::Failed(WasmError::TooLarge { bytes, bytes_max }) = &error else {
            return Self::of_driver_call(&error, "drivers.wasm.signers", ToString::to_string);
        };
        let message = format!(
            "the module is {}, but the worker's limit is {}: strip it, or raise \
                 drivers.wasm.module-bytes-max in the worker's configuration",
            Size(*bytes),
            Size(*bytes_max)
        );
        Self::new(Code::TooLarge, message)
    }
}
