//! A module version that was compiled on this worker after its signature was verified.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use wasmtime::{ExternType, InstancePre, Module, ValType};

use super::class::{Announced, VersionInfo};
use super::error::WasmError;
use super::guest::{ALLOCATE, Guest, INITIALIZE, MEMORY};
use super::names::shown;
use super::runtime::WasmRuntime;

/// A compiled module version, ready to be instantiated.
pub(super) struct Compiled {
    pub(super) announced: Announced,
    pub(super) signer: String,
    pub(super) instance: InstancePre<Guest>,
    running: AtomicU64,
}

impl std::fmt::Debug for Compiled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Compiled").field("announced", &self.announced).finish_non_exhaustive()
    }
}

impl Compiled {
    /// Verifies `source` against the announced length and hash, then compiles it. Blocks.
    pub(super) fn new(
        machine: &WasmRuntime,
        announced: Announced,
        signer: &str,
        source: &[u8],
    ) -> Result<Self, WasmError> {
        if source.len() as u64 != announced.bytes || *blake3::hash(source).as_bytes() != announced.blake3 {
            return Err(WasmError::Corrupt);
        }
        let invalid = |error: wasmtime::Error| WasmError::invalid(&error);
        let module = machine.compile(source).map_err(invalid)?;
        if let Some(import) = machine.unknown_import(&module) {
            return Err(WasmError::UnknownImport { import: shown(&import) });
        }
        check_exports(&module)?;
        let instance = machine.linker.instantiate_pre(&module).map_err(invalid)?;
        Ok(Self { announced, signer: signer.to_owned(), instance, running: AtomicU64::new(0) })
    }

    /// Checks that the module exports `name` as a function with the entry point signature.
    pub(super) fn check_function(&self, name: &str) -> Result<(), WasmError> {
        let Some(ExternType::Func(export)) = self.instance.module().get_export(name) else {
            return Err(WasmError::NoSuchFunction);
        };
        let (parameters, results): (Vec<_>, Vec<_>) = (export.params().collect(), export.results().collect());
        match (parameters.as_slice(), results.as_slice()) {
            ([ValType::I32, ValType::I32], [ValType::I64]) => Ok(()),
            _ => Err(WasmError::WrongSignature { found: shown(&format_signature(&parameters, &results)) }),
        }
    }

    /// Counts this version as running until the returned guard is dropped.
    pub(super) fn begin(self: Arc<Self>) -> Running {
        self.running.fetch_add(1, Ordering::Relaxed);
        Running(self)
    }

    pub(super) fn running(&self) -> u64 {
        self.running.load(Ordering::Relaxed)
    }

    pub(super) fn info(&self) -> VersionInfo {
        VersionInfo {
            version: self.announced.version.clone(),
            blake3: self.announced.blake3,
            bytes: self.announced.bytes,
            signer: self.signer.clone(),
            running: self.running(),
        }
    }
}

fn format_signature(parameters: &[ValType], results: &[ValType]) -> String {
    let list = |types: &[ValType]| types.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    format!("({}) -> {}", list(parameters), if results.is_empty() { "()".to_owned() } else { list(results) })
}

/// Checks the exports that every guest must have.
fn check_exports(module: &Module) -> Result<(), WasmError> {
    let missing = |export: &str| Err(WasmError::MissingExport { export: export.to_owned() });
    if !matches!(module.get_export(MEMORY), Some(ExternType::Memory(_))) {
        return missing("a memory as `memory`");
    }
    let has_function = |name: &str, parameters: &[&str], results: &[&str]| match module.get_export(name) {
        Some(ExternType::Func(export)) => {
            export.params().map(|export| export.to_string()).eq(parameters.iter().map(ToString::to_string))
                && export
                    .results()
                    .map(|export| export.to_string())
                    .eq(results.iter().map(ToString::to_string))
        }
        _ => false,
    };
    if !has_function(ALLOCATE, &["i32"], &["i32"]) {
        return missing("a function `phalanx_alloc` of type (i32) -> i32");
    }
    if module.get_export(INITIALIZE).is_some() && !has_function(INITIALIZE, &[], &[]) {
        return missing("`_initialize` as a function with no parameters and no results");
    }
    Ok(())
}

/// A guard that counts a module version as running.
#[derive(Debug)]
pub(super) struct Running(pub(super) Arc<Compiled>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}
