//! The policy for WebAssembly modules: trusted signers, resource limits and host functions. Everything is
//! denied by default.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::wire::PAYLOAD_BYTES_MAX;

use super::class::Announced;
use super::error::WasmError;
use super::names::{self, NAME_BYTES_MAX};
use super::signing::{SignerKey, unknown_key_error, verify};

/// The maximum number of signing keys in a policy. If more signers are needed, they should share a key.
pub const SIGNERS_MAX: usize = 64;

/// The highest value allowed for `module_bytes_max`. It is capped because a module is held in memory while it
/// is received.
const MODULE_BYTES_CEILING: u64 = 64 << 20;
/// The highest value allowed for `modules_max`. This limit and `VERSIONS_CEILING` together ensure that the
/// list of all modules fits in one message.
const MODULES_CEILING: usize = 128;
const VERSIONS_CEILING: usize = 16;
/// The upper bound for the size of an output, event or reply: one message minus its envelope.
const OUTPUT_CEILING: usize = PAYLOAD_BYTES_MAX - (4 << 10);

/// A group of host functions that a guest may import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grant {
    /// `log`: write to the worker's log.
    Log,
    /// `emit`: emit events from a task.
    Emit,
    /// `command_wait`, `command_read`, `command_reply`: handle commands sent to a task.
    Commands,
    /// `kv_read`, `kv_write`, `kv_delete`: access the module's key-value data, which lasts until the worker's
    /// process exits.
    Data,
}

/// The resource limits for WebAssembly modules and guests. A limit above its ceiling is reduced to the
/// ceiling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WasmLimits {
    /// The maximum size of a module in bytes, up to 64 MiB.
    pub module_bytes_max: u64,
    /// The maximum number of modules, up to 128.
    pub modules_max: usize,
    /// The maximum number of versions per module, up to 16.
    pub versions_max: usize,
    /// The maximum total size of all modules in bytes. Their compiled code is several times larger.
    pub sources_bytes_max: u64,
    /// The time limit for compiling a module. A module that takes longer is rejected, but its compilation
    /// continues in the background until it finishes.
    pub compile_time: Duration,
    /// The maximum number of concurrent pushes. Each holds its module in memory.
    pub pushes_max: usize,
    /// The maximum number of concurrent calls. Each occupies a thread.
    pub calls_max: usize,
    /// The maximum number of concurrent tasks. Each occupies a thread, even while it waits for a command.
    pub tasks_max: usize,
    /// The memory limit of one guest in bytes.
    pub memory_bytes_max: usize,
    /// The maximum number of elements per table. A guest can have up to four tables.
    pub table_elements_max: usize,
    /// The limit on the work that a guest may do in one turn, in units of fuel. One unit is about one
    /// instruction. A call is a single turn. In a task, each wait for a command starts a new turn.
    pub fuel_max: u64,
    /// The time limit for one turn of a module's code. A turn is either a whole call, or the part of a task's
    /// execution between two waits for a command.
    pub turn_time: Duration,
    /// The total time limit of a task, including its waiting.
    pub task_time: Duration,
    /// The maximum size of an output, event or command reply in bytes, up to 1 MiB minus 4 KiB.
    pub output_bytes_max: usize,
    /// The maximum number of events that a task emits per second.
    pub events_per_second_max: u32,
    /// The maximum number of lines that a guest logs per second. Further lines are dropped.
    pub log_lines_per_second_max: u32,
    /// The maximum total size of a module's keys and values in bytes.
    pub data_bytes_max: usize,
    /// The maximum number of keys in a module's key-value data.
    pub data_keys_max: usize,
}

impl Default for WasmLimits {
    /// Returns limits suited to small modules: 4 MiB per module, 64 MiB in total, 16 MiB of memory per guest,
    /// 500 ms per turn, and one hour per task.
    fn default() -> Self {
        Self {
            module_bytes_max: 4 << 20,
            modules_max: 32,
            versions_max: 8,
            sources_bytes_max: 64 << 20,
            compile_time: Duration::from_secs(30),
            pushes_max: 2,
            calls_max: 8,
            tasks_max: 8,
            memory_bytes_max: 16 << 20,
            table_elements_max: 10_000,
            fuel_max: 1_000_000_000,
            turn_time: Duration::from_millis(500),
            task_time: Duration::from_secs(60 * 60),
            output_bytes_max: 256 << 10,
            events_per_second_max: 1_000,
            log_lines_per_second_max: 100,
            data_bytes_max: 256 << 10,
            data_keys_max: 256,
        }
    }
}

impl WasmLimits {
    fn within_ceilings(self) -> Self {
        Self {
            module_bytes_max: self.module_bytes_max.min(MODULE_BYTES_CEILING),
            modules_max: self.modules_max.min(MODULES_CEILING),
            versions_max: self.versions_max.min(VERSIONS_CEILING),
            output_bytes_max: self.output_bytes_max.min(OUTPUT_CEILING),
            ..self
        }
    }
}

/// An error in a [`WasmPolicy`] or in setting up the host for it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WasmPolicyError {
    /// No signing key is allowed, so no module could be pushed.
    #[error("the policy has no signing key: allow at least one signer")]
    NoSigner,
    /// There are more than [`SIGNERS_MAX`] keys.
    #[error("the policy has more than {SIGNERS_MAX} signing keys")]
    TooManySigners,
    /// The name of a signer is too long.
    #[error("the signer name {0:?} is longer than {NAME_BYTES_MAX} bytes")]
    SignerName(String),
    /// The module directory cannot be used.
    #[error("cannot use the module directory {path:?}: {text}")]
    Folder {
        /// The path of the directory.
        path: PathBuf,
        /// The operating system's error message.
        text: String,
    },
    /// Another worker is using the module directory.
    #[error("another worker is using the module directory {path:?}: give each worker its own")]
    FolderInUse {
        /// The path of the directory.
        path: PathBuf,
    },
    /// The compiler does not work on this machine.
    #[error("WebAssembly cannot be compiled on this machine: {0}")]
    Compiler(String),
}

/// The signers, host functions and limits that a worker allows for WebAssembly modules. Start with
/// [`WasmPolicy::in_memory`] or [`WasmPolicy::kept_in`], which allow nothing.
#[derive(Debug, Clone)]
pub struct WasmPolicy {
    pub(super) directory: Option<PathBuf>,
    pub(super) limits: WasmLimits,
    pub(super) grants: BTreeSet<Grant>,
    signers: SortedMap<SignerKey, String>,
}

impl WasmPolicy {
    /// Creates a policy whose modules are held in memory and lost when the worker's process exits.
    #[must_use]
    pub fn in_memory() -> Self {
        Self {
            directory: None,
            limits: WasmLimits::default(),
            grants: BTreeSet::new(),
            signers: SortedMap::new(),
        }
    }

    /// Creates a policy whose modules are persisted in a dedicated directory, which is created if necessary.
    /// They are verified and compiled again at each start.
    #[must_use]
    pub fn kept_in(folder: impl Into<PathBuf>) -> Self {
        Self { directory: Some(folder.into()), ..Self::in_memory() }
    }

    /// Accepts modules signed with this key. `name` identifies the signer in listings.
    #[must_use]
    pub fn allow_signer(mut self, name: &str, key: SignerKey) -> Self {
        self.signers.insert(key, name.to_owned());
        self
    }

    /// Allows guests to import a group of host functions.
    #[must_use]
    pub fn grant(mut self, grant: Grant) -> Self {
        self.grants.insert(grant);
        self
    }

    /// Sets the resource limits. Default: [`WasmLimits::default`].
    #[must_use]
    pub fn limits(mut self, limits: WasmLimits) -> Self {
        self.limits = limits.within_ceilings();
        self
    }

    /// Validates the policy's signers.
    pub(super) fn check(&self) -> Result<(), WasmPolicyError> {
        match self.signers.values().find(|name| name.len() > NAME_BYTES_MAX) {
            Some(name) => Err(WasmPolicyError::SignerName(names::shown(name))),
            None if self.signers.is_empty() => Err(WasmPolicyError::NoSigner),
            None if self.signers.len() > SIGNERS_MAX => Err(WasmPolicyError::TooManySigners),
            None => Ok(()),
        }
    }

    /// Checks a module's signature, names and size, and returns the signer's name. Needs only the metadata,
    /// not the module's bytes.
    pub(super) fn admit(&self, announced: &Announced) -> Result<&str, WasmError> {
        let signature = announced.signature.as_ref().ok_or(WasmError::NotSigned)?;
        let signer = self.signers.get(&signature.key).ok_or_else(|| unknown_key_error(&signature.key))?;
        verify(announced, signature)?;
        names::check(&announced.module, &announced.version)?;
        let bytes_max = self.limits.module_bytes_max;
        if announced.bytes > bytes_max {
            return Err(WasmError::TooLarge { bytes: announced.bytes, bytes_max });
        }
        Ok(signer)
    }
}

#[cfg(test)]
mod tests {
    use super::super::signing::{SignedModule, Signer};
    use super::*;

    #[test]
    fn only_modules_signed_by_known_key_are_admitted() {
        let (known, unknown) = (Signer::from_seed(&[1; 32]), Signer::from_seed(&[2; 32]));
        let limits = WasmLimits { module_bytes_max: 8, ..WasmLimits::default() };
        let policy = WasmPolicy::in_memory().allow_signer("build", known.key()).limits(limits);
        let admit = |module: &SignedModule| policy.admit(&module.announced).map(str::to_owned);
        assert_eq!(admit(&known.sign("a", "1", "12345678").unwrap()), Ok("build".to_owned()));
        let unsigned = SignedModule::unsigned("a", "1", "1234").unwrap();
        assert_eq!(admit(&unsigned), Err(WasmError::NotSigned));
        let key = unknown.key().to_string();
        assert_eq!(admit(&unknown.sign("a", "1", "").unwrap()), Err(WasmError::UnknownKey { key }));
        let large = known.sign("a", "1", "123456789").unwrap();
        assert_eq!(admit(&large), Err(WasmError::TooLarge { bytes: 9, bytes_max: 8 }));
        // A signature from another key that claims to be from the known key.
        let mut forged = unknown.sign("a", "1", "").unwrap();
        forged.announced.signature.as_mut().unwrap().key = known.key();
        assert_eq!(admit(&forged), Err(WasmError::BadSignature));
        assert!(matches!(known.sign("../a", "1", ""), Err(WasmError::Name { .. })));
    }

    #[test]
    fn invalid_signers_are_rejected() {
        assert_eq!(WasmPolicy::in_memory().check(), Err(WasmPolicyError::NoSigner));
        let key = Signer::from_seed(&[1; 32]).key();
        let long = WasmPolicy::in_memory().allow_signer(&"n".repeat(65), key);
        assert!(matches!(long.check(), Err(WasmPolicyError::SignerName(_))));
        let seeds = (0..=SIGNERS_MAX).map(|seed| Signer::from_seed(&[u8::try_from(seed).unwrap(); 32]).key());
        let many = seeds.fold(WasmPolicy::in_memory(), |policy, key| policy.allow_signer("", key));
        assert_eq!(many.check(), Err(WasmPolicyError::TooManySigners));
    }
}
