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
