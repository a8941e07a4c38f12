//! Deploys WebAssembly modules to running workers and executes them.
//!
//! A caller pushes a module that is signed with a key in the worker's policy. A module's versions exist side
//! by side. One of them is the default, and one request rolls back to the previous default. A module's
//! function is called as a request or runs as a task.
//!
//! Nothing is allowed unless the application's [`WasmPolicy`] permits it. A guest (a running instance) has
//! its own memory and only the host functions that it was granted: no files, sockets, clock or environment.
//! Its memory, tables, time, fuel and output are all limited. The worker verifies the signature and then
//! compiles the module itself. It never loads code that a peer has compiled.
//!
//! # Example
//!
//! ```
//! use phalanx_drivers::wasm::{
//!     Entry, Grant, Signer, SignerKey, WasmCallError, WasmClient, WasmError, WasmHost, WasmLimits, WasmPolicy,
//!     WasmPolicyError,
//! };
//! use phalanx_jobs::{CallError, WorkerHandle};
//!
//! /// Creates the handler for `.job::<Wasm>(host(key)?)`. Anything that the policy does not allow is denied.
//! fn host(key: SignerKey) -> Result<WasmHost, WasmPolicyError> {
//!     let policy = WasmPolicy::kept_in("/var/lib/app/modules")
//!         .allow_signer("build machine", key)
//!         .grant(Grant::Log)
//!         .limits(WasmLimits { memory_bytes_max: 32 << 20, ..WasmLimits::default() });
//!     WasmHost::open(policy) // compiles the stored modules, which can be slow
//! }
//!
//! async fn ship(worker: WorkerHandle, signer: &Signer, bytes: Vec<u8>) -> Result<(), WasmCallError> {
//!     let wasm = WasmClient::new(worker);
//!     let module = signer.sign("resize", "2", bytes).map_err(CallError::Failed)?;
//!     wasm.push(&module).await?; // version 1 remains the default
//!     wasm.call(Entry::new("resize", "run").version("2"), "a trial").await?;
//!     wasm.switch("resize", "2").await?;
//!     match wasm.call(Entry::new("resize", "run"), "the real thing").await {
//!         Ok(returned) => println!("{} bytes by version {}", returned.output.len(), returned.version),
//!         Err(CallError::Failed(WasmError::Trapped { .. })) => drop(wasm.roll_back("resize", "2").await?),
//!         Err(error) => return Err(error),
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Module guarantees
//!
//! - Only signed modules are accepted: A module needs an Ed25519 signature by a key in the worker's policy. The
//!   signature covers its purpose and the module's name, version, hash and length, so it is valid for only one
//!   content under one name and version. The worker verifies it before receiving the module, and again at each
//!   startup.
//! - Pushes are atomic: A module is hashed, compiled, synced to disk and renamed into place before it can be
//!   called. An interrupted push leaves nothing behind. The content of a version never changes.
//! - Precompiled code is never loaded: The worker compiles each module itself, one at a time and in the
//!   background. It compiles the modules again after a restart.
//! - Switching versions is atomic: `switch` makes a version the default for all later calls. Calls in flight
//!   continue with their version. The worker remembers the last eight defaults, so that `roll_back` can return
//!   to the previous one.
//! - Execution time is limited: A guest has a fuel limit and a time limit for each *turn*, which is the work
//!   between two waits for a command. If the caller goes away or the deadline passes, the guest ends within
//!   tens of milliseconds. Guests run on threads for blocking work, so they do not delay other calls.
//! - Resource use is limited: `WasmLimits` limits memory, tables, input, output, events, log lines and
//!   key-value data. A guest that exceeds a limit ends with a typed error that names the limit.
//! - Guests are sandboxed: A guest can access only its own memory and the [host functions](#host-functions)
//!   that the policy grants. WASI is not available, so there are no files, sockets, clocks, random numbers or
//!   environment variables.
//!
//! Module signatures do not expire. Any caller with access to the worker can push, switch to or roll back to
//! any version that was ever signed, until you remove the signing key from the policy.
//!
//! Wasmtime installs signal handlers in the worker's process to catch traps (SIGSEGV, SIGILL and similar
//! signals). It forwards the signals that a guest did not cause.
//!
//! # Module exports
//!
//! You can write a module in any language that compiles to `wasm32-unknown-unknown` or a similar target. Each
//! call and each task runs in a new guest with fresh memory. The module provides these exports:
//!
//! - `memory` (memory): The module's single 32-bit memory.
//! - `phalanx_alloc` (`(length: i32) -> i32`): Allocates `length` bytes for the input and returns their
//!   address. It is called once, even for empty input.
//! - `_initialize` (`() -> ()`): Optional. It is called before any other function.
//! - any other name (`(at: i32, length: i32) -> i64`): A function that callers can invoke. It receives the
//!   input's address and length. It returns the output's address in the upper 32 bits and the output's length
//!   in the lower 32 bits.
//!
//! # Host functions
//!
//! A guest can import these functions from the module `phalanx`, if the worker's policy has the required
//! `Grant`. All parameters are `i32` values that are read as unsigned. `at` is an address in the guest's
//! memory, and `capacity` is the size of the buffer there. An address range outside the guest's memory ends the
//! guest.
//!
//! - `fail` (`(at, length)`, no grant): Ends the guest. The caller gets `WasmError::Failed` with these bytes.
//! - `log` (`(level, at, length)`, `Log`): Writes up to 512 bytes of UTF-8 to the worker's log. Level 0 is
//!   error, 1 is warning, 2 is info, and any other is debug.
//! - `emit` (`(at, length) -> i32`, `Emit`): Emits a task event.
//! - `command_wait` (`(time_ms) -> i32`, `Commands`): Waits for a command and returns its length. This starts a
//!   new turn, which resets the fuel and time limits.
//! - `command_read` (`(at, capacity) -> i32`, `Commands`): Copies up to `capacity` bytes of the command, and
//!   returns the command's length.
//! - `command_reply` (`(at, length) -> i32`, `Commands`): Responds to the command. A command gets no response
//!   if the guest calls `command_wait` again first.
//! - `kv_read` (`(key_at, key_length, at, capacity) -> i32`, `Data`): Copies up to `capacity` bytes of a key's
//!   value, and returns the value's length.
//! - `kv_write` (`(key_at, key_length, at, length) -> i32`, `Data`): Sets a key's value.
//! - `kv_delete` (`(key_at, key_length) -> i32`, `Data`): Deletes a key.
//!
//! All versions and guests of a module share the same key-value data. The data is lost when the worker's
//! process exits.
//!
//! A host function that does not return a length returns 0 on success. A negative result means that the call
//! had no effect:
//!
//! - −1: No command arrived in time, or the key does not exist.
//! - −2: The data is too large.
//! - −3: A limit on the number of events or on the stored data is reached.
//! - −4: The guest is not running as a task.
//! - −5: The task was asked to stop.
//!
//! This minimal module logs its input and returns it:
//!
//! ```wat
//! (module
//!   (import "phalanx" "log" (func $log (param i32 i32 i32)))
//!   (memory (export "memory") 1)
//!   (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 1024))
//!   (func (export "run") (param $at i32) (param $length i32) (result i64)
//!     (call $log (i32.const 2) (local.get $at) (local.get $length))
//!     ;; return the input unchanged
//!     (i64.or (i64.shl (i64.extend_i32_u (local.get $at)) (i64.const 32))
//!             (i64.extend_i32_u (local.get $length)))))
//! ```

mod catalogue;
mod class;
mod client;
mod compiled;
mod data;
mod directory;
mod error;
mod execution;
mod guest;
mod host;
mod invoke;
mod names;
mod policy;
mod push;
mod request;
mod runtime;
mod server;
mod signing;
mod stop;
mod store;
mod ticker;

pub use class::{
    Announced, Entry, ModuleInfo, Returned, VersionInfo, Wasm, WasmOutput, WasmReply, WasmRequest, WasmWork,
};
pub use client::{WasmCallError, WasmClient, WasmTask};
pub use error::{TEXT_BYTES_MAX, WasmError};
pub use names::NAME_BYTES_MAX;
pub use policy::{Grant, SIGNERS_MAX, WasmLimits, WasmPolicy, WasmPolicyError};
pub use server::WasmHost;
pub use signing::{KeyError, ModuleSignature, SignedModule, Signer, SignerKey};
