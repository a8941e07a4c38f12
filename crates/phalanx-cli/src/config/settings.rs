//! Converts the configuration layers into typed, validated settings.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use phalanx::{Address, Labels, NodeId, Role, StrategyAddress};
use phalanx_operator::default_socket;
use phalanx_operator::forms::{Size, TimeSpan, value_of};
use phalanx_orchestrator::services::Zone;

use super::drivers::Drivers;
use super::http::{self, Http};
use super::labels::NodeLabels;
use super::layers::{Layers, Origin};
use super::log::{Log, LogFormat};
use super::mqtt::{self, Mqtt};
use super::provision::{self, Provision};
use super::relative_paths::RelativePaths;
use super::resources::NodeResources;
use super::syntax::normalize;
use super::values::{Advertised, AgentRole, Audit, Autoclean, SharedKey, Strategy};
use super::{ConfigError, key};
use crate::local_path::LocalPath;

/// A preset of protocol timings for a kind of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preset {
    Lan,
    Wan,
    Local,
}

/// The validated settings of an agent.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) cluster: String,
    pub(crate) role: Role,
    pub(crate) node: Option<NodeId>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Vec<Address>,
    pub(crate) discover: Vec<StrategyAddress>,
    pub(crate) secret_file: Option<PathBuf>,
    /// Whether `secret_file` was given as a flag, and so takes precedence over `PHALANX_SECRET`.
    pub(crate) secret_file_is_flag: bool,
    pub(crate) worker_credential_file: Option<PathBuf>,
    pub(crate) invitation_file: Option<PathBuf>,
    /// Whether only workers with their own certificate are admitted.
    pub(crate) refuses_shared_key: bool,
    pub(crate) data_dir: Option<PathBuf>,
    /// Whether the data directory lasts only for one command. No key sets this.
    pub(crate) is_scratch: bool,
    /// When a temporary worker started, and when it must stop. No key sets this.
    pub(crate) period: Option<std::ops::Range<tokio::time::Instant>>,
    pub(crate) strict_state: bool,
    pub(crate) stays_removed: bool,
    pub(crate) state_quota: Option<u64>,
    pub(crate) store_files: Option<u64>,
    pub(crate) peer_transfers: bool,
    pub(crate) expected_controls: usize,
    pub(crate) form_deadline: Duration,
    pub(crate) autoclean: Duration,
    pub(crate) zone: String,
    pub(crate) weight: u16,
    pub(crate) labels: Labels,
    pub(crate) resources: NodeResources,
    pub(crate) preset: Preset,
    pub(crate) socket: PathBuf,
    pub(crate) probe: Option<SocketAddr>,
    /// Whether operator actions are refused if they cannot be written to the audit log.
    pub(crate) is_audit_required: bool,
    /// The value to store in the cluster state. `None` leaves it as it is.
    pub(crate) enforce_ownership: Option<bool>,
    pub(crate) notify: Option<PathBuf>,
    pub(crate) http: Option<Http>,
    pub(crate) services: ServiceSettings,
    pub(crate) mqtt: Mqtt,
    pub(crate) log: Log,
    pub(crate) drivers: Drivers,
    pub(crate) provision: Vec<Provision>,
    /// Warnings about the configuration file: client commands' environment variables that override it, and
    /// relative data directories.
    pub(crate) warnings: Vec<String>,
    pub(crate) relative_paths: RelativePaths,
}

impl FromStr for Preset {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "lan" => Ok(Self::Lan),
            "wan" => Ok(Self::Wan),
            "local" => Ok(Self::Local),
            _ => Err("unknown preset: use lan, wan or local"),
        }
    }
}

/// A validated cluster name.
struct ClusterName(String);

impl FromStr for ClusterName {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Cluster names and node names have the same character set and length limit.
        match NodeId::new(text) {
            Ok(_) => Ok(Self(text.to_owned())),
            Err(_) => {
                Err("invalid cluster name: use 1 to 64 of the characters a-z, A-Z, 0-9, '.', '_' and '-'")
            }
        }
    }
}

/// Parses values from the configuration layers, and collects the errors.
pub(super) struct Reader<'a> {
    pub(super) layers: &'a Layers,
    pub(super) errors: Vec<ConfigError>,
}

impl Reader<'_> {
    pub(super) fn all<T: FromStr<Err: fmt::Display + 'static>>(&mut self, name: &str) -> Vec<T> {
        let Some(given) = self.layers.given(name) else { return Vec::new() };
        let mut all = Vec::new();
        let kind = key::find(name).map_or("", |key| key.value);
        for value in &given.values {
            let text = normalize(kind, value, std::env::home_dir().as_deref());
            let parsed = text.and_then(|text| {
                if key::is_store_directory(name) {
                    LocalPath::new(PathBuf::from(&*text)).map_err(|error| error.to_string())?;
                }
                value_of(&text)
            });
            match parsed {
                Ok(value) => all.push(value),
                Err(error) => {
                    let message = format!("{name} = {value:?}: {error}");
                    self.errors.push(ConfigError { source: given.origin.to_string(), message });
                }
            }
        }
        all
    }

    pub(super) fn one<T: FromStr<Err: fmt::Display + 'static>>(&mut self, name: &str) -> Option<T> {
        self.all(name).pop()
    }

    pub(super) fn one_or<T: FromStr<Err: fmt::Display + 'static>>(&mut self, name: &str, fallback: T) -> T {
        self.one(name).unwrap_or(fallback)
    }

    /// Records an error for a key whose value is valid on its own, but conflicts with other settings.
    pub(super) fn add_error(&mut self, key: &str, message: String) {
        let source =
            self.layers.given(key).map_or("configuration".to_owned(), |given| given.origin.to_string());
        self.errors.push(ConfigError { source, message });
    }

    pub(super) fn duration(&mut self, name: &str) -> Duration {
        self.one::<TimeSpan>(name).map(Duration::from).unwrap_or_default()
    }
}

impl Settings {
    /// Returns the address that the node listens on, which may be the default one.
    pub(crate) fn listen_address(&self) -> SocketAddr {
        if let Some(address) = self.listen {
            return address;
        }

        let discovered = self.discover.iter().flat_map(StrategyAddress::hosts).map(|(host, _)| host);
        let hosts = Vec::from_iter(discovered.chain(self.advertise.iter().map(Address::host)).cloned());
        let port = if self.role == Role::Control { Address::DEFAULT_PORT } else { 0 };
        SocketAddr::new(phalanx_node_core::internal::wildcard_ip(&hosts), port)
    }

    /// Builds the settings from the configuration layers.
    ///
    /// # Errors
    /// Returns all errors in the configuration, not just the first.
    pub(crate) fn read(layers: &Layers, runtime_dir: Option<&Path>) -> Result<Self, Vec<ConfigError>> {
        let mut reader = Reader { layers, errors: Vec::new() };
        if layers.given("cluster").is_none() {
            let message = "cluster is not set: specify the name of the node's cluster".to_owned();
            reader.errors.push(ConfigError { source: "configuration".to_owned(), message });
        }
        let cluster = reader.one_or("cluster", ClusterName(String::new())).0;
        let socket = reader.one("socket").unwrap_or_else(|| default_socket(runtime_dir, &cluster));
        let is_flag = |key| layers.given(key).is_some_and(|given| given.origin == Origin::Flag);
        let data_dir: Option<PathBuf> = reader.one("data-dir");
        let resources = reader.one_or("resources", NodeResources::default());
        let drivers = Drivers::read(&mut reader, data_dir.as_deref(), resources.cores());
        let role = reader.one_or("role", AgentRole(Role::Control)).0;
        let is_audit_required = reader.one_or("audit", Audit { is_required: false }).is_required;
        if data_dir.is_none() {
            report_missing_data_dir(&mut reader, is_audit_required);
        }

        let notify = reader.one("notify");
        if notify.is_some() && role != Role::Control {
            reader.add_error(
                "notify",
                "notify: only control nodes deliver notices: set it on a control node".to_owned(),
            );
        }

        let relative_paths = RelativePaths::of(layers);
        let warnings = layers.overrides().map(str::to_owned).chain(relative_paths.warnings()).collect();
        let settings = Self {
            warnings,
            relative_paths,
            socket,
            is_audit_required,
            enforce_ownership: reader.one("enforce-ownership"),
            notify,
            drivers,
            data_dir,
            cluster,
            role,
            http: http::read(&mut reader, role),
            services: read_services(&mut reader, role),
            mqtt: mqtt::read(&mut reader, role),
            provision: provision::read(&mut reader, role),
            node: reader.one("node"),
            listen: reader.one("listen"),
            advertise: reader.all::<Advertised>("advertise").into_iter().map(|address| address.0).collect(),
            discover: reader.all::<Strategy>("discover").into_iter().map(|strategy| strategy.0).collect(),
            secret_file: reader.one("secret-file"),
            secret_file_is_flag: is_flag("secret-file"),
            worker_credential_file: reader.one("worker-credential-file"),
            invitation_file: reader.one("invitation-file"),
            refuses_shared_key: reader.one_or("worker-key", SharedKey { is_refused: false }).is_refused,
            is_scratch: false,
            period: None,
            strict_state: reader.one_or("strict-state", false),
            stays_removed: reader.one_or("stay-removed", false),
            state_quota: read_state_quota(&mut reader),
            store_files: read_store_files(&mut reader, role),
            peer_transfers: reader.one_or("peer-transfers", false),
            expected_controls: reader.one_or("expected-controls", 1),
            form_deadline: reader.duration("form-deadline"),
            autoclean: reader.one_or("autoclean", Autoclean::default()).0,
            zone: reader.one_or("zone", String::new()),
            weight: reader.one_or("weight", 1),
            labels: reader.one_or("labels", NodeLabels::default()).0,
            resources,
            preset: reader.one_or("preset", Preset::Lan),
            probe: reader.one("probe"),
            log: Log {
                filter: reader.one_or("log", String::new()),
                is_json: reader.one_or("log-format", LogFormat::default()).is_json,
            },
        };
        if reader.errors.is_empty() { Ok(settings) } else { Err(reader.errors) }
    }
}

/// Reports the settings that need a data directory.
fn report_missing_data_dir(reader: &mut Reader<'_>, is_audit_required: bool) {
    if is_audit_required {
        let message = "audit = \"must\" needs a directory for the audit log: set data-dir";
        reader.add_error("audit", message.to_owned());
    }
    if reader.layers.given("invitation-file").is_some() {
        let message =
            "an invitation can be used only once: set data-dir, where the worker stores its certificate";
        reader.add_error("invitation-file", message.to_owned());
    }
}

fn read_state_quota(reader: &mut Reader<'_>) -> Option<u64> {
    let Size(bytes) = reader.one("state-quota")?;
    if bytes < 1 << 20 {
        let message = "state-quota: the minimum is 1MiB; give a size with a unit, such as 4GiB";
        reader.add_error("state-quota", message.to_owned());
    }
    Some(bytes)
}

fn read_store_files(reader: &mut Reader<'_>, role: Role) -> Option<u64> {
    let Size(bytes) = reader.one("store-files")?;
    if role != Role::Worker || reader.layers.given("data-dir").is_none() {
        reader
            .add_error("store-files", "store-files: set it only on a worker that has a data-dir".to_owned());
    }
    if bytes < 1 << 20 {
        let message = "store-files: the minimum is 1MiB; give a size with a unit, such as 500GiB";
        reader.add_error("store-files", message.to_owned());
    }
    Some(bytes)
}

/// The keys under `[services]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceSettings {
    /// The address in the endpoints of this node's tasks.
    pub(crate) address: Option<IpAddr>,
    /// The address and the zone of the DNS listener.
    pub(crate) dns: Option<(SocketAddr, Zone)>,
}

fn read_services(reader: &mut Reader<'_>, role: Role) -> ServiceSettings {
    let address = reader.one::<IpAddr>("services.address");
    if address.is_some_and(|address| address.is_unspecified() || address.is_multicast()) {
        let message = "services.address: clients cannot connect to this address: give one of this machine";
        reader.add_error("services.address", message.to_owned());
    }
    let listen = reader.one::<SocketAddr>("services.dns");
    if listen.is_some() && role != Role::Control {
        let message = "services.dns: only control nodes serve DNS: set it on a control node";
        reader.add_error("services.dns", message.to_owned());
    }
    ServiceSettings { address, dns: listen.zip(reader.one("services.domain")) }
}

#[cfg(test)]
mod tests {
    use super::super::key;
    use super::*;

    fn read(values: &[(&str, &str)]) -> Result<Settings, Vec<ConfigError>> {
        let mut layers = Layers::defaults();
        for (name, value) in values {
            let values = value.split_whitespace().map(str::to_owned).collect();
            layers.set(key::find(name).unwrap(), values, Origin::Flag);
        }
        Settings::read(&layers, Some(Path::new("/run/user/7")))
    }

    #[test]
    fn cluster_name_is_sufficient() {
        let settings = read(&[("cluster", "media")]).unwrap();
        assert_eq!((settings.role, settings.preset), (Role::Control, Preset::Lan));
        assert_eq!(settings.socket, Path::new("/run/user/7/phalanx/media.sock"));
        assert_eq!((settings.form_deadline.as_secs(), settings.autoclean.as_secs()), (60, 86_400));
        assert_eq!(
            (settings.expected_controls, settings.weight, settings.log.filter.as_str()),
            (1, 1, "info")
        );
        assert_eq!((settings.listen, settings.data_dir), (None, None));
        let errors = read(&[]).unwrap_err();
        assert!(errors[0].to_string().contains("cluster is not set"), "{}", errors[0]);
    }

    #[test]
    fn every_error_names_its_key() {
        let wrong = [
            ("cluster", "a/b"),
            ("role", "operator"),
            ("node", "a/b"),
            ("listen", "control-1:7000"),
            ("advertise", "10.0.0.1:0x"),
            ("discover", "phalanx://;discover=pigeon"),
            ("expected-controls", "-1"),
            ("form-deadline", "soon"),
            ("autoclean", "1"),
            ("weight", "65536"),
            ("labels", "=a"),
            ("preset", "moon"),
            ("probe", "7080"),
            ("audit", "yes"),
            ("log-format", "xml"),
            ("worker-key", "no"),
        ];
        let errors = read(&wrong).unwrap_err();
        for (name, value) in wrong {
            let is_reported =
                errors.iter().any(|error| error.message.starts_with(&format!("{name} = {value:?}: ")));
            assert!(is_reported, "{name}: {errors:?}");
        }
        assert_eq!(errors.len(), wrong.len());
    }

    #[test]
    fn drivers_are_off_unless_given() {
        let drivers = read(&[("cluster", "m")]).unwrap().drivers;
        assert!(drivers.kv.is_none() && drivers.files.is_none() && drivers.process.is_none());
        assert!(drivers.wasm.is_none() && drivers.docker.is_none());
        let given = [
            ("cluster", "m"),
            ("data-dir", "/d"),
            ("resources", "cores=2"),
            ("drivers.kv.enabled", "true"),
            ("drivers.files.read", "logs=/var/log a=/a=b"),
            ("drivers.files.read-write", "models=/srv"),
            ("drivers.process.programs", "gzip /bin/true"),
            ("drivers.process.roots", "/srv /tmp"),
            ("drivers.process.memory-max", "1GiB"),
        ];
        let drivers = read(&given).unwrap().drivers;
        let kv = drivers.kv.unwrap();
        assert_eq!((kv.keys_max, kv.value_bytes_max, kv.bytes_max), (10_000, 64 << 10, 16 << 20));
        let roots: Vec<String> =
            drivers.files.unwrap().roots.into_iter().map(|root| format!("{root:?}")).collect();
        assert_eq!(
            roots,
            [
                r#"("a", ("/a=b", Read))"#,
                r#"("logs", ("/var/log", Read))"#,
                r#"("models", ("/srv", ReadWrite))"#
            ]
        );
        let process = drivers.process.unwrap();
        assert_eq!((process.programs.len(), process.roots.len(), process.logs), (2, 2, "/d/programs".into()));
        assert_eq!((process.memory_bytes_max, process.programs_max, process.user), (Some(1 << 30), 64, None));
    }

    #[cfg(feature = "docker")]
    #[test]
    fn docker_settings_are_read_and_require_a_node_name() {
        let given = [
            ("cluster", "m"),
            ("node", "w"),
            ("resources", "cores=96"),
            ("drivers.docker.images", "busybox team/*"),
            ("drivers.docker.ports", "127.0.0.1:8000-8010"),
            ("drivers.docker.read", "/srv /data"),
            ("drivers.docker.volumes-read-write", "cache"),
        ];
        let docker = read(&given).unwrap().drivers.docker.unwrap();
        assert_eq!((docker.images.len(), docker.directories.len(), docker.volumes.len()), (2, 2, 1));
        assert_eq!(docker.ports.unwrap().ports, 8_000..=8_010);
        assert_eq!(docker.socket, Path::new("/var/run/docker.sock"));
        assert_eq!((docker.processes_max, docker.containers_max, docker.kept_max), (1_024, 96, 0));
        assert!(!(docker.pull || docker.exec || docker.privileged || docker.reports_orphans));
        assert_eq!((docker.archive_bytes_max, docker.networks.len()), (None, 0));
        let nameless = read(&[("cluster", "m"), ("drivers.docker.images", "*")]).unwrap_err();
        assert!(nameless[0].to_string().contains("set node"), "{nameless:?}");
    }

    #[cfg(feature = "wasm")]
    #[test]
    fn wasm_settings_are_read() {
        let signer = format!("build={}", "0a".repeat(32));
        let given = [
            ("cluster", "m"),
            ("data-dir", "/d"),
            ("drivers.wasm.signers", &signer),
            ("drivers.wasm.grants", "log data"),
        ];
        let wasm = read(&given).unwrap().drivers.wasm.unwrap();
        assert_eq!((wasm.signers[0].0.as_str(), wasm.grants.len()), ("build", 2));
        assert_eq!((wasm.directory, wasm.memory_bytes_max), (Some("/d/modules".into()), 16 << 20));
        assert_eq!((wasm.turn_time.as_millis(), wasm.task_time.as_secs()), (500, 3_600));
    }

    #[test]
    fn invalid_driver_settings_are_reported() {
        let message = |values: &[(&str, &str)]| {
            let errors = read(values).unwrap_err();
            errors.iter().map(|error| error.message.clone()).collect::<Vec<_>>().join("\n")
        };
        let programs = message(&[("cluster", "m"), ("drivers.process.programs", "true")]);
        assert!(programs.contains("drivers.process.roots") && programs.contains("data-dir"), "{programs}");
        let twice = [("cluster", "m"), ("drivers.files.read", "a=/a"), ("drivers.files.write", "a=/b")];
        assert!(message(&twice).contains("\"a\" is defined twice"));
        let wrong = [
            ("cluster", "m"),
            ("drivers.kv.enabled", "maybe"),
            ("drivers.kv.bytes-max", "1Gb"),
            ("drivers.files.read", "logs"),
            ("drivers.files.write", "a/b=/c"),
            ("drivers.files.read-write", "a=b"),
            ("drivers.process.roots", "srv"),
            ("drivers.process.memory-max", "much"),
            ("drivers.docker.socket", "docker.sock"),
            ("drivers.docker.pull", "perhaps"),
            ("drivers.docker.ports", "8000-9000"),
            ("drivers.docker.read", "srv"),
            ("drivers.docker.orphans", "keep"),
            ("drivers.wasm.signers", "build=0123"),
            ("drivers.wasm.grants", "files"),
            ("drivers.wasm.turn-time", "soon"),
        ];
        let reported = message(&wrong);
        for (name, value) in &wrong[1..] {
            assert!(reported.contains(&format!("{name} = {value:?}: ")), "{name}: {reported}");
        }
    }

    #[test]
    fn tiny_sizes_are_refused() {
        for key in ["store-files", "state-quota"] {
            let errors = read(&[("cluster", "m"), (key, "500")]).unwrap_err();
            assert!(errors.iter().any(|error| error.message.contains("the minimum is 1MiB")));
        }
    }

    #[test]
    fn lists_keep_their_order() {
        let settings = read(&[("cluster", "m"), ("discover", "a:1 b:2"), ("advertise", "c:3 d:4")]).unwrap();
        let advertised: Vec<String> = settings.advertise.iter().map(ToString::to_string).collect();
        assert_eq!(advertised, ["phalanx://c:3", "phalanx://d:4"]);
        assert_eq!(settings.discover.len(), 2);
    }
}
