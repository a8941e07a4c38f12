//! Pushes and calls WebAssembly modules on workers through the WebAssembly driver.

use std::path::Path;
use std::time::Duration;

use phalanx_core::{CallError, CallOptions, WorkerBuilder, WorkerHandle};
use phalanx_drivers::wasm::{
    Entry, SignedModule, Wasm, WasmClient, WasmError, WasmHost, WasmLimits, WasmPolicy,
};

use crate::AnyError;
use crate::protocol::{FUNCTION, MODULE, ModuleOperation, ModuleOutcome, Signed};

/// The deadline of a call, or of a push including compilation.
const DEADLINE: Duration = Duration::from_secs(20);

/// How long a guest may run each time it is invoked. The demo's guest needs about a millisecond on an idle
/// machine.
const TURN_TIME: Duration = Duration::from_secs(5);

/// Registers the WebAssembly driver on a worker. It accepts modules signed with `key`, and keeps them next to
/// the worker's store.
pub(super) fn register(builder: WorkerBuilder, key: &str, store: &Path) -> Result<WorkerBuilder, AnyError> {
    let policy = WasmPolicy::kept_in(store.with_extension("modules"))
        .allow_signer("demo", key.parse()?)
        .limits(WasmLimits { turn_time: TURN_TIME, ..WasmLimits::default() });
    Ok(builder.job::<Wasm>(WasmHost::open(policy)?))
}

pub(super) async fn run(worker: WorkerHandle, operation: ModuleOperation) -> Result<ModuleOutcome, String> {
    let client = WasmClient::new(worker.with(CallOptions { deadline: DEADLINE, ..CallOptions::default() }));
    match operation {
        ModuleOperation::Push(signed) => {
            client.push(&module(signed)?).await.map_err(|error| error.to_string())?;
            Ok(ModuleOutcome::Pushed)
        }
        ModuleOperation::Call { version, text } => {
            let entry = Entry::new(MODULE, FUNCTION);
            let entry = version.iter().fold(entry, |entry, version| entry.version(version));
            let returned = client.call(entry, text).await.map_err(|error| error.to_string())?;
            Ok(ModuleOutcome::Returned { version: returned.version, output: returned.output.to_vec() })
        }
        ModuleOperation::Switch(version) => {
            client.switch(MODULE, &version).await.map_err(|error| error.to_string())?;
            Ok(ModuleOutcome::Default(version))
        }
        ModuleOperation::RollBack(from) => match client.roll_back(MODULE, &from).await {
            // `OtherDefault` means that an earlier rollback succeeded, but its control node died before
            // reporting it.
            Ok(version) | Err(CallError::Failed(WasmError::OtherDefault { version })) => {
                Ok(ModuleOutcome::Default(version))
            }
            Err(error) => Err(error.to_string()),
        },
        ModuleOperation::List => {
            let modules = client.list().await.map_err(|error| error.to_string())?;
            let module = modules.into_iter().find(|module| module.module == MODULE);
            let (versions, mut defaults) =
                module.map(|module| (module.versions, module.defaults)).unwrap_or_default();
            let versions = versions.into_iter().map(|version| version.version).collect();
            Ok(ModuleOutcome::Listed { versions, default: defaults.pop() })
        }
    }
}

fn module(signed: Signed) -> Result<SignedModule, String> {
    let announced = serde_json::from_value(signed.announced).map_err(|error| error.to_string())?;
    Ok(SignedModule { announced, bytes: signed.bytes.into() })
}
