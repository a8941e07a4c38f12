#![cfg_attr(feature = "kv", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "kv"),
    doc = "Built-in job classes of Phalanx, each behind a feature; see the README."
)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, unused_imports, reason = "only the caller's side of the process driver is built")
)]

mod compat;
#[cfg(all(feature = "docker", unix))]
pub mod docker;
#[cfg(any(
    all(any(feature = "docker", feature = "files"), unix),
    all(feature = "process", target_os = "linux"),
    feature = "functions",
    feature = "wasm"
))]
mod explain;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod fault;
#[cfg(any(all(feature = "files", unix), feature = "kv", feature = "wasm"))]
mod file_lock;
#[cfg(all(feature = "files", unix))]
pub mod files;
#[cfg(feature = "functions")]
pub mod functions;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
pub mod health;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod items;
#[cfg(feature = "kv")]
pub mod kv;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod options;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod output;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
pub mod ports;
#[cfg(any(all(feature = "process", target_os = "linux"), feature = "kv", feature = "wasm"))]
mod private;
#[cfg(all(feature = "process", unix))]
pub mod process;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod secrets;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod task_variables;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod timeout;
#[cfg(all(unix, any(feature = "docker", feature = "process")))]
mod usage;
#[cfg(feature = "wasm")]
pub mod wasm;
