//! A worker's store of compiled modules, optionally persisted on disk.
//!
//! Changes are serialized and may wait for the disk. A call that starts during a change sees the previous
//! state.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;

use super::catalogue::{Bounds, Catalogue};
use super::class::{Announced, Entry, ModuleInfo, VersionInfo};
use super::compiled::{Compiled, Running};
use super::data::Data;
use super::directory::Directory;
use super::error::WasmError;
use super::policy::{WasmPolicy, WasmPolicyError};
use super::runtime::WasmRuntime;

/// A worker's modules and their key-value data.
#[derive(Debug)]
pub(super) struct Store {
    directory: Option<Directory>,
    /// The lock that makes changes to the store happen one at a time. It is held for a whole change, by a
    /// thread that is allowed to block.
    changing: Mutex<()>,
    /// The in-memory state. Locked only briefly, to read it or to commit a change.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    catalogue: Catalogue<Arc<Compiled>>,
    /// Each module's key-value data, created on first use and removed with the module.
    data: SortedMap<String, Arc<Data>>,
}

impl Store {
    /// Opens the policy's directory, if any, and compiles the stored modules that are still allowed. Blocks.
    pub(super) fn open(policy: &WasmPolicy, machine: &WasmRuntime) -> Result<Self, WasmPolicyError> {
        let limits = policy.limits;
        let mut catalogue = Catalogue::new(Bounds {
            modules_max: limits.modules_max,
            versions_max: limits.versions_max,
            bytes_max: limits.sources_bytes_max,
        });
        let directory = policy.directory.as_deref().map(Directory::open).transpose()?;
        if let (Some(directory), Some(path)) = (&directory, &policy.directory) {
            let unusable =
                |error: io::Error| WasmPolicyError::Folder { path: path.clone(), text: error.to_string() };
            for file in directory.names().map_err(unusable)? {
                if let Err(error) = load(policy, machine, directory, &file, &mut catalogue) {
                    tracing::warn!(file, %error, "cannot load a stored module; skipping it");
                }
            }
            catalogue.restore(directory.defaults());
        }
        let state = Mutex::new(State { catalogue, data: SortedMap::new() });
        Ok(Self { directory, changing: Mutex::new(()), state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the module version that `entry` refers to, and marks that version as running. Also returns the
    /// module's key-value data.
    pub(super) fn begin(&self, entry: &Entry) -> Result<(Running, Arc<Data>), WasmError> {
        let state = &mut *self.state();
        let compiled = state.catalogue.find(&entry.module, entry.version.as_deref())?;
        compiled.check_function(&entry.function)?;
        let data = match state.data.get(&entry.module) {
            Some(data) => data.clone(),
            None => state.data.entry(entry.module.clone()).or_default().clone(),
        };
        Ok((compiled.clone().begin(), data))
    }

    /// Lists all modules.
    pub(super) fn list(&self) -> Vec<ModuleInfo> {
        let state = self.state();
        let modules = state.catalogue.modules().map(|(name, module)| ModuleInfo {
            module: name.clone(),
            defaults: module.defaults.clone(),
            versions: module.versions.values().map(|version| version.value.info()).collect(),
        });
        modules.collect()
    }

    /// Checks a version before it is pushed. Returns its details if it is already stored, or `None` if it can
    /// be added.
    pub(super) fn check_push(&self, announced: &Announced) -> Result<Option<VersionInfo>, WasmError> {
        let state = self.state();
        match state.catalogue.version(&announced.module, &announced.version) {
            Some(stored) if stored.announced.blake3 == announced.blake3 => Ok(Some(stored.info())),
            Some(_) => Err(WasmError::VersionTaken),
            None => state.catalogue.check_capacity(&announced.module, announced.bytes).map(|()| None),
        }
    }

    /// Adds and persists a version. Blocks.
    pub(super) fn insert(&self, compiled: Compiled, source: &[u8]) -> Result<VersionInfo, WasmError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        // A concurrent push may have added the version already.
        if let Some(existing) = self.check_push(&compiled.announced)? {
            return Ok(existing);
        }
        let compiled = Arc::new(compiled);
        let announced = &compiled.announced;
        let (module, version) = (&announced.module, &announced.version);
        self.change(
            |catalogue| catalogue.insert(module, version, announced.bytes, compiled.clone()),
            |directory, catalogue| {
                directory.save(announced, source)?;
                directory.write_defaults(&catalogue.defaults()).inspect_err(|_| {
                    // A failed push must not appear at the next start.
                    let _ = directory.remove(module, version);
                })
            },
        )?;
        Ok(compiled.info())
    }

    /// Makes `version` the module's default version. This call blocks the current thread.
    pub(super) fn switch(&self, module: &str, version: &str) -> Result<(), WasmError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.change(
            |catalogue| catalogue.switch(module, version),
            |directory, catalogue| directory.write_defaults(&catalogue.defaults()),
        )
    }

    /// Restores the default version that preceded `from`. Blocks.
    pub(super) fn roll_back(&self, module: &str, from: &str) -> Result<String, WasmError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.change(
            |catalogue| catalogue.roll_back(module, from),
            |directory, catalogue| directory.write_defaults(&catalogue.defaults()),
        )
    }

    /// Removes a version. Blocks.
    pub(super) fn remove(&self, module: &str, version: &str) -> Result<(), WasmError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.change(
            |catalogue| catalogue.remove(module, version, |compiled| compiled.running()),
            |directory, catalogue| {
                directory.write_defaults(&catalogue.defaults())?;
                directory.remove(module, version)
            },
        )
    }

    /// Applies a change to a clone of the module catalogue, persists the clone, and then makes it the current
    /// catalogue. Module calls that start before this switch run to completion.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut Catalogue<Arc<Compiled>>) -> Result<T, WasmError>,
        write: impl FnOnce(&Directory, &Catalogue<Arc<Compiled>>) -> io::Result<()>,
    ) -> Result<T, WasmError> {
        let mut next = self.state().catalogue.clone();
        let changed = change(&mut next)?;
        if let Some(directory) = &self.directory {
            write(directory, &next).map_err(|error| WasmError::disk(&error))?;
        }
        let mut state = self.state();
        state.data.retain(|module, _| next.has_module(module));
        state.catalogue = next;
        Ok(changed)
    }
}

fn load(
    policy: &WasmPolicy,
    machine: &WasmRuntime,
    directory: &Directory,
    file: &str,
    catalogue: &mut Catalogue<Arc<Compiled>>,
) -> Result<(), WasmError> {
    let read = directory.module(file, policy.limits.module_bytes_max);
    let (announced, source) = read.map_err(|error| WasmError::disk(&error))?;
    let signer = policy.admit(&announced)?;
    catalogue.check_capacity(&announced.module, announced.bytes)?;
    let compiled = Arc::new(Compiled::new(machine, announced, signer, &source)?);
    let announced = &compiled.announced;
    catalogue.insert(&announced.module, &announced.version, announced.bytes, compiled.clone())
}

#[cfg(test)]
mod tests;
