//! Receives a module that is pushed to this worker.
//!
//! The steps are: verify the signature, check capacity, receive the bytes, verify their hash, compile, and
//! store. A caller without an allowed key therefore costs the worker at most one signature check, and an
//! interrupted push leaves nothing behind.

use std::time::Duration;

use phalanx_jobs::TaskContext;
use tokio::time::timeout;

use super::class::{Announced, VersionInfo, Wasm};
use super::compiled::Compiled;
use super::error::WasmError;
use super::server::WasmHost;

/// How long to wait for the next chunk of a module. This is longer than it takes to detect a lost link.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives, compiles and stores a module. Dropping the future leaves nothing behind, unless the write to
/// disk has started.
pub(super) async fn push(
    host: &WasmHost,
    cx: &TaskContext<Wasm>,
    announced: Announced,
) -> Result<VersionInfo, WasmError> {
    let signer = host.policy().admit(&announced)?.to_owned();
    if let Some(existing) = host.store().check_push(&announced)? {
        return Ok(existing);
    }
    let source = receive(cx, announced.bytes).await?;
    let (machine, store) = (host.machine().clone(), host.store().clone());
    let compile_time = machine.limits.compile_time;
    let time_ms = u64::try_from(compile_time.as_millis()).unwrap_or(u64::MAX);
    let compiling = async {
        // Compile one module at a time, because compilation occupies a core even after its caller has gone.
        let permit = host.compiles().acquire_owned().await.map_err(|_| WasmError::Stopped)?;
        let compiled = cx.blocking(move || {
            let _permit = permit;
            Compiled::new(&machine, announced, &signer, &source).map(|compiled| (compiled, source))
        });
        compiled.await.unwrap_or(Err(WasmError::Panicked))
    };
    let compiled = timeout(compile_time, compiling).await;
    let (compiled, source) = compiled.map_err(|_| WasmError::CompileTooSlow { time_ms })??;
    cx.blocking(move || store.insert(compiled, &source)).await.unwrap_or(Err(WasmError::Panicked))
}

/// Receives the module's bytes, up to the announced length.
async fn receive(cx: &TaskContext<Wasm>, bytes: u64) -> Result<Vec<u8>, WasmError> {
    let transfer = timeout(IDLE_TIMEOUT, cx.transfer()).await;
    let mut transfer = transfer.ok().flatten().ok_or(WasmError::Interrupted)?;
    let mut source = Vec::new();
    loop {
        let chunk = timeout(IDLE_TIMEOUT, transfer.next()).await.map_err(|_| WasmError::Interrupted)?;
        let Some(chunk) = chunk else { break };
        let chunk = chunk.map_err(|_| WasmError::Interrupted)?;
        // The announced length was already checked against the policy's limit.
        if (source.len() + chunk.len()) as u64 > bytes {
            return Err(WasmError::Corrupt);
        }
        source.extend_from_slice(&chunk);
    }
    Ok(source)
}
