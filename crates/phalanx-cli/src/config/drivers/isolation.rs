//! The settings that isolate the programs of a shared node.

use std::path::PathBuf;
use std::str::FromStr;

use super::AbsolutePath;
use crate::config::settings::Reader;

/// The keys whose paths hold the node's credentials or the data of its users.
const PRIVATE_KEYS: [&str; 9] = [
    "secret-file",
    "worker-credential-file",
    "invitation-file",
    "data-dir",
    "http-key",
    "mqtt-key",
    "drivers.data.folder",
    "drivers.docker.socket",
    "drivers.wasm.folder",
];

#[derive(Debug)]
#[cfg_attr(
    not(all(feature = "process", target_os = "linux")),
    allow(dead_code, reason = "no driver reads the settings")
)]
pub(crate) struct Isolation {
    pub(crate) is_required: bool,
    pub(crate) writable: Vec<PathBuf>,
    pub(crate) hidden: Vec<PathBuf>,
    pub(super) warnings: Vec<String>,
}

#[derive(PartialEq)]
enum Mode {
    Off,
    Auto,
    Required,
}

impl FromStr for Mode {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            "auto" => Ok(Self::Auto),
            "required" => Ok(Self::Required),
            _ => Err("unknown mode: use off, auto or required"),
        }
    }
}

pub(super) fn read(reader: &mut Reader<'_>) -> Option<Isolation> {
    let [writable, mut hidden] = ["drivers.process.writable", "drivers.process.hidden"]
        .map(|key| Vec::from_iter(reader.all::<AbsolutePath>(key).into_iter().map(|path| path.0)));
    let mode = reader.one::<Mode>("drivers.process.isolation")?;
    if mode == Mode::Off {
        if !hidden.is_empty() {
            let message = "paths are hidden only from isolated programs: set drivers.process.isolation";
            reader.add_error("drivers.process.hidden", message.to_owned());
        }
        return None;
    }
    let warnings = missing("writable", &writable).chain(missing("hidden", &hidden)).collect();
    // The readers of these keys report their errors.
    let mut quiet = Reader { layers: reader.layers, errors: Vec::new() };
    hidden.extend(PRIVATE_KEYS.into_iter().filter_map(|key| quiet.one::<PathBuf>(key)));
    // Hiding a file below /etc would keep running programs from reading a replaced /etc/resolv.conf.
    hidden.extend(reader.layers.file.clone().filter(|file| !file.starts_with("/etc")));
    Some(Isolation { is_required: mode == Mode::Required, writable, hidden, warnings })
}

/// Returns a warning for each path that does not exist.
fn missing(key: &str, paths: &[PathBuf]) -> impl Iterator<Item = String> {
    paths.iter().filter(|path| matches!(path.try_exists(), Ok(false))).map(move |path| {
        format!(
            "drivers.process.{key}: {} does not exist, so the entry has no effect; create it, or correct the \
             path (wildcards are not expanded)",
            path.display()
        )
    })
}
