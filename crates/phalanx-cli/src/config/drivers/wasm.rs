//! The WebAssembly driver's settings, which define the modules that callers may deploy to a running node.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use super::super::settings::Reader;
use crate::size::Size;

/// Settings of the WebAssembly driver.
#[derive(Debug)]
#[cfg_attr(not(feature = "wasm"), allow(dead_code, reason = "no driver reads the settings"))]
pub(crate) struct Wasm {
    /// The trusted signers, each a name and a hexadecimal public key.
    pub(crate) signers: Vec<(String, String)>,
    /// The directory in which modules are stored. Without it, modules are lost when the agent exits.
    pub(crate) directory: Option<PathBuf>,
    pub(crate) grants: Vec<Grant>,
    pub(crate) module_bytes_max: u64,
    pub(crate) modules_max: usize,
    pub(crate) memory_bytes_max: u64,
    pub(crate) turn_time: Duration,
    pub(crate) task_time: Duration,
    pub(crate) calls_max: usize,
    pub(crate) tasks_max: usize,
}

/// A host capability that WebAssembly modules may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grant {
    Log,
    Emit,
    Commands,
    Data,
}

impl FromStr for Grant {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "log" => Ok(Self::Log),
            "emit" => Ok(Self::Emit),
            "commands" => Ok(Self::Commands),
            "data" => Ok(Self::Data),
            _ => Err("unknown grant: use log, emit, commands or data"),
        }
    }
}

/// The name and public key of a signer whose modules are accepted.
struct Signer(String, String);

impl FromStr for Signer {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, key) = text.split_once('=').ok_or("invalid signer: use NAME=KEY")?;
        let is_key = key.len() == 64 && key.bytes().all(|digit| digit.is_ascii_hexdigit());
        match (name.is_empty(), is_key) {
            (true, _) => Err("missing signer name: use NAME=KEY"),
            (_, false) => {
                Err("invalid public key: use the 64 hexadecimal digits that `phalanx class keygen` prints")
            }
            (false, true) => Ok(Self(name.to_owned(), key.to_owned())),
        }
    }
}

/// Reads the WebAssembly driver's settings. Returns `None` if no signer is configured.
pub(super) fn read(reader: &mut Reader<'_>, data_dir: Option<&Path>) -> Option<Wasm> {
    let signers = reader.all::<Signer>("drivers.wasm.signers");
    let directory = reader.one::<PathBuf>("drivers.wasm.folder");
    let wasm = Wasm {
        directory: directory.or_else(|| Some(data_dir?.join("modules"))),
        grants: reader.all("drivers.wasm.grants"),
        module_bytes_max: reader.one_or("drivers.wasm.module-bytes-max", Size(0)).0,
        modules_max: reader.one_or("drivers.wasm.modules-max", 0),
        memory_bytes_max: reader.one_or("drivers.wasm.memory-max", Size(0)).0,
        turn_time: reader.duration("drivers.wasm.turn-time"),
        task_time: reader.duration("drivers.wasm.task-time"),
        calls_max: reader.one_or("drivers.wasm.calls-max", 0),
        tasks_max: reader.one_or("drivers.wasm.tasks-max", 0),
        signers: signers.into_iter().map(|Signer(name, key)| (name, key)).collect(),
    };
    (!wasm.signers.is_empty()).then_some(wasm)
}
