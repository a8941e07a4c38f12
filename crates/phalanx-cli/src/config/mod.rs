//! The agent's configuration, read from a file, environment variables and flags, all defined by one list of
//! keys.

mod credentials;
mod drivers;
mod flags;
mod http;
mod invitation;
mod key;
mod labels;
mod layers;
mod log;
mod mqtt;
#[cfg(test)]
mod page;
mod provision;
mod relative_paths;
mod resources;
mod settings;
mod source;
mod syntax;
mod values;

use std::env;
use std::fmt;
use std::path::{Path, PathBuf};

#[cfg(any(feature = "files", feature = "docker"))]
pub(crate) use drivers::Access;
pub(crate) use drivers::Data as DataSettings;
#[cfg(feature = "docker")]
pub(crate) use drivers::Docker as DockerSettings;
#[cfg(feature = "files")]
pub(crate) use drivers::Files as FilesSettings;
#[cfg(feature = "kv")]
pub(crate) use drivers::Kv as KvSettings;
#[cfg(all(feature = "process", target_os = "linux"))]
pub(crate) use drivers::Process as ProcessSettings;
pub(crate) use drivers::Shell;
#[cfg(feature = "wasm")]
pub(crate) use drivers::{Grant, Wasm as WasmSettings};
pub(crate) use flags::{ConfigArguments, Flags};
pub(crate) use http::Http as HttpSettings;
pub(crate) use invitation::invitation;
pub(crate) use key::KEYS;
pub(crate) use layers::{Entry, Layers};
pub(crate) use log::Log;
pub(crate) use mqtt::{Mqtt as MqttSettings, MqttTls as MqttTlsSettings};
pub(crate) use provision::{
    Programs as ProvisionPrograms, ProviderSettings, Provision, SlurmOptions, SlurmSettings,
};
pub(crate) use settings::ServiceSettings;
pub(crate) use settings::{Preset, Settings};
pub(crate) use source::Source;

use crate::exit::Failure;
use relative_paths::RelativePaths;

/// One error in a configuration, with the source that it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConfigError {
    source: String,
    message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.source, self.message)
    }
}

/// Returns `$XDG_RUNTIME_DIR`, the directory for this user's sockets, if it is set.
pub(crate) fn runtime_dir() -> Option<PathBuf> {
    env::var_os("XDG_RUNTIME_DIR").filter(|directory| !directory.is_empty()).map(PathBuf::from)
}

impl ConfigArguments {
    /// Reads and merges all configuration layers.
    pub(crate) fn layers(&self) -> Result<Layers, Failure> {
        let mut layers = Layers::defaults();
        if let Some(path) = &self.config {
            layers.read_file(path).map_err(|errors| failure(&errors))?;
        }
        if let Some(directory) = env::var_os(credentials::VARIABLE) {
            credentials::read(&mut layers, Path::new(&directory));
        }
        layers.read_environment(|name| env::var(name).ok());
        self.flags.apply_to(&mut layers);
        invitation::read(&mut layers)
            .map_err(|error| RelativePaths::of(&layers).explain(failure(&[error])))?;
        Ok(layers)
    }

    /// Reads all configuration layers and validates them.
    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        Settings::read(&self.layers()?, runtime_dir().as_deref()).map_err(|errors| failure(&errors))
    }
}

fn failure(errors: &[ConfigError]) -> Failure {
    let lines: Vec<String> = errors.iter().map(ConfigError::to_string).collect();
    Failure::usage(lines.join("\n"))
}

/// Returns a warning for each `PHALANX_*` environment variable that looks like a misspelled key. These are
/// not errors, because other software may use the prefix too.
pub(crate) fn misspelled_variables(variables: impl Iterator<Item = String>) -> Vec<String> {
    let known: Vec<String> = KEYS.iter().map(key::Key::variable).collect();
    let ours = |name: &String| name.starts_with("PHALANX_") && !known.contains(name);
    let mut found = Vec::new();
    for name in
        variables.filter(ours).filter(|name| !matches!(name.as_str(), "PHALANX_SECRET" | "PHALANX_CONFIG"))
    {
        if let Some(nearest) = key::nearest(&name, known.iter().map(String::as_str))
            && key::distance(&name, nearest) <= 2
        {
            found.push(format!("unknown environment variable {name}: did you mean {nearest}?"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the settings that a configuration file with these contents produces.
    fn load(bytes: &[u8]) -> Result<Settings, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.toml");
        std::fs::write(&path, bytes).unwrap();
        let join_errors =
            |errors: Vec<ConfigError>| errors.iter().map(ConfigError::to_string).collect::<String>();
        let mut layers = Layers::defaults();
        layers.read_file(&path).map_err(join_errors)?;
        Settings::read(&layers, None).map_err(join_errors)
    }

    #[test]
    fn values_are_parsed_leniently() {
        let usual = r#"
            cluster = "try"
            role = "Worker"
            node = " worker-1"
            labels = "zone=a, gpu"
            form-deadline = "90S"
            discover = ["phalanx://stack_control:7000"]
            [drivers.kv]
            enabled = "True"
            bytes-max = "500M"
            [drivers.process]
            programs = ["sh"]
            roots = ["/tmp"]
            logs = "/var/log/phalanx"
            memory-max = "1GB"
        "#;
        let settings = load(usual.as_bytes()).unwrap();
        assert_eq!((settings.role, settings.form_deadline.as_secs()), (phalanx::Role::Worker, 90));
        assert_eq!(
            (settings.node.unwrap().as_str(), settings.labels.to_string().as_str()),
            ("worker-1", "zone;zone=a,gpu")
        );
        assert_eq!(settings.drivers.kv.unwrap().bytes_max, 500 << 20);
        assert_eq!(settings.drivers.process.unwrap().memory_bytes_max, Some(1_000_000_000));

        let months = load(b"cluster = \"try\"\nform-deadline = \"5M\"").unwrap_err();
        assert!(months.contains("5m for minutes"), "{months}");
    }

    #[test]
    fn file_is_read_in_any_common_encoding() {
        let text = "cluster = \"try\"\r\nzone = \"Z\u{fc}rich\"\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let mac = text.replace("\r\n", "\r");
        for bytes in [
            text.as_bytes(),
            mac.as_bytes(),
            &[b"\xff\xfe", &wide[..]].concat(),
            &[b"\xef\xbb\xbf", text.as_bytes()].concat(),
        ] {
            assert_eq!(load(bytes).unwrap().zone, "Z\u{fc}rich", "{}", bytes.escape_ascii());
        }
        let old = load(b"cluster = \"try\"\nzone = \"Z\xfcrich\"\n").unwrap_err();
        assert!(old.ends_with("agent.toml: line 2 is not UTF-8: save it as UTF-8"), "{old}");
    }

    #[test]
    fn default_limits_allow_one_program_per_core() {
        let text = "cluster = 'a'\nresources.cores = 192\n\
            [drivers.process]\nprograms = ['sh']\nroots = ['/']\nlogs = '/l'\n";
        for (key, expected) in [("", 192), ("programs-max = 8", 8)] {
            let drivers = load(format!("{text}{key}").as_bytes()).unwrap().drivers;
            assert!(drivers.warnings(false).is_empty());
            assert_eq!(drivers.process.unwrap().programs_max, expected);
        }
    }

    #[test]
    fn conflicting_limits_produce_warnings() {
        let programs = "cluster = \"a\"\nresources.cores = 2\n\
            [drivers.process]\nprograms = [\"sh\"]\nroots = [\"/\"]\nlogs = \"/l\"\nprograms-max = ";
        let warnings = |text: String| load(text.as_bytes()).unwrap().drivers.warnings(false).join("\n");
        let many = warnings(format!("{programs}2000"));
        assert!(
            many.contains("only 128 programs can run concurrently") && many.contains("15.6 GiB"),
            "{many}"
        );
        assert_eq!(warnings(format!("{programs}128")), "");
        let kv =
            warnings("cluster = \"a\"\n[drivers.kv]\nenabled = true\nvalue-bytes-max = \"10M\"".to_owned());
        assert!(kv.contains("is 10.0 MiB") && kv.contains("768.0 KiB"), "{kv}");
    }

    #[test]
    fn missing_isolation_paths_produce_warnings() {
        let text = "cluster = 'a'\n[drivers.process]\nprograms = ['sh']\nroots = ['/']\nlogs = '/l'\n\
            isolation = 'auto'\nhidden = ['/et*', '/etc']\nwritable = ['/scrach']";
        let warnings = load(text.as_bytes()).unwrap().drivers.warnings(false).concat();
        assert_eq!(warnings.matches("does not exist").count(), 2, "{warnings}");
    }

    #[test]
    fn relative_data_directory_produces_a_warning() {
        let warnings =
            |path| load(format!("cluster = 'a'\ndata-dir = '{path}'").as_bytes()).unwrap().warnings;
        let resolved = env::current_dir().unwrap().join("state");
        assert!(warnings("state").concat().contains(&format!("resolves to {};", resolved.display())));
        assert!(warnings("/state").is_empty());
    }

    #[test]
    fn misspelled_environment_variables_are_reported() {
        let names = ["PHALANX_CLUSTR", "PHALANX_SECRET", "PHALANX_SERVICE_HOST", "PATH", "PHALANX_NODE"];
        let found = misspelled_variables(names.map(str::to_owned).into_iter());
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("PHALANX_CLUSTER"), "{}", found[0]);
    }
}
