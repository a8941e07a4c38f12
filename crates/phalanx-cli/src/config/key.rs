//! The list of configuration keys, which defines the file format, the environment variables and the flags.

pub(crate) use phalanx_operator::forms::{distance, nearest};

/// Whether a key takes one value or a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Count {
    One,
    Many,
}

/// A configuration key: `some-key` in the file, `PHALANX_SOME_KEY` in the environment, and `--some-key` on
/// the command line.
///
/// A dot denotes a TOML table: `drivers.kv.enabled` is `enabled` under `[drivers.kv]`,
/// `PHALANX_DRIVERS_KV_ENABLED`, and `--drivers.kv.enabled`.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    pub(crate) count: Count,
    /// The value's placeholder in the help, such as `PATH`. Some placeholders also determine how the value is
    /// parsed.
    pub(crate) value: &'static str,
    pub(crate) default: Option<&'static str>,
    pub(crate) help: &'static str,
}

const fn one(
    name: &'static str,
    value: &'static str,
    default: Option<&'static str>,
    help: &'static str,
) -> Key {
    Key { name, count: Count::One, value, default, help }
}

const fn many(name: &'static str, value: &'static str, help: &'static str) -> Key {
    Key { name, count: Count::Many, value, default: None, help }
}

/// All configuration keys, in the order in which the help and the manual list them.
pub(crate) const KEYS: &[Key] = &[
    one("cluster", "NAME", None, "Name of the cluster (required)"),
    one("role", "ROLE", Some("control"), "Role of the node: control or worker"),
    one(
        "node",
        "ID",
        None,
        "Name of the node; defaults to a random name that is stored in the data directory",
    ),
    one(
        "listen",
        "IP:PORT",
        None,
        "Address to listen on; defaults to 0.0.0.0:7000 for a control node, and to any free port for a \
         worker. A node that needs IPv6 uses [::] instead",
    ),
    many(
        "advertise",
        "HOST:PORT",
        "Addresses at which other nodes can reach this one, in order of preference; defaults to the \
         listen address",
    ),
    many(
        "discover",
        "ADDRESS",
        "Discovery addresses for finding control nodes, such as phalanx://control-1:7000",
    ),
    one(
        "secret-file",
        "PATH",
        None,
        "File that contains the cluster's secret; alternatively, set PHALANX_SECRET",
    ),
    one(
        "worker-credential-file",
        "PATH",
        None,
        "File that contains the worker credential, used instead of the secret",
    ),
    one(
        "invitation-file",
        "PATH",
        None,
        "File that contains a worker's invitation, used instead of the credential; also sets the \
         cluster, the node name and the control nodes' addresses",
    ),
    one(
        "worker-key",
        "POLICY",
        Some("accept"),
        "Policy for workers that use the shared credential: accept or refuse. With refuse, only invited \
         workers can join",
    ),
    one("data-dir", "PATH", None, "Directory for persistent state; without it, nothing survives a restart"),
    one(
        "strict-state",
        "BOOL",
        Some("false"),
        "Make a control node without cluster state wait for it, and make a new cluster strict",
    ),
    one(
        "stay-removed",
        "BOOL",
        Some("false"),
        "Make a control node that was removed exit with 2, and refuse to start again with its data directory",
    ),
    one(
        "state-quota",
        "BYTES",
        None,
        "Size limit of the cluster state; by default an eighth of the disk, up to 2GiB",
    ),
    one(
        "expected-controls",
        "NUMBER",
        Some("1"),
        "Number of control nodes to wait for when the cluster first forms",
    ),
    one(
        "form-deadline",
        "DURATION",
        Some("60s"),
        "Time to wait for the expected control nodes before the agent exits with code 4",
    ),
    one(
        "autoclean",
        "DURATION",
        Some("24h"),
        "Time after which the cluster removes a control node that is down",
    ),
    one(
        "peer-transfers",
        "BOOL",
        Some("false"),
        "Let other workers and clients connect to this worker over TCP, only to transfer the files of batches",
    ),
    one(
        "store-files",
        "BYTES",
        None,
        "Disk space that a worker offers for the files of batches; implies peer-transfers",
    ),
    one("zone", "NAME", None, "Failure zone of the node, such as a rack"),
    one("weight", "NUMBER", Some("1"), "Relative share of the workers that this control node hosts"),
    one("labels", "LABELS", None, "Labels of the node, such as core;group=a,gpu"),
    one(
        "resources",
        "RESOURCES",
        None,
        "Resources that add to or override the detected cores, memory and GPUs, such as \
         cores=8,gpu=[0,1],licence=4; a table in the file",
    ),
    one(
        "preset",
        "PRESET",
        Some("lan"),
        "Timing preset: lan, wan or local; must be the same on all nodes of a cluster",
    ),
    one(
        "socket",
        "PATH",
        None,
        "Unix socket for the CLI; defaults to $XDG_RUNTIME_DIR/phalanx/NAME.sock, or to a socket under /run",
    ),
    one(
        "probe",
        "IP:PORT",
        None,
        "Address to serve /live, /ready, /status and /metrics on, over HTTP; disabled by default",
    ),
    one(
        "http",
        "IP:PORT",
        None,
        "Address to serve the HTTP API and the dashboard on, such as 127.0.0.1:7070; disabled by default",
    ),
    one(
        "http-certificate",
        "PATH",
        None,
        "PEM file that contains the TLS certificate chain with which the http address serves HTTPS",
    ),
    one("http-key", "PATH", None, "PEM file that contains the private key for http-certificate"),
    one(
        "http-behind-proxy",
        "BOOL",
        Some("false"),
        "Allow a non-loopback http address, because it is reachable only through a TLS proxy",
    ),
    many(
        "http-origins",
        "ORIGIN",
        "Web origins that may use the HTTP API, including this node's own origin behind a proxy",
    ),
    one(
        "enforce-ownership",
        "BOOL",
        None,
        "Let only its owner or an admin change a job or task, in the whole cluster; false turns that off again",
    ),
    one(
        "notify",
        "PATH",
        None,
        "Program with which a control node delivers notices, such as of a failed batch",
    ),
    one(
        "audit",
        "MODE",
        Some("log"),
        "Mode of the audit log in the data directory: log, or must to refuse actions that cannot be logged",
    ),
    one(
        "mqtt",
        "IP:PORT",
        None,
        "Address to accept MQTT clients on, such as 0.0.0.0:1883; disabled by default",
    ),
    one(
        "mqtt-open",
        "BOOL",
        Some("false"),
        "Accept MQTT clients without a password; requires a loopback address",
    ),
    one(
        "mqtt-tls",
        "IP:PORT",
        None,
        "Address to accept MQTT clients on over TLS, such as 0.0.0.0:8883; disabled by default",
    ),
    one(
        "mqtt-websocket",
        "IP:PORT",
        None,
        "Address to accept MQTT clients on over WebSocket, such as 0.0.0.0:8083; disabled by default",
    ),
    one(
        "mqtt-websocket-tls",
        "IP:PORT",
        None,
        "Address to accept MQTT clients on over WebSocket with TLS, such as 0.0.0.0:8084; disabled by \
         default",
    ),
    many(
        "mqtt-websocket-origins",
        "ORIGIN",
        "Web origins that may connect over WebSocket, such as https://dashboard.example.net; none by default",
    ),
    one(
        "mqtt-certificate",
        "PATH",
        None,
        "PEM file that contains the TLS certificate chain for the MQTT listeners",
    ),
    one("mqtt-key", "PATH", None, "PEM file that contains the private key for mqtt-certificate"),
    one(
        "mqtt-client-authorities",
        "PATH",
        None,
        "PEM file that contains the certificate authorities for MQTT client certificates",
    ),
    one(
        "mqtt-certificate-users",
        "BOOL",
        Some("false"),
        "Take the common name in an MQTT client's certificate as its user name, instead of checking its ID",
    ),
    many(
        "mqtt-proxy-listeners",
        "KEY",
        "MQTT listeners that accept the PROXY protocol, such as mqtt-tls; none by default",
    ),
    many(
        "mqtt-proxy-addresses",
        "IP[/PREFIX]",
        "Addresses or networks of the proxies, which must send a PROXY header to mqtt-proxy-listeners",
    ),
    one(
        "mqtt-subscriptions-max",
        "NUMBER",
        Some("50000"),
        "Maximum number of subscriptions of an MQTT client",
    ),
    one(
        "mqtt-wildcard-patterns-max",
        "NUMBER",
        Some("32"),
        "Maximum number of an MQTT client's wildcard patterns that no other client uses",
    ),
    one(
        "mqtt-queue-messages-max",
        "NUMBER",
        Some("1000"),
        "Maximum number of messages queued for a disconnected MQTT client",
    ),
    one(
        "mqtt-queue-bytes-max",
        "BYTES",
        Some("64MiB"),
        "Maximum size of the messages queued for an MQTT client",
    ),
    one(
        "mqtt-session-expiry-max",
        "DURATION",
        Some("7d"),
        "Maximum time for which the session of a disconnected MQTT client is kept",
    ),
    one(
        "mqtt-packet-bytes-max",
        "BYTES",
        Some("1020KiB"),
        "Maximum size of an MQTT packet; can only be lowered",
    ),
    one(
        "mqtt-levels-max",
        "NUMBER",
        Some("32"),
        "Maximum number of levels in an MQTT topic; can only be lowered",
    ),
    one(
        "mqtt-in-flight-max",
        "NUMBER",
        Some("32"),
        "Maximum number of unacknowledged messages of an MQTT client, in each direction",
    ),
    one("log", "FILTER", Some("info"), "Log filter, such as info or phalanx=debug"),
    one("log-format", "FORMAT", Some("text"), "Log format: text, or json for one object per line"),
    one(
        "services.address",
        "IP",
        None,
        "Address at which other machines reach the ports of this node's tasks; detected by default",
    ),
    one(
        "services.dns",
        "IP:PORT",
        None,
        "Address to serve the endpoints of services on over DNS, such as 127.0.0.1:8600; disabled by default",
    ),
    one("services.domain", "DOMAIN", Some("phalanx"), "Domain of the DNS names of services"),
    one(
        "drivers.data.folder",
        "PATH",
        None,
        "Directory in which to store replicas of the cluster's objects; disabled by default. Alias: \
         drivers.data.directory",
    ),
    one(
        "drivers.data.bytes-max",
        "BYTES",
        None,
        "Maximum total size of the stored replicas; required with drivers.data.folder",
    ),
    one(
        "drivers.port-range",
        "FIRST-LAST",
        Some("20000-29999"),
        "Ports that are allocated to the named ports of programs and containers",
    ),
    one("drivers.kv.enabled", "BOOL", Some("false"), "Enable the key-value store"),
    one("drivers.kv.keys-max", "NUMBER", Some("10000"), "Maximum number of keys"),
    one("drivers.kv.value-bytes-max", "BYTES", Some("64KiB"), "Maximum size of a value"),
    one("drivers.kv.bytes-max", "BYTES", Some("16MiB"), "Maximum total size of all keys and values"),
    many("drivers.files.read", "NAME=PATH", "Named directories that callers may read"),
    many("drivers.files.write", "NAME=PATH", "Named directories that callers may write"),
    many("drivers.files.read-write", "NAME=PATH", "Named directories that callers may read and write"),
    one("drivers.files.file-bytes-max", "BYTES", None, "Maximum size of a file; unlimited by default"),
    one("drivers.files.transfers-max", "NUMBER", Some("16"), "Maximum number of concurrent file transfers"),
    many(
        "drivers.process.programs",
        "PROGRAM",
        "Programs that callers may run, by name or absolute path. Allowing a shell allows every program",
    ),
    many(
        "drivers.process.roots",
        "PATH",
        "Directories under which programs may have their working directory; the first is the default",
    ),
    one(
        "drivers.process.logs",
        "PATH",
        None,
        "Directory for the output of programs; defaults to the subdirectory programs of the data directory",
    ),
    one(
        "drivers.process.programs-max",
        "NUMBER",
        None,
        "Maximum number of concurrently running programs; defaults to one per core, and at least 64",
    ),
    one("drivers.process.log-bytes-max", "BYTES", Some("8MiB"), "Maximum output kept per program"),
    one(
        "drivers.process.logs-bytes-max",
        "BYTES",
        None,
        "Maximum output kept for all programs together; defaults to 8MiB per core, and at least 1GiB",
    ),
    one("drivers.process.memory-max", "BYTES", None, "Memory limit per program"),
    one("drivers.process.processes-max", "NUMBER", None, "Maximum number of processes per program"),
    one(
        "drivers.process.cpu-percent-max",
        "NUMBER",
        None,
        "CPU limit per program, in percent; 100 is one core",
    ),
    one("drivers.process.cpu-seconds-max", "NUMBER", None, "CPU time limit per process, in seconds"),
    one("drivers.process.open-files-max", "NUMBER", None, "Maximum number of open files per process"),
    one(
        "drivers.process.keep",
        "BOOL",
        Some("false"),
        "Allow callers to start programs that keep running when the agent exits",
    ),
    one(
        "drivers.process.run-uploads",
        "BOOL",
        Some("false"),
        "Allow the artifacts of jobs, and executing the uploads of batches, and thus any program",
    ),
    one("drivers.process.item-bytes-max", "BYTES", Some("64GiB"), "Disk space that one batch item may use"),
    one(
        "drivers.process.isolation",
        "MODE",
        Some("off"),
        "Protect users from each other's programs: off, auto (as far as the kernel can) or required",
    ),
    many("drivers.process.writable", "PATH", "Further paths that isolated programs may write, such as /tmp"),
    many("drivers.process.hidden", "PATH", "Further paths that isolated programs may not read"),
    one("drivers.process.user", "USER", None, "User to run programs as: a name, or UID:GID; requires root"),
    one(
        "drivers.process.no-new-privileges",
        "BOOL",
        Some("false"),
        "Prevent programs from gaining privileges, for example through setuid programs such as sudo",
    ),
    many(
        "drivers.process.environment-allowed",
        "NAME",
        "Environment variables that callers may set even though they can inject code, such as LD_PRELOAD",
    ),
    one(
        "drivers.process.cgroup",
        "PATH",
        None,
        "Parent cgroup for programs, such as ./programs, which is relative to the agent's own cgroup",
    ),
    one(
        "drivers.python.interpreter",
        "PROGRAM",
        None,
        "Python that runs callers' functions, and thus any code; uses the roots, user and limits of programs",
    ),
    one(
        "drivers.python.uv",
        "PATH",
        None,
        "uv, which builds callers' environments, and thus runs any code; the interpreter then defaults to python3",
    ),
    one(
        "drivers.python.cache-bytes-max",
        "BYTES",
        Some("20GiB"),
        "Size above which unused environments are removed",
    ),
    one("drivers.python.idle-timeout", "DURATION", Some("5m"), "How long an unused interpreter stays warm"),
    many(
        "drivers.s3.endpoints",
        "URL",
        "S3 endpoints from which batches may read and to which they may write, such as \
         https://s3.eu-central-1.amazonaws.com, or *",
    ),
    many(
        "drivers.docker.images",
        "PATTERN",
        "Images that callers may run, such as busybox, team/app:3.* or *; requires a node name",
    ),
    one(
        "drivers.docker.socket",
        "PATH",
        Some("/var/run/docker.sock"),
        "Socket of the Docker daemon; anyone who can open it controls the machine",
    ),
    one(
        "drivers.docker.pull",
        "BOOL",
        Some("false"),
        "Allow pulling the allowed images from their registries",
    ),
    one(
        "drivers.docker.archive-bytes-max",
        "BYTES",
        None,
        "Maximum size of an image archive that callers upload; uploads are disabled by default",
    ),
    one("drivers.docker.memory-max", "BYTES", None, "Memory limit per container"),
    one(
        "drivers.docker.cpu-percent-max",
        "NUMBER",
        None,
        "CPU limit per container, in percent; 100 is one core",
    ),
    one("drivers.docker.processes-max", "NUMBER", Some("1024"), "Maximum number of processes per container"),
    many("drivers.docker.networks", "NETWORK", "Networks that containers may use; none by default"),
    one(
        "drivers.docker.ports",
        "IP:FIRST-LAST",
        None,
        "Host address and port range on which containers may publish ports",
    ),
    many("drivers.docker.read", "PATH", "Directories that containers may mount read-only"),
    many(
        "drivers.docker.read-write",
        "PATH",
        "Directories that containers may mount read-write, with the access of the machine's root user",
    ),
    many("drivers.docker.volumes-read", "VOLUME", "Volumes that containers may mount read-only"),
    many("drivers.docker.volumes-read-write", "VOLUME", "Volumes that containers may mount read-write"),
    one("drivers.docker.exec", "BOOL", Some("false"), "Allow callers to run commands in running containers"),
    one(
        "drivers.docker.privileged",
        "BOOL",
        Some("false"),
        "Allow callers to run privileged containers, which have root access to the machine",
    ),
    one(
        "drivers.docker.kept-max",
        "NUMBER",
        Some("0"),
        "Maximum number of exited containers that callers may keep",
    ),
    one(
        "drivers.docker.containers-max",
        "NUMBER",
        None,
        "Maximum number of concurrently running containers; defaults to one per core, and at least 16",
    ),
    one(
        "drivers.docker.log-bytes-max",
        "BYTES",
        Some("10MiB"),
        "Maximum size of the Docker daemon's own log, per container",
    ),
    one(
        "drivers.docker.daemon-away-max",
        "DURATION",
        Some("30s"),
        "Time that the Docker daemon may be unreachable before the tasks of running containers end",
    ),
    one(
        "drivers.docker.orphans",
        "POLICY",
        Some("remove"),
        "What to do with containers left from an earlier run of the agent: remove or report",
    ),
    many(
        "drivers.wasm.signers",
        "NAME=KEY",
        "Signers whose modules callers may deploy: a name, and the public key that phalanx class keygen \
         prints",
    ),
    one(
        "drivers.wasm.folder",
        "PATH",
        None,
        "Directory for WebAssembly modules; defaults to the subdirectory modules of the data directory. \
         Alias: drivers.wasm.directory",
    ),
    many("drivers.wasm.grants", "GRANT", "Capabilities granted to modules: log, emit, commands or data"),
    one("drivers.wasm.module-bytes-max", "BYTES", Some("4MiB"), "Maximum size of a module"),
    one("drivers.wasm.modules-max", "NUMBER", Some("32"), "Maximum number of modules"),
    one("drivers.wasm.memory-max", "BYTES", Some("16MiB"), "Memory limit per call or task"),
    one(
        "drivers.wasm.turn-time",
        "DURATION",
        Some("500ms"),
        "Time limit of a call, or of a task's execution between two waits for a command",
    ),
    one("drivers.wasm.task-time", "DURATION", Some("1h"), "Total time limit of a task"),
    one("drivers.wasm.calls-max", "NUMBER", Some("8"), "Maximum number of concurrent calls"),
    one("drivers.wasm.tasks-max", "NUMBER", Some("8"), "Maximum number of concurrent tasks"),
    one(
        "provision.start",
        "PATH",
        None,
        "Program that starts a worker named PHALANX_NODE when jobs are waiting for capacity",
    ),
    one(
        "provision.stop",
        "PATH",
        None,
        "Program that stops the worker named PHALANX_NODE when it is idle or lost",
    ),
    one(
        "provision.status",
        "PATH",
        None,
        "Program that prints a line for each machine: its worker's name, its state and a reason",
    ),
    one(
        "provision.temporary",
        "BOOL",
        Some("false"),
        "Give the start program a join token for `phalanx worker` on its standard input",
    ),
    one("provision.slurm.options", "TEXT", None, "Request each worker from Slurm, with these sbatch options"),
    one(
        "provision.slurm.directory",
        "PATH",
        None,
        "Directory for the join token and the logs, which compute nodes share [default: slurm in data-dir]",
    ),
    one("provision.min", "NUMBER", Some("0"), "Minimum number of provisioned workers"),
    one("provision.max", "NUMBER", Some("10"), "Maximum number of provisioned workers"),
    one("provision.idle", "DURATION", Some("10m"), "Idle time after which a provisioned worker is stopped"),
    one("provision.prefix", "NAME", Some("auto"), "Name prefix of provisioned workers"),
    one(
        "provision.resources",
        "RESOURCES",
        None,
        "Resources of each provisioned worker, such as cores=8,gpu=1",
    ),
    one("provision.labels", "LABELS", None, "Labels of each provisioned worker"),
];

impl Key {
    /// Returns the name of the key's environment variable.
    pub(crate) fn variable(&self) -> String {
        variable(self.name)
    }

    /// Returns the key's other accepted name, if it has one.
    pub(crate) fn alias(&self) -> Option<&'static str> {
        match self.name {
            "drivers.data.folder" => Some("drivers.data.directory"),
            "drivers.wasm.folder" => Some("drivers.wasm.directory"),
            _ => None,
        }
    }

    /// Returns the heading under which `--help` lists the key.
    pub(crate) fn heading(&self) -> &'static str {
        if self.name.starts_with("drivers.") { "Drivers (all disabled by default)" } else { "Configuration" }
    }
}

/// Returns whether a key names a directory of stored data, which the agent creates if it is missing.
pub(super) fn is_store_directory(name: &str) -> bool {
    name == "data-dir" || name.ends_with(".folder")
}

/// Looks up a configuration key by name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name || key.alias() == Some(name))
}

/// Returns the environment variable that corresponds to a key name.
pub(crate) fn variable(name: &str) -> String {
    format!("PHALANX_{}", name.to_ascii_uppercase().replace(['-', '.'], "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_kebab_case_and_unique() {
        for (index, key) in KEYS.iter().enumerate() {
            let is_letter =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
            assert!(key.name.bytes().all(is_letter), "{}", key.name);
            assert!(KEYS[..index].iter().all(|other| other.name != key.name), "{}", key.name);
        }
        assert_eq!(find("data-dir").unwrap().variable(), "PHALANX_DATA_DIR");
        assert_eq!(find("drivers.kv.keys-max").unwrap().variable(), "PHALANX_DRIVERS_KV_KEYS_MAX");
    }

    #[test]
    fn nearest_key_is_suggested_for_a_typo() {
        assert_eq!((distance("", "ab"), distance("kitten", "sitting"), distance("a", "a")), (2, 3, 0));
        let names = || KEYS.iter().map(|key| key.name);
        assert_eq!(nearest("listn", names()), Some("listen"));
        assert_eq!(nearest("expected_controls", names()), Some("expected-controls"));
        assert_eq!(nearest("data-directory", names()), Some("data-dir"));
    }
}
