//! A worker's WebAssembly runtime: the compiler, the host function linker and the epoch ticker.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::sorted::SortedSet;
use wasmtime::{Config, Engine, Linker, Module};

use super::guest::Guest;
use super::host;
use super::policy::{Grant, WasmLimits, WasmPolicyError};
use super::ticker::Ticker;

/// The maximum stack size of a guest in bytes: a quarter of a thread's default stack.
const STACK_BYTES: usize = 512 << 10;

/// The WebAssembly runtime shared by all guests of a worker.
pub(super) struct WasmRuntime {
    pub(super) limits: WasmLimits,
    pub(super) linker: Linker<Guest>,
    pub(super) ticker: Ticker,
    engine: Engine,
    /// The names of the linked host functions.
    linked: SortedSet<&'static str>,
}

impl WasmRuntime {
    pub(super) fn new(limits: WasmLimits, grants: &BTreeSet<Grant>) -> Result<Arc<Self>, WasmPolicyError> {
        let compiler = |error: wasmtime::Error| WasmPolicyError::Compiler(format!("{error:#}"));
        let mut config = Config::new();
        // Fuel limits how much a guest executes. Epochs limit its time and let it be stopped from outside.
        config.consume_fuel(true).epoch_interruption(true);
        config.max_wasm_stack(STACK_BYTES);
        config.wasm_memory64(false).wasm_multi_memory(false);
        // Make results identical on every machine.
        config.relaxed_simd_deterministic(true);
        let engine = Engine::new(&config).map_err(compiler)?;
        let mut linker = Linker::new(&engine);
        let linked = host::link(&mut linker, grants).map_err(compiler)?;
        let thread = |error: std::io::Error| WasmPolicyError::Compiler(error.to_string());
        let ticker = Ticker::start(engine.clone()).map_err(thread)?;
        Ok(Arc::new(Self { limits, linker, ticker, engine, linked }))
    }

    /// Compiles a module. Blocks and cannot be interrupted.
    pub(super) fn compile(&self, source: &[u8]) -> wasmtime::Result<Module> {
        // Accept only the binary format, never text or precompiled code.
        Module::from_binary(&self.engine, source)
    }

    /// Returns the first import for which no host function is linked.
    pub(super) fn unknown_import(&self, module: &Module) -> Option<String> {
        let is_offered = |import: &wasmtime::ImportType<'_>| {
            import.module() == host::MODULE && self.linked.contains(import.name())
        };
        let import = module.imports().find(|import| !is_offered(import))?;
        Some(format!("{}.{}", import.module(), import.name()))
    }
}

impl std::fmt::Debug for WasmRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WasmRuntime").field("limits", &self.limits).finish_non_exhaustive()
    }
}
