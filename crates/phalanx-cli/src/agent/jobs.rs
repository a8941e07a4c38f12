//! The job classes that an agent runs: only the drivers that its configuration enables.

#[cfg(any(
    feature = "kv",
    feature = "files",
    all(feature = "process", target_os = "linux"),
    feature = "s3",
    feature = "docker",
    feature = "wasm"
))]
use phalanx_drivers as drivers;

use crate::config::Settings;
use crate::exit::Failure;

/// The worker-side handlers of the enabled drivers, ready to be registered.
#[derive(Default)]
pub(super) struct Handlers {
    pub(super) local_route: Option<std::sync::Arc<dyn phalanx_jobs::items::LocalRoute>>,
    pub(super) data: Option<phalanx::DataServer>,
    #[cfg(feature = "kv")]
    pub(super) kv: Option<drivers::kv::KvStore>,
    #[cfg(feature = "files")]
    pub(super) files: Option<drivers::files::FileServer>,
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(super) process: Option<drivers::process::Programs>,
    /// The programs that `process` allows, as the configuration names them.
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(super) programs: Vec<String>,
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(super) python: Option<drivers::process::Interpreters>,
    #[cfg(feature = "s3")]
    pub(super) s3: Option<drivers::s3::Endpoints>,
    #[cfg(feature = "docker")]
    pub(super) docker: Option<drivers::docker::Containers>,
    #[cfg(feature = "wasm")]
    pub(super) wasm: Option<drivers::wasm::WasmHost>,
}

impl Handlers {
    /// Creates the handlers of the enabled drivers. Opens directories, locates programs and connects to the
    /// Docker daemon.
    pub(super) async fn open(settings: &Settings) -> Result<Self, Failure> {
        let allowed = &settings.drivers;
        #[cfg(any(all(feature = "process", target_os = "linux"), feature = "docker"))]
        let ports = allowed.port_range.clone().map(drivers::ports::PortPool::new).unwrap_or_default();
        #[cfg(all(feature = "process", target_os = "linux"))]
        let (programs, python) = match &allowed.process {
            Some(allowed) => {
                let programs = process(allowed, settings)?;
                let python = Box::pin(python(allowed, &programs)).await?;
                ((!allowed.programs.is_empty() || allowed.uv.is_some()).then_some(programs), python)
            }
            None => (None, None),
        };
        Ok(Self {
            local_route: None,
            #[cfg(all(feature = "process", target_os = "linux"))]
            python,
            data: allowed.data.as_ref().map(|allowed| data(allowed, &settings.cluster)).transpose()?,
            #[cfg(feature = "kv")]
            kv: match &allowed.kv {
                Some(allowed) => Some(kv(allowed, settings.data_dir.as_deref()).await?),
                None => None,
            },
            #[cfg(feature = "files")]
            files: allowed.files.as_ref().map(files).transpose()?,
            #[cfg(all(feature = "process", target_os = "linux"))]
            process: programs.map(|it| it.port_pool(ports.clone())),
            #[cfg(all(feature = "process", target_os = "linux"))]
            programs: allowed.process.as_ref().map(|it| it.programs.clone()).unwrap_or_default(),
            #[cfg(feature = "s3")]
            s3: s3(&allowed.s3)?,
            #[cfg(feature = "docker")]
            docker: match (&allowed.docker, &settings.node) {
                (Some(allowed), Some(node)) => Some(docker(allowed, settings, node).await?.port_pool(ports)),
                // Validation rejects a configuration that enables Docker without naming the node.
                _ => None,
            },
            #[cfg(feature = "wasm")]
            wasm: allowed.wasm.as_ref().map(wasm).transpose()?,
        })
    }

    /// Adds the labels that describe the drivers to the configured ones.
    pub(super) fn labels(&self, settings: &Settings) -> Result<phalanx::Labels, Failure> {
        #[cfg(not(all(feature = "process", target_os = "linux")))]
        let values: [(&str, Option<&str>); 0] = [];
        #[cfg(all(feature = "process", target_os = "linux"))]
        let values = [
            ("python", self.python.as_ref().map(|it| it.version()).filter(|it| !it.is_empty())),
            (
                "isolation",
                settings
                    .drivers
                    .isolation
                    .as_ref()
                    .map(|_| drivers::process::IsolationLevel::detect().name()),
            ),
        ];
        let mut labels = settings.labels.clone();
        for (name, value) in values.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            let label = phalanx_base::Item::new(name).and_then(|it| it.with_value(name, value));
            labels.update(label.map_err(Failure::usage)?).map_err(Failure::usage)?;
        }
        Ok(labels)
    }
}

/// Checks whether the enabled drivers can work on this machine, without side effects.
pub(super) fn check(settings: &Settings) -> Result<(), Failure> {
    let _allowed = &settings.drivers;
    #[cfg(feature = "files")]
    _allowed.files.as_ref().map(files).transpose()?;
    #[cfg(all(feature = "process", target_os = "linux"))]
    if let Some(allowed) = &_allowed.process {
        process_policy(allowed, settings)?.verify().map_err(|error| policy_failure(allowed, &error))?;
    }
    #[cfg(feature = "s3")]
    s3(&_allowed.s3)?;
    #[cfg(feature = "wasm")]
    _allowed.wasm.as_ref().map(wasm_policy).transpose()?;
    Ok(())
}

fn data(allowed: &crate::config::DataSettings, cluster: &str) -> Result<phalanx::DataServer, Failure> {
    use phalanx::{ReplicaStoreConfig, SystemWallClock, WallClock};
    let config = ReplicaStoreConfig { cluster: cluster.to_owned(), bytes_max: allowed.bytes_max };
    let server = phalanx::DataServer::open(&allowed.directory, config, || SystemWallClock.unix_ms());
    server.map_err(Failure::usage)
}

/// Opens the key-value store, which is persistent if the agent has a data directory.
#[cfg(feature = "kv")]
async fn kv(
    allowed: &crate::config::KvSettings,
    data_dir: Option<&std::path::Path>,
) -> Result<drivers::kv::KvStore, Failure> {
    use drivers::kv::{KvLimits, KvOpenError, KvStore};
    let limits = KvLimits {
        keys_max: allowed.keys_max,
        value_bytes_max: usize::try_from(allowed.value_bytes_max).unwrap_or(usize::MAX),
        bytes_max: allowed.bytes_max,
        ..KvLimits::default()
    };
    let entropy = phalanx::SystemEntropy::new();
    let Some(directory) = data_dir.map(|directory| directory.join("kv")) else {
        tracing::warn!("data-dir is not set: the key-value store will be lost when the agent exits");
        return Ok(KvStore::new(limits, &entropy));
    };
    let is_in_use = |error: &KvOpenError| matches!(error, KvOpenError::InUse { .. });
    let opened =
        super::node::retry_while_in_use(|| KvStore::open(&directory, limits, &entropy), is_in_use).await;
    opened.map_err(Failure::failed)
}

#[cfg(feature = "s3")]
fn s3(allowed: &[String]) -> Result<Option<drivers::s3::Endpoints>, Failure> {
    if allowed.is_empty() {
        return Ok(None);
    }
    let endpoints = drivers::s3::Endpoints::new(allowed);
    endpoints.map(Some).map_err(|error| Failure::usage(format!("drivers.s3.endpoints: {error}")))
}

#[cfg(feature = "files")]
fn files(allowed: &crate::config::FilesSettings) -> Result<drivers::files::FileServer, Failure> {
    use drivers::files::{Access, FileServer, FilesPolicy};
    let mut policy = FilesPolicy::new().transfers_max(allowed.transfers_max);
    if let Some(bytes) = allowed.file_bytes_max {
        policy = policy.file_bytes_max(bytes);
    }
    for (name, (directory, access)) in &allowed.roots {
        let access = match access {
            crate::config::Access::Read => Access::Read,
            crate::config::Access::Write => Access::Write,
            crate::config::Access::ReadWrite => Access::ReadWrite,
        };
        policy = policy.root(name, directory, access);
    }
    FileServer::open(&policy).map_err(Failure::usage)
}

#[cfg(all(feature = "process", target_os = "linux"))]
fn process(
    allowed: &crate::config::ProcessSettings,
    settings: &Settings,
) -> Result<drivers::process::Programs, Failure> {
    let programs = drivers::process::Programs::new(process_policy(allowed, settings)?);
    programs.map_err(|error| policy_failure(allowed, &error))
}

#[cfg(all(feature = "process", target_os = "linux"))]
async fn python(
    allowed: &crate::config::ProcessSettings,
    programs: &drivers::process::Programs,
) -> Result<Option<drivers::process::Interpreters>, Failure> {
    // With uv, an empty name selects `python3` if that is usable.
    let fallback = (allowed.uv.is_some() && allowed.shell.is_none()).then_some("");
    let Some(interpreter) = allowed.python.as_deref().or(fallback) else { return Ok(None) };
    match programs.python(interpreter, allowed.python_idle_timeout).await {
        Ok(python) => Ok(Some(python)),
        Err(_) if allowed.shell.is_some() && allowed.uv.is_some() => {
            Ok(programs.python("", allowed.python_idle_timeout).await.ok())
        }
        // A personal node has only guessed the interpreter, and is useful without one.
        Err(error) if allowed.shell.is_some() => {
            tracing::warn!(%error, "Python functions cannot run: set PHALANX_PYTHON to an interpreter");
            Ok(None)
        }
        Err(error) => Err(Failure::usage(format!("drivers.python.interpreter: {error}"))),
    }
}

/// Converts an error in the process driver's policy into a usage error that names the offending configuration
/// key.
#[cfg(all(feature = "process", target_os = "linux"))]
fn policy_failure(
    allowed: &crate::config::ProcessSettings,
    error: &drivers::process::PolicyError,
) -> Failure {
    use crate::size::Size;
    use drivers::process::PolicyError;
    let key = match error {
        PolicyError::LogBytes(bytes) => {
            let (per_program, total) = (Size(*bytes), Size(allowed.logs_bytes_max));
            let message = format!(
                "drivers.process.log-bytes-max is {per_program}: it must be at least 2 MiB and at most \
                 logs-bytes-max ({total})"
            );
            return Failure::usage(message);
        }
        PolicyError::Program(_) => "programs",
        PolicyError::Root { .. } => "roots",
        PolicyError::Cgroup(_) => "cgroup",
        _ => "logs",
    };
    Failure::usage(format!("drivers.process.{key}: {error}"))
}

#[cfg(all(feature = "process", target_os = "linux"))]
fn process_policy(
    allowed: &crate::config::ProcessSettings,
    settings: &Settings,
) -> Result<drivers::process::Policy, Failure> {
    use drivers::process::{Isolation, IsolationLevel, Limits, Policy, Supervisor};
    let limits = Limits {
        memory_bytes: allowed.memory_bytes_max,
        processes: allowed.processes_max,
        cpu_percent: allowed.cpu_percent_max,
        cpu_seconds: allowed.cpu_seconds_max,
        open_files: allowed.open_files_max,
    };
    let mut policy = Policy::new(&allowed.logs, Supervisor::ThisProgram)
        .limits(limits)
        .programs_max(allowed.programs_max)
        .item_bytes_max(allowed.item_bytes_max)
        .log_bytes_max(allowed.log_bytes_max, allowed.logs_bytes_max);
    for program in &allowed.programs {
        policy = policy.allow_program(program);
    }
    for root in &allowed.roots {
        policy = policy.allow_root(root);
    }
    if let Some(shell) = &allowed.shell {
        let variables = std::env::vars_os();
        let text =
            variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let text = text.filter(|(name, _)| (shell.inherits)(name));
        policy = policy.like_shell(shell.directory.clone(), text.collect(), shell.hosts_items);
    }
    if let Some(uv) = &allowed.uv {
        uv.metadata().map_err(|it| Failure::usage(format!("drivers.python.uv: {}: {it}", uv.display())))?;
        policy = policy.allow_python_environments(uv.display().to_string(), allowed.python_cache_bytes_max);
    }
    if allowed.keeps {
        policy = policy.allow_keeping();
    }
    if allowed.runs_uploads {
        policy = policy.allow_running_uploads();
    }
    if allowed.no_new_privileges {
        policy = policy.no_new_privileges();
    }
    for variable in &allowed.environment_allowed {
        policy = policy.allow_environment(&variable.0);
    }
    if let Some(user) = &allowed.user {
        let (uid, gid) = super::user::find(user)?;
        policy = policy.run_as(uid, gid).supplementary_groups(super::user::groups(user)?);
    }
    if let Some(cgroup) = &allowed.cgroup {
        policy = policy.cgroup(cgroup);
    }
    if let Some(isolation) = &settings.drivers.isolation {
        if IsolationLevel::detect() == IsolationLevel::Limits {
            let problem = "drivers.process.isolation cannot restrict file access: use Linux 5.19 or later, with \
                 landlock in /sys/kernel/security/lsm, and allow its system calls";
            if isolation.is_required {
                return Err(Failure::usage(problem));
            }
            tracing::warn!("{problem}");
        }
        let uid = match &allowed.user {
            Some(user) => super::user::find(user)?.0,
            None => rustix::process::geteuid().as_raw(),
        };
        if uid == 0 {
            tracing::warn!(
                "isolated programs that run as root can read each other's secrets: set drivers.process.user"
            );
        }

        let mut hidden = [&isolation.hidden[..], std::slice::from_ref(&settings.socket)].concat();
        // The same user may have a second node, and logins beside its configuration.
        for (_, node) in crate::installation::own_nodes() {
            hidden.extend(node.config.parent().filter(|_| !node.is_system).map(Into::into));
            hidden.extend([node.credential, node.data]);
        }
        policy = policy.isolate(Isolation { writable: isolation.writable.clone(), hidden });
    }
    Ok(policy)
}

/// Returns the cluster name with which containers are labelled. Personal clusters all have the same name, and must
/// not remove each other's containers as orphans.
#[cfg(feature = "docker")]
fn container_owner(settings: &Settings) -> String {
    match settings.drivers.process.as_ref().filter(|process| process.shell.is_some()) {
        Some(process) => {
            let hash = blake3::hash(process.logs.as_os_str().as_encoded_bytes());
            format!("{}-{:.12}", settings.cluster, hash.to_hex().as_str())
        }
        None => settings.cluster.clone(),
    }
}

#[cfg(feature = "docker")]
async fn docker(
    allowed: &crate::config::DockerSettings,
    settings: &Settings,
    node: &phalanx::NodeId,
) -> Result<drivers::docker::Containers, Failure> {
    use drivers::docker::Containers;
    let policy = settings.data_dir.iter().fold(docker_policy(allowed), drivers::docker::Policy::cache_in);
    let cluster = &container_owner(settings);
    let containers = Containers::open(policy, cluster, node, &phalanx::SystemEntropy::new()).await;
    containers.map_err(Failure::usage)
}

/// Builds the Docker driver's policy, which allows only what the configuration lists.
#[cfg(feature = "docker")]
fn docker_policy(allowed: &crate::config::DockerSettings) -> drivers::docker::Policy {
    use drivers::docker::{Access, Limits, OnOrphans, Policy};
    let limits = Limits {
        memory_bytes: allowed.memory_bytes_max,
        cpu_percent: allowed.cpu_percent_max,
        processes: Some(allowed.processes_max),
    };
    let access = |access: crate::config::Access| match access {
        crate::config::Access::Read => Access::Read,
        crate::config::Access::Write | crate::config::Access::ReadWrite => Access::ReadWrite,
    };
    let mut policy = Policy::new(&allowed.socket)
        .limits(limits)
        .kept_max(allowed.kept_max)
        .containers_max(allowed.containers_max)
        .log_bytes_max(allowed.log_bytes_max)
        .daemon_away_max(allowed.daemon_away_max)
        .on_orphans(if allowed.reports_orphans { OnOrphans::Report } else { OnOrphans::Remove });
    policy = allowed.images.iter().fold(policy, Policy::allow_image);
    policy = allowed.networks.iter().fold(policy, Policy::allow_network);
    for (directory, mode) in &allowed.directories {
        policy = policy.allow_directory(directory, access(*mode));
    }
    for (volume, mode) in &allowed.volumes {
        policy = policy.allow_volume(volume, access(*mode));
    }
    if let Some(ports) = &allowed.ports {
        policy = policy.allow_ports(ports.address, ports.ports.clone());
    }
    if let Some(bytes) = allowed.archive_bytes_max {
        policy = policy.allow_archives(bytes);
    }
    policy = if allowed.pull { policy.allow_pull() } else { policy };
    policy = if allowed.exec { policy.allow_exec() } else { policy };
    if allowed.privileged { policy.allow_privileged() } else { policy }
}

#[cfg(feature = "wasm")]
fn wasm(allowed: &crate::config::WasmSettings) -> Result<drivers::wasm::WasmHost, Failure> {
    drivers::wasm::WasmHost::open(wasm_policy(allowed)?).map_err(Failure::usage)
}

#[cfg(feature = "wasm")]
fn wasm_policy(allowed: &crate::config::WasmSettings) -> Result<drivers::wasm::WasmPolicy, Failure> {
    use drivers::wasm::{Grant, WasmLimits, WasmPolicy};
    let limits = WasmLimits {
        module_bytes_max: allowed.module_bytes_max,
        modules_max: allowed.modules_max,
        memory_bytes_max: usize::try_from(allowed.memory_bytes_max).unwrap_or(usize::MAX),
        turn_time: allowed.turn_time,
        task_time: allowed.task_time,
        calls_max: allowed.calls_max,
        tasks_max: allowed.tasks_max,
        ..WasmLimits::default()
    };
    let policy = allowed.directory.as_ref().map_or_else(WasmPolicy::in_memory, WasmPolicy::kept_in);
    let mut policy = policy.limits(limits);
    for (name, key) in &allowed.signers {
        policy = policy.allow_signer(name, key.parse().map_err(Failure::usage)?);
    }
    for grant in &allowed.grants {
        policy = policy.grant(match grant {
            crate::config::Grant::Log => Grant::Log,
            crate::config::Grant::Emit => Grant::Emit,
            crate::config::Grant::Commands => Grant::Commands,
            crate::config::Grant::Data => Grant::Data,
        });
    }
    Ok(policy)
}

/// Registers the agent's job classes with a control node builder or a worker builder.
macro_rules! with_jobs {
    ($builder:expr, $handlers:expr) => {{
        let mut builder = $builder;
        let handlers: $crate::agent::jobs::Handlers = $handlers;
        if let Some(data) = handlers.data {
            builder = builder.job::<phalanx::Copies>(data);
        }
        #[cfg(feature = "kv")]
        if let Some(kv) = handlers.kv {
            builder = builder.job::<phalanx_drivers::kv::Kv>(kv);
        }
        #[cfg(feature = "files")]
        if let Some(files) = handlers.files {
            builder = builder.job::<phalanx_drivers::files::Files>(files);
        }
        #[cfg(all(feature = "process", target_os = "linux"))]
        if let Some(process) = handlers.process {
            use phalanx_drivers::process::Process;
            use phalanx_operator::api::nodes::programs::AllowedPrograms;
            let programs = handlers.programs;
            let list = phalanx::request_fn(move |_, ()| std::future::ready(Ok(programs.clone())));
            builder = builder.job::<AllowedPrograms>(list).job::<Process>(process);
        }
        #[cfg(all(feature = "process", target_os = "linux"))]
        if let Some(python) = handlers.python {
            builder = builder.job::<phalanx_drivers::process::Python>(python);
        }
        if let Some(route) = handlers.local_route {
            builder = builder.local_route(route);
        }
        #[cfg(feature = "s3")]
        if let Some(endpoints) = handlers.s3 {
            builder = builder.s3(endpoints);
        }
        #[cfg(feature = "docker")]
        if let Some(docker) = handlers.docker {
            builder = builder.job::<phalanx_drivers::docker::Docker>(docker);
        }
        #[cfg(feature = "wasm")]
        if let Some(wasm) = handlers.wasm {
            builder = builder.job::<phalanx_drivers::wasm::Wasm>(wasm);
        }
        builder
    }};
}
pub(super) use with_jobs;
