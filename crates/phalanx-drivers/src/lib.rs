#![cfg_attr(feature = "kv", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "kv"),
    doc = "Built-in job classes of Phalanx, each behind a feature; see the README."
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
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod fault;
#[cfg(all(feature = "files", unix))]
pub mod files;
#[cfg(feature = "functions")]
pub mod functions;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
pub mod health;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod items;
#[cfg(feature = "kv")]
pub mod kv;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod options;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod output;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
pub mod ports;
#[cfg(any(all(feature = "process", target_os = "linux"), feature = "kv", feature = "wasm"))]
mod private;
#[cfg(all(feature = "process", target_os = "linux"))]
pub mod process;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod secrets;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod task_variables;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod timeout;
#[cfg(any(all(feature = "docker", unix), all(feature = "process", target_os = "linux")))]
mod usage;
#[cfg(feature = "wasm")]
pub mod wasm;
