//! The driver settings, which define what callers may do on a node. Everything is denied unless the
//! configuration allows it.
//!
//! The settings are plain values that do not depend on the enabled features. `agent/jobs.rs` builds the
//! drivers from them.

mod docker;
mod isolation;
mod variable;
mod wasm;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;

use super::settings::Reader;
use crate::size::Size;
pub(crate) use docker::Docker;
use isolation::Isolation;
use variable::Variable;
#[cfg(feature = "wasm")]
pub(crate) use wasm::Grant;
pub(crate) use wasm::Wasm;

/// The hard limit on the size of a key-value entry's value, regardless of the configuration.
#[cfg(feature = "kv")]
const VALUE_BYTES_MAX: u64 = phalanx_drivers::kv::VALUE_BYTES_CEILING as u64;
#[cfg(not(feature = "kv"))]
const VALUE_BYTES_MAX: u64 = u64::MAX;

/// The settings of a node's drivers. Each is `None` unless the configuration enables that driver.
#[derive(Debug, Default)]
#[cfg_attr(
    not(all(
        feature = "kv",
        feature = "files",
        feature = "process",
        feature = "docker",
        feature = "wasm",
        target_os = "linux"
    )),
    allow(dead_code, reason = "a build without a driver does not read its settings")
)]
pub(crate) struct Drivers {
    pub(crate) data: Option<Data>,
    pub(crate) kv: Option<Kv>,
    pub(crate) files: Option<Files>,
    pub(crate) process: Option<Process>,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) docker: Option<Docker>,
    pub(crate) wasm: Option<Wasm>,
    /// The S3 endpoints that the worker may contact.
    pub(crate) s3: Vec<String>,
    pub(crate) port_range: Option<std::ops::RangeInclusive<u16>>,
}

/// Settings of the replica store for replicated object storage.
#[derive(Debug)]
pub(crate) struct Data {
    pub(crate) directory: PathBuf,
    pub(crate) bytes_max: u64,
}

/// Settings of the key-value store.
#[derive(Debug)]
#[cfg_attr(not(feature = "kv"), allow(dead_code, reason = "no driver reads the settings"))]
pub(crate) struct Kv {
    pub(crate) keys_max: usize,
    pub(crate) value_bytes_max: u64,
    pub(crate) bytes_max: u64,
}

/// Settings of the file transfer driver.
#[derive(Debug)]
#[cfg_attr(not(feature = "files"), allow(dead_code, reason = "no driver reads the settings"))]
pub(crate) struct Files {
    pub(crate) roots: SortedMap<String, (PathBuf, Access)>,
    pub(crate) file_bytes_max: Option<u64>,
    pub(crate) transfers_max: usize,
}

/// The access that callers have to a directory or volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    ReadWrite,
}

/// Settings of the process driver.
#[derive(Debug)]
#[cfg_attr(
    not(all(feature = "process", target_os = "linux")),
    allow(dead_code, reason = "no driver reads the settings")
)]
pub(crate) struct Process {
    pub(crate) programs: Vec<String>,
    pub(crate) roots: Vec<PathBuf>,
    pub(crate) logs: PathBuf,
    pub(crate) programs_max: u32,
    pub(crate) log_bytes_max: u64,
    pub(crate) logs_bytes_max: u64,
    pub(crate) memory_bytes_max: Option<u64>,
    pub(crate) processes_max: Option<u64>,
    pub(crate) cpu_percent_max: Option<u32>,
    pub(crate) cpu_seconds_max: Option<u64>,
    pub(crate) open_files_max: Option<u64>,
    pub(crate) keeps: bool,
    pub(crate) runs_uploads: bool,
    pub(crate) item_bytes_max: u64,
    pub(crate) user: Option<String>,
    pub(crate) no_new_privileges: bool,
    pub(crate) environment_allowed: Vec<Variable>,
    pub(crate) cgroup: Option<PathBuf>,
    /// The interpreter of the Python class, which may be enabled without any `programs`.
    pub(crate) python: Option<String>,
    pub(crate) uv: Option<PathBuf>,
    pub(crate) python_cache_bytes_max: u64,
    pub(crate) python_idle_timeout: std::time::Duration,
    /// Set if the node runs any program for its own user. No configuration key enables this.
    pub(crate) shell: Option<Shell>,
}

/// The working directory of a node that runs programs as its user's shell would.
#[derive(Debug)]
#[cfg_attr(
    not(all(feature = "process", target_os = "linux")),
    allow(dead_code, reason = "no driver reads the settings")
)]
pub(crate) struct Shell {
    pub(crate) directory: PathBuf,
    /// Whether batch items start in the directory too, and not only tasks.
    pub(crate) hosts_items: bool,
    /// Selects the environment variables that programs inherit.
    pub(crate) inherits: fn(&str) -> bool,
}

/// A directory for file transfers, and the name by which callers refer to it.
struct Root {
    name: String,
    directory: PathBuf,
}

impl FromStr for Root {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, directory) =
            text.split_once('=').ok_or("invalid root: use NAME=PATH, such as logs=/var/log/app")?;
        // The name is the first component in `NODE:NAME/PATH`, and follows the rules for node names.
        if NodeId::new(name).is_err() {
            return Err("invalid root name: use 1 to 64 of the characters a-z, A-Z, 0-9, '.', '_' and '-'");
        }
        match Path::new(directory).is_absolute() {
            true => Ok(Self { name: name.to_owned(), directory: directory.into() }),
            false => Err("the directory of a root must be an absolute path"),
        }
    }
}

/// A path that is validated to be absolute.
struct AbsolutePath(PathBuf);

impl FromStr for AbsolutePath {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = PathBuf::from(text);
        if path.is_absolute() { Ok(Self(path)) } else { Err("not an absolute path: start it with /") }
    }
}

impl Drivers {
    /// Returns warnings about driver settings that are valid but probably unintended. `holds_secret` is
    /// whether the node has the cluster's secret.
    pub(crate) fn warnings(&self, holds_secret: bool) -> Vec<String> {
        let process = self.process.iter().flat_map(|process| process.warnings(holds_secret));
        let isolation = self.isolation.iter().flat_map(|isolation| isolation.warnings.clone());
        process.chain(isolation).chain(self.kv.iter().filter_map(Kv::warning)).collect()
    }

    /// Reads the settings of all drivers.
    pub(super) fn read(reader: &mut Reader<'_>, data_dir: Option<&Path>, cores: u32) -> Self {
        let drivers = Self {
            data: data(reader),
            kv: kv(reader),
            files: files(reader),
            process: process(reader, data_dir, cores),
            isolation: isolation::read(reader),
            docker: docker::read(reader, cores),
            wasm: wasm::read(reader, data_dir),
            s3: reader.all("drivers.s3.endpoints"),
            port_range: reader.one::<docker::PortRange>("drivers.port-range").map(|range| range.0),
        };

        if drivers.process.is_some()
            && let Err(why) = crate::features::require_programs()
        {
            reader.add_error("drivers.process", why);
        }
        for (is_given, is_built, name) in [
            (drivers.kv.is_some(), cfg!(feature = "kv"), "kv"),
            (drivers.files.is_some(), cfg!(feature = "files"), "files"),
            (!drivers.s3.is_empty(), cfg!(feature = "s3"), "s3"),
            (drivers.docker.is_some(), cfg!(feature = "docker"), "docker"),
            (drivers.wasm.is_some(), cfg!(feature = "wasm"), "wasm"),
        ] {
            if is_given && !is_built {
                reader.add_error(&format!("drivers.{name}"), crate::features::missing(name));
            }
        }
        drivers
    }
}

impl Process {
    /// Returns warnings about process driver settings that are valid but probably unintended.
    fn warnings(&self, holds_secret: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        let is_root = self.user.as_deref().is_some_and(|user| user == "root" || user.starts_with("0:"));
        if holds_secret && (self.user.is_none() || is_root) {
            warnings.push(
                "programs run as a user who can read the cluster's secret: set drivers.process.user, or \
                 give a worker worker-credential-file instead of the secret"
                    .to_owned(),
            );
        }
        let redundant = self.environment_allowed.iter().filter(|variable| variable.is_redundant());
        warnings.extend(redundant.map(|Variable(name)| {
            format!(
                "drivers.process.environment-allowed lists {name}, which callers can set anyway; the \
                 list does not block other environment variables"
            )
        }));
        // Each running program may fill its log, so the total log limit also caps the number of programs.
        let running = self.logs_bytes_max / self.log_bytes_max.max(1);
        if running < u64::from(self.programs_max) {
            let (limit, per_program) = (self.programs_max, Size(self.log_bytes_max));
            let needed = Size(self.log_bytes_max.saturating_mul(limit.into()));
            warnings.push(format!(
                "drivers.process.programs-max is {limit}, but only {running} programs can run \
                 concurrently, because each needs {per_program} of logs-bytes-max; raise that to \
                 {needed}, or lower log-bytes-max"
            ));
        }
        warnings
    }
}

impl Kv {
    /// Returns a warning if `value-bytes-max` has no effect, because another limit already rejects values of
    /// that size.
    #[cfg_attr(not(feature = "kv"), allow(clippy::unnecessary_min_or_max, reason = "no driver sets a limit"))]
    fn warning(&self) -> Option<String> {
        let limit = VALUE_BYTES_MAX.min(self.bytes_max);
        (self.value_bytes_max > limit).then(|| {
            let (given, limit) = (Size(self.value_bytes_max), Size(limit));
            format!(
                "drivers.kv.value-bytes-max is {given}, but other limits reject values larger than \
                 {limit}: lower it"
            )
        })
    }
}

fn data(reader: &mut Reader<'_>) -> Option<Data> {
    let directory = reader.one::<AbsolutePath>("drivers.data.folder").map(|path| path.0);
    let bytes_max = reader.one::<Size>("drivers.data.bytes-max").map(|size| size.0);
    // A key that is set but invalid already has an error, and must not be reported as missing.
    let is_unset = |name| reader.layers.given(name).is_none();
    match (directory, bytes_max) {
        (Some(directory), Some(bytes_max)) => Some(Data { directory, bytes_max }),
        (Some(_), None) if is_unset("drivers.data.bytes-max") => {
            let message = "drivers.data.bytes-max is not set: specify how much disk space replicas may use, such \
                 as 100GiB";
            reader.add_error("drivers.data.bytes-max", message.to_owned());
            None
        }
        (None, Some(_)) if is_unset("drivers.data.folder") => {
            reader.add_error(
                "drivers.data.folder",
                "drivers.data.bytes-max is set without drivers.data.directory".to_owned(),
            );
            None
        }
        _ => None,
    }
}

fn kv(reader: &mut Reader<'_>) -> Option<Kv> {
    let enabled = reader.one_or("drivers.kv.enabled", false);
    let kv = Kv {
        keys_max: reader.one_or("drivers.kv.keys-max", 0),
        value_bytes_max: reader.one_or("drivers.kv.value-bytes-max", Size(0)).0,
        bytes_max: reader.one_or("drivers.kv.bytes-max", Size(0)).0,
    };
    enabled.then_some(kv)
}

fn files(reader: &mut Reader<'_>) -> Option<Files> {
    let mut roots = SortedMap::new();
    for (key, access) in [
        ("drivers.files.read", Access::Read),
        ("drivers.files.write", Access::Write),
        ("drivers.files.read-write", Access::ReadWrite),
    ] {
        for Root { name, directory } in reader.all::<Root>(key) {
            if roots.insert(name.clone(), (directory, access)).is_some() {
                let message = format!("the root {name:?} is defined twice: rename one of them");
                reader.add_error(key, message);
            }
        }
    }
    let files = Files {
        file_bytes_max: reader.one::<Size>("drivers.files.file-bytes-max").map(|size| size.0),
        transfers_max: reader.one_or("drivers.files.transfers-max", 0),
        roots,
    };
    (!files.roots.is_empty()).then_some(files)
}

fn process(reader: &mut Reader<'_>, data_dir: Option<&Path>, cores: u32) -> Option<Process> {
    let programs: Vec<String> = reader.all("drivers.process.programs");
    let roots = reader
        .all::<AbsolutePath>("drivers.process.roots")
        .into_iter()
        .map(|path| path.0)
        .collect::<Vec<_>>();
    let logs = reader.one::<PathBuf>("drivers.process.logs");
    let logs = logs.or_else(|| Some(data_dir?.join("programs")));
    let size = |reader: &mut Reader<'_>, name| reader.one::<Size>(name).map(|size| size.0);
    let process = Process {
        programs_max: reader.one_or("drivers.process.programs-max", cores.max(64)),
        log_bytes_max: size(reader, "drivers.process.log-bytes-max").unwrap_or_default(),
        logs_bytes_max: size(reader, "drivers.process.logs-bytes-max")
            .unwrap_or((u64::from(cores) * (8 << 20)).max(1 << 30)),
        memory_bytes_max: size(reader, "drivers.process.memory-max"),
        processes_max: reader.one("drivers.process.processes-max"),
        cpu_percent_max: reader.one("drivers.process.cpu-percent-max"),
        cpu_seconds_max: reader.one("drivers.process.cpu-seconds-max"),
        open_files_max: reader.one("drivers.process.open-files-max"),
        keeps: reader.one_or("drivers.process.keep", false),
        runs_uploads: reader.one_or("drivers.process.run-uploads", false),
        item_bytes_max: size(reader, "drivers.process.item-bytes-max").unwrap_or_default(),
        user: reader.one("drivers.process.user"),
        no_new_privileges: reader.one_or("drivers.process.no-new-privileges", false),
        environment_allowed: reader.all("drivers.process.environment-allowed"),
        cgroup: reader.one("drivers.process.cgroup"),
        python: reader.one("drivers.python.interpreter"),
        uv: reader.one::<AbsolutePath>("drivers.python.uv").map(|path| path.0),
        python_cache_bytes_max: size(reader, "drivers.python.cache-bytes-max").unwrap_or_default(),
        python_idle_timeout: reader.duration("drivers.python.idle-timeout"),
        shell: None,
        logs: logs.clone().unwrap_or_default(),
        programs,
        roots,
    };
    let key = match (&process.programs[..], &process.python) {
        ([], None) => process.uv.as_ref().map(|_| "drivers.python.uv")?,
        ([], Some(_)) => "drivers.python.interpreter",
        _ => "drivers.process.programs",
    };
    let mut missing = |message: &str| reader.add_error(key, message.to_owned());
    if process.roots.is_empty() {
        missing("programs need a working directory: set drivers.process.roots");
    }
    if logs.is_none() {
        missing("programs need a directory for their output: set data-dir or drivers.process.logs");
    }
    Some(process)
}
