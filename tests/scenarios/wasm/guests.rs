//! Test modules in the WebAssembly text format, and workers that run them.

use std::path::Path;

use phalanx::WorkerHandle;
use phalanx_drivers::wasm::{Grant, SignedModule, Signer, Wasm, WasmClient, WasmHost, WasmPolicy};
use tests::{Cluster, first};

/// The prelude of every test module: one page of memory, and an allocator that places the input at offset
/// 1,024.
const HEAD: &str = r#"(memory (export "memory") 1)
    (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 1024))"#;

/// Returns the signer whose modules the test workers accept.
pub(super) fn signer() -> Signer {
    Signer::from_seed(&[5; 32])
}

/// Compiles a module from its imports and its body, both in the text format.
pub(super) fn source(imports: &str, body: &str) -> Vec<u8> {
    wat::parse_str(format!("(module {imports} {HEAD} {body})")).unwrap()
}

/// Returns a module whose function `run` returns the module's name and version.
pub(super) fn greeting(module: &str, version: &str) -> SignedModule {
    let text = format!("{module} {version}");
    let body = format!(
        r#"(data (i32.const 16) "{text}")
        (func (export "run") (param i32 i32) (result i64) (i64.const {}))"#,
        (16_u64 << 32) + text.len() as u64
    );
    signer().sign(module, version, source("", &body)).unwrap()
}

/// Returns a module whose function `run` loops forever.
pub(super) fn endless() -> SignedModule {
    let body = r#"(func (export "run") (param i32 i32) (result i64) (loop (br 0)) unreachable)"#;
    signer().sign("endless", "1", source("", body)).unwrap()
}

/// Returns a policy that trusts [`signer`]. Modules are stored in `directory`, or in memory if it is `None`.
pub(super) fn policy(directory: Option<&Path>) -> WasmPolicy {
    let policy = directory.map_or_else(WasmPolicy::in_memory, WasmPolicy::kept_in);
    let grants = [Grant::Log, Grant::Emit, Grant::Commands, Grant::Data];
    grants.into_iter().fold(policy.allow_signer("scenarios", signer().key()), WasmPolicy::grant)
}

/// Starts a worker that runs WebAssembly modules. Retries while a previous worker still holds the directory's
/// lock.
pub(super) async fn add_worker(cluster: &mut Cluster, name: &str, policy: &WasmPolicy) {
    let host = first("the directory is unlocked", async || WasmHost::open(policy.clone()).ok()).await;
    let worker = cluster.worker_builder(name).job::<Wasm>(host).start().await.unwrap();
    cluster.adopt_worker(worker);
    cluster.settled().await;
}

/// Returns two clients for the worker: one through its owner, and one through another control node.
pub(super) fn both(cluster: &Cluster, worker: &str) -> [WasmClient; 2] {
    handles(cluster, worker).map(WasmClient::new)
}

pub(super) fn handles(cluster: &Cluster, worker: &str) -> [WorkerHandle; 2] {
    cluster.owner_and_non_owner(worker).map(|control| cluster.through(&control, worker))
}
