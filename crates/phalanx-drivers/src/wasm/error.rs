//! The errors of the WebAssembly driver.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::names::shortened;

/// The maximum length in bytes of compiler or guest text included in an error.
pub const TEXT_BYTES_MAX: usize = 512;

/// An error from managing a module or running a function.
///
/// The variants listed before [`WasmError::OutOfFuel`] mean that nothing has run or changed. `OutOfFuel` and
/// all later variants mean that the guest has started. Any data that it wrote and any events that it emitted
/// remain in effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WasmError {
    /// The module has no signature.
    #[error("the module is not signed: sign it with a key that the worker's policy allows")]
    NotSigned,
    /// The worker's policy does not allow the signing key.
    #[error(
        "the worker's policy does not allow the key {key}: sign with another key, or add this one to \
         the policy"
    )]
    UnknownKey {
        /// The public key in hexadecimal.
        key: String,
    },
    /// The signature does not match the key or the module's name, version, hash and length.
    #[error("the signature does not match the module, its version or the key: sign it again")]
    BadSignature,
    /// A module or version name is invalid.
    #[error(
        "invalid name {name:?}: use 1 to 64 characters from a-z and 0-9; `.`, `-`, `_` and `+` are \
         allowed except at the start or end"
    )]
    Name {
        /// The invalid name, possibly truncated.
        name: String,
    },
    /// The module is too large.
    #[error(
        "the module ({bytes} bytes) exceeds the limit of {bytes_max} bytes: strip it, or raise \
         `module_bytes_max`"
    )]
    TooLarge {
        /// The module's size in bytes.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
    /// Storing the version would exceed one of the worker's limits.
    #[error("the module would exceed the worker's {cap} of {max}: remove versions, or raise the limit")]
    Full {
        /// The name of the limit.
        cap: String,
        /// The value of the limit.
        max: u64,
    },
    /// This version already exists with different content.
    #[error(
        "this version already exists on the worker with different content: choose another version, or \
         remove the existing one"
    )]
    VersionTaken,
    /// The upload of the WebAssembly module was interrupted or never started.
    #[error("the module's transfer was interrupted: push it again")]
    Interrupted,
    /// The received bytes do not match the announced length or hash.
    #[error("the received module does not match its signed hash and length: push it again")]
    Corrupt,
    /// The bytes are not a module that the worker can run.
    #[error("invalid module: {text}")]
    InvalidModule {
        /// The compiler's error message.
        text: String,
    },
    /// The module imports a host function that does not exist or was not granted.
    #[error(
        "the module imports {import}, which the worker does not provide: remove the import, or grant it \
         in the worker's policy"
    )]
    UnknownImport {
        /// The import's module and name.
        import: String,
    },
    /// The module lacks an export that the host requires.
    #[error("the module does not export {export}")]
    MissingExport {
        /// A description of the missing export and its type.
        export: String,
    },
    /// Compiling the module took too long.
    #[error("the module did not compile within {time_ms} ms: make it smaller, or raise `compile_time`")]
    CompileTooSlow {
        /// The time limit in milliseconds.
        time_ms: u64,
    },
    /// A disk operation on the worker failed.
    #[error("disk error on the worker: {text}")]
    Disk {
        /// The operating system's error message.
        text: String,
    },
    /// The worker has no module with this name.
    #[error("the worker has no module with that name: push it")]
    NoSuchModule,
    /// The worker does not have this version of the module.
    #[error("the worker has no such version of the module: push it")]
    NoSuchVersion,
    /// The module has no default version.
    #[error("the module has no default version: specify a version, or switch to one")]
    NoDefault,
    /// The current default is not the version that the rollback expected.
    #[error("the current default is {version}, so nothing was rolled back")]
    OtherDefault {
        /// The current default version.
        version: String,
    },
    /// The module has no previous default to roll back to.
    #[error("the module has no previous default version: switch to a version by name")]
    NothingBefore,
    /// The version cannot be removed, because it is the default and other versions exist.
    #[error("cannot remove the default version: switch to another one first")]
    IsDefault,
    /// The version cannot be removed, because it is running.
    #[error("the version is in use (running calls and tasks: {running}): wait for them to end, or stop them")]
    InUse {
        /// The number of calls and tasks running this version.
        running: u64,
    },
    /// The module exports no function with this name.
    #[error("the module exports no function with that name")]
    NoSuchFunction,
    /// The function's type is not `(i32, i32) -> i64`.
    #[error("the function has type {found}, but (i32, i32) -> i64 is required")]
    WrongSignature {
        /// The function's actual type.
        found: String,
    },
    /// The worker already runs the maximum number of calls, tasks or pushes.
    #[error(
        "the worker has reached its limit of concurrent operations of this kind ({running_max}): try \
         again later"
    )]
    Busy {
        /// The concurrency limit.
        running_max: u64,
    },
    /// The guest ran out of fuel.
    #[error("the function ran out of fuel (limit: {fuel_max}): make it do less, or raise `fuel_max`")]
    OutOfFuel {
        /// The fuel limit of one call, or of a task's execution between two waits for a command.
        fuel_max: u64,
    },
    /// The guest exceeded its time limit.
    #[error(
        "the function did not finish within {time_ms} ms: make it do less, or raise its time limit in \
         the policy"
    )]
    TimedOut {
        /// The time limit in milliseconds.
        time_ms: u64,
    },
    /// The guest tried to exceed its memory limit.
    #[error(
        "the function needs more than {bytes_max} bytes of memory: make it use less, or raise \
         `memory_bytes_max`"
    )]
    OutOfMemory {
        /// The memory limit in bytes.
        bytes_max: u64,
    },
    /// The guest tried to exceed its table size limit.
    #[error("the function needs a table of more than {elements_max} elements: raise `table_elements_max`")]
    TableTooLarge {
        /// The maximum number of table elements.
        elements_max: u64,
    },
    /// The guest caused a WebAssembly trap.
    #[error("the function trapped: {text}")]
    Trapped {
        /// The description of the trap.
        text: String,
    },
    /// The guest passed a range that is outside its memory.
    #[error("the function's {what} is outside its memory (address {at}, length {bytes})")]
    OutOfBounds {
        /// The purpose of the range, such as `input` or `output`.
        what: String,
        /// The start address of the range.
        at: u32,
        /// The length of the range in bytes.
        bytes: u32,
    },
    /// The guest's output is too large.
    #[error("the function's output ({bytes} bytes) exceeds the limit of {bytes_max} bytes")]
    OutputTooLarge {
        /// The output's size in bytes.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
    /// The guest reported a failure with these bytes.
    #[error("the function failed: {}", shortened(&String::from_utf8_lossy(.0), TEXT_BYTES_MAX))]
    Failed(Bytes),
    /// The guest was stopped because its caller is no longer waiting.
    #[error("stopped because the caller is no longer waiting")]
    Stopped,
    /// The worker's host code panicked.
    #[error("the worker's WebAssembly host panicked")]
    Panicked,
}

impl WasmError {
    pub(super) fn invalid(error: &wasmtime::Error) -> Self {
        Self::InvalidModule { text: shortened(&format!("{error:#}"), TEXT_BYTES_MAX).to_owned() }
    }

    pub(super) fn disk(error: &std::io::Error) -> Self {
        Self::Disk { text: shortened(&error.to_string(), TEXT_BYTES_MAX).to_owned() }
    }
}
