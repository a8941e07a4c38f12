//! The catalogue of modules, their versions and their default versions.
//!
//! The catalogue performs no I/O, and each change is atomic. A persistent store applies a change to a clone,
//! writes it to disk, and then adopts the clone.

use std::collections::BTreeMap;

use phalanx_base::sorted::SortedMap;

use super::error::WasmError;

/// The number of default versions that a module's rollback history holds, including the current one. To
/// return to an older version, switch to it by name.
pub(super) const DEFAULTS_MAX: usize = 8;

/// The history of default versions for each module, with the current one last.
pub(super) type Defaults = BTreeMap<String, Vec<String>>;

/// The limits on the number of modules, versions and bytes in a worker's WebAssembly module catalogue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) modules_max: usize,
    pub(super) versions_max: usize,
    pub(super) bytes_max: u64,
}

/// All modules and their versions, with a value of type `T` for each version.
#[derive(Debug, Clone)]
pub(super) struct Catalogue<T> {
    bounds: Bounds,
    bytes: u64,
    modules: SortedMap<String, Module<T>>,
}

/// A module's versions and its history of default versions.
#[derive(Debug, Clone)]
pub(super) struct Module<T> {
    pub(super) versions: SortedMap<String, Version<T>>,
    pub(super) defaults: Vec<String>,
}

/// One version of a module, with its size in bytes.
#[derive(Debug, Clone)]
pub(super) struct Version<T> {
    bytes: u64,
    pub(super) value: T,
}

impl<T> Catalogue<T> {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self { bounds, bytes: 0, modules: SortedMap::new() }
    }

    pub(super) fn modules(&self) -> impl Iterator<Item = (&String, &Module<T>)> {
        self.modules.iter()
    }

    pub(super) fn has_module(&self, module: &str) -> bool {
        self.modules.contains_key(module)
    }

    /// Returns the value of this version of a module, if it exists.
    pub(super) fn version(&self, module: &str, version: &str) -> Option<&T> {
        Some(&self.modules.get(module)?.versions.get(version)?.value)
    }

    /// Returns the value of `version`, or of the module's default version for `None`.
    pub(super) fn find(&self, module: &str, version: Option<&str>) -> Result<&T, WasmError> {
        let module = self.modules.get(module).ok_or(WasmError::NoSuchModule)?;
        let version = match version {
            Some(version) => version,
            None => module.defaults.last().ok_or(WasmError::NoDefault)?,
        };
        module.versions.get(version).map(|version| &version.value).ok_or(WasmError::NoSuchVersion)
    }

    /// Checks that the limits allow one more version of this size.
    pub(super) fn check_capacity(&self, module: &str, bytes: u64) -> Result<(), WasmError> {
        let full = |cap: &str, max: u64| Err(WasmError::Full { cap: cap.to_owned(), max });
        let Bounds { modules_max, versions_max, bytes_max } = self.bounds;
        match self.modules.get(module) {
            None if self.modules.len() >= modules_max => full("modules_max", modules_max as u64),
            Some(module) if module.versions.len() >= versions_max => {
                full("versions_max", versions_max as u64)
            }
            _ if self.bytes.saturating_add(bytes) > bytes_max => full("sources_bytes_max", bytes_max),
            _ => Ok(()),
        }
    }

    /// Adds a new version. A module's first version becomes its default.
    pub(super) fn insert(
        &mut self,
        module: &str,
        version: &str,
        bytes: u64,
        value: T,
    ) -> Result<(), WasmError> {
        if self.version(module, version).is_some() {
            return Err(WasmError::VersionTaken);
        }
        self.check_capacity(module, bytes)?;
        self.bytes += bytes;
        let entry = self
            .modules
            .entry(module.to_owned())
            .or_insert_with(|| Module { versions: SortedMap::new(), defaults: vec![version.to_owned()] });
        entry.versions.insert(version.to_owned(), Version { bytes, value });
        Ok(())
    }

    /// Makes a version the module's default.
    pub(super) fn switch(&mut self, module: &str, version: &str) -> Result<(), WasmError> {
        let module = self.modules.get_mut(module).ok_or(WasmError::NoSuchModule)?;
        if !module.versions.contains_key(version) {
            return Err(WasmError::NoSuchVersion);
        }
        module.defaults.push(version.to_owned());
        module.prune_defaults();
        Ok(())
    }

    /// Restores the previous default version and returns its name. Fails unless `from` is the current
    /// default.
    pub(super) fn roll_back(&mut self, module: &str, from: &str) -> Result<String, WasmError> {
        let module = self.modules.get_mut(module).ok_or(WasmError::NoSuchModule)?;
        match module.defaults.as_slice() {
            [] => Err(WasmError::NoDefault),
            [.., current] if current != from => Err(WasmError::OtherDefault { version: current.clone() }),
            [_] => Err(WasmError::NothingBefore),
            [.., before, _] => {
                let before = before.clone();
                module.defaults.pop();
                Ok(before)
            }
        }
    }

    /// Removes a version. The default can be removed only if it is the last version, which removes the module
    /// too.
    pub(super) fn remove(
        &mut self,
        module: &str,
        version: &str,
        running: impl FnOnce(&T) -> u64,
    ) -> Result<(), WasmError> {
        let entry = self.modules.get_mut(module).ok_or(WasmError::NoSuchModule)?;
        let existing = entry.versions.get(version).ok_or(WasmError::NoSuchVersion)?;
        if entry.versions.len() > 1 && entry.defaults.last().is_some_and(|current| current == version) {
            return Err(WasmError::IsDefault);
        }
        let running = running(&existing.value);
        if running > 0 {
            return Err(WasmError::InUse { running });
        }
        // The version's size is included in `bytes`, so this cannot underflow.
        self.bytes -= existing.bytes;
        entry.versions.remove(version);
        entry.prune_defaults();
        if entry.versions.is_empty() {
            self.modules.remove(module);
        }
        Ok(())
    }

    pub(super) fn defaults(&self) -> Defaults {
        self.modules.iter().map(|(name, module)| (name.clone(), module.defaults.clone())).collect()
    }

    /// Restores persisted defaults, ignoring versions that no longer exist. A module with a single version
    /// and no default gets that version as its default.
    pub(super) fn restore(&mut self, mut defaults: Defaults) {
        for (name, module) in &mut self.modules {
            module.defaults = defaults.remove(name).unwrap_or_default();
            module.prune_defaults();
            if let (true, Some((only, _)), 1) =
                (module.defaults.is_empty(), module.versions.first_key_value(), module.versions.len())
            {
                module.defaults.push(only.clone());
            }
        }
    }
}

impl<T> Module<T> {
    /// Cleans up the history of the module's default versions. Drops versions that no longer exist and
    /// consecutive duplicates, and keeps only the most recent entries.
    fn prune_defaults(&mut self) {
        self.defaults.retain(|version| self.versions.contains_key(version));
        self.defaults.dedup();
        let excess = self.defaults.len().saturating_sub(DEFAULTS_MAX);
        self.defaults.drain(..excess);
    }
}

#[cfg(test)]
mod tests;
