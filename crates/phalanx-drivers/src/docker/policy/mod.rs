//! The policy that limits what callers may do with a worker's Docker daemon. Everything is denied by default.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;

use super::error::DockerError;
use super::limits::Limits;
use super::reference::{Pattern, Reference};
use super::registry_login::RegistryLogin;
use super::run::{ARGUMENTS_MAX, Mount, MountSource, PARTS_MAX, Run, TEXT_BYTES_MAX};

/// The default limit on concurrent containers, chosen so that a small machine can run that many.
const CONTAINERS_MAX: u32 = 16;
/// The default process limit per container: enough for a large program, but stops a fork bomb.
const PROCESSES_MAX: u32 = 1_024;
/// The default rate limit for output events, in bytes per second. It is enough for output that a person or a
/// build server reads.
const EVENT_BYTES_PER_SECOND: u64 = 1 << 20;
/// The default size limit of the daemon's log of one container: enough for an operator to inspect on the
/// machine.
const LOG_BYTES_MAX: u64 = 10 << 20;
/// The default time that the daemon may be unreachable while a container runs. Allows for a restart during an
/// update.
const DAEMON_RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The name of the network that gives a container no connectivity.
pub(super) const NO_NETWORK: &str = "none";

/// The access that containers may have to a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read-only access.
    Read,
    /// Read and write access.
    ReadWrite,
}

/// The action that a starting worker takes on containers left by its earlier runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnOrphans {
    /// Remove the orphaned containers, except those that have exited and whose caller asked to keep them
    /// after exit.
    #[default]
    Remove,
    /// Leave the orphaned containers running, and list them on request. The tasks that started them count as
    /// lost.
    Report,
}

/// The limits on what callers may do with a worker's Docker daemon. A new policy allows no image, so nothing
/// can run.
#[derive(Debug, Clone)]
pub struct Policy {
    pub(super) socket: PathBuf,
    images: Vec<String>,
    patterns: Vec<Pattern>,
    may_pull: bool,
    pub(super) archive_bytes_max: Option<u64>,
    limits: Limits,
    networks: BTreeSet<String>,
    ports: Option<(IpAddr, RangeInclusive<u16>)>,
    directories: Vec<(PathBuf, Access)>,
    volumes: SortedMap<String, Access>,
    may_exec: bool,
    may_be_privileged: bool,
    pub(super) kept_max: u32,
    pub(super) containers_max: u32,
    pub(super) event_bytes_per_second_max: u64,
    pub(super) log_bytes_max: u64,
    pub(super) daemon_away_max: Duration,
    pub(super) on_orphans: OnOrphans,
    pub(super) cache_parent: PathBuf,
}

/// An error in a Docker [`Policy`].
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// An image pattern is malformed.
    #[error(
        "invalid image pattern {0:?}: use a form such as `alpine`, `alpine:3.*`, \
         `registry.example/team/*`, a name with a digest, or `*`"
    )]
    Image(String),
    /// An allowed network is not a plain network name, for example `container:NAME`.
    #[error(
        "cannot allow the network {0:?}: use the name of a Docker network, not another container's network"
    )]
    Network(String),
    /// An allowed directory cannot be resolved.
    #[error("cannot use the directory {folder}: {source}; create it, or specify another one")]
    Folder {
        /// The directory's path.
        folder: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A volume name is malformed.
    #[error("invalid volume name {0:?}: use at least two characters from letters, digits, `_`, `.` and `-`")]
    Volume(String),
}

/// The resolved settings for running a container, after the request has passed the policy check.
#[derive(Debug)]
pub(super) struct Permit {
    pub(super) image: Reference,
    pub(super) limits: Limits,
    /// The mounts, with host paths canonicalized.
    pub(super) mounts: Vec<Mount>,
    /// The host address on which ports are published.
    pub(super) address: IpAddr,
    /// The IDs of the GPUs that the worker has reserved.
    pub(super) gpus: Vec<String>,
    pub(super) login: Option<RegistryLogin>,
}

impl Policy {
    /// Creates a policy that allows nothing, for the daemon at `socket` (usually `/var/run/docker.sock`).
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
            images: Vec::new(),
            patterns: Vec::new(),
            may_pull: false,
            archive_bytes_max: None,
            limits: Limits { processes: Some(PROCESSES_MAX), ..Limits::default() },
            networks: BTreeSet::from([NO_NETWORK.to_owned()]),
            ports: None,
            directories: Vec::new(),
            volumes: SortedMap::new(),
            may_exec: false,
            may_be_privileged: false,
            kept_max: 0,
            containers_max: CONTAINERS_MAX
                .max(std::thread::available_parallelism().map_or(1, usize::from) as u32),
            event_bytes_per_second_max: EVENT_BYTES_PER_SECOND,
            log_bytes_max: LOG_BYTES_MAX,
            daemon_away_max: DAEMON_RECONNECT_TIMEOUT,
            on_orphans: OnOrphans::default(),
            cache_parent: std::env::temp_dir(),
        }
    }

    /// Allows images that match a pattern: `alpine`, `alpine:3.*`, `registry.example/team/*`, `app@sha256:…`,
    /// or `*` for all. `*` matches any characters after the registry. A pattern without a tag matches all
    /// tags and digests. A pattern with a tag matches no digests. Anyone who can push a matching image
    /// controls what runs.
    #[must_use]
    pub fn allow_image(mut self, pattern: impl Into<String>) -> Self {
        self.images.push(pattern.into());
        self
    }

    /// Allows pulling permitted images with the daemon's own access to their registries. By default, only
    /// local and uploaded images can be used.
    #[must_use]
    pub fn allow_pull(mut self) -> Self {
        self.may_pull = true;
        self
    }

    /// Allows uploading image archives of up to `archive_bytes_max` bytes. An archive is rejected if it
    /// contains an image name that the policy does not allow. Only the names are checked, so the sender can
    /// store any content under an allowed name. By default, no archives are allowed.
    #[must_use]
    pub fn allow_archives(mut self, archive_bytes_max: u64) -> Self {
        self.archive_bytes_max = Some(archive_bytes_max);
        self
    }

    /// Sets the maximum resource limits of a container. Default: 1,024 processes and no other limit.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Allows a Docker network by name. With `host`, a container can reach services that listen on the host's
    /// loopback interface. Default: only `none`.
    #[must_use]
    pub fn allow_network(mut self, network: impl Into<String>) -> Self {
        self.networks.insert(network.into());
        self
    }

    /// Allows containers to publish host ports in this range on `address`. Default: no ports.
    #[must_use]
    pub fn allow_ports(mut self, address: IpAddr, ports: RangeInclusive<u16>) -> Self {
        self.ports = Some((address, ports));
        self
    }

    /// Allows containers to mount this host directory and everything below it. Root in a container has root
    /// access to the directory, and anyone who can create links in it should be trusted with the whole disk.
    /// Default: no directories.
    #[must_use]
    pub fn allow_directory(mut self, directory: impl Into<PathBuf>, access: Access) -> Self {
        self.directories.push((directory.into(), access));
        self
    }

    /// The former name of [`allow_directory`](Self::allow_directory).
    #[deprecated(since = "0.1.13", note = "renamed to `allow_directory`")]
    #[must_use]
    pub fn allow_folder(self, directory: impl Into<PathBuf>, access: Access) -> Self {
        self.allow_directory(directory, access)
    }

    /// Allows containers to mount this Docker volume, which is created if it does not exist. Default: no
    /// volumes.
    #[must_use]
    pub fn allow_volume(mut self, volume: impl Into<String>, access: Access) -> Self {
        self.volumes.insert(volume.into(), access);
        self
    }

    /// Allows executing commands in running containers. Denied by default.
    #[must_use]
    pub fn allow_exec(mut self) -> Self {
        self.may_exec = true;
        self
    }

    /// Allows privileged containers, which have root access to the host. Denied by default.
    #[must_use]
    pub fn allow_privileged(mut self) -> Self {
        self.may_be_privileged = true;
        self
    }

    /// Sets the maximum number of containers that callers can keep after those containers have exited.
    /// Default: 0.
    #[must_use]
    pub fn kept_max(mut self, kept_max: u32) -> Self {
        self.kept_max = kept_max;
        self
    }

    /// Sets how many Docker tasks may run concurrently. Default: one per core, and at least 16.
    #[must_use]
    pub fn containers_max(mut self, containers_max: u32) -> Self {
        self.containers_max = containers_max;
        self
    }

    /// Sets how many bytes of a container's output are emitted as events per second. For output beyond this
    /// rate, the events give only its offsets and not its bytes. Default: 1 MiB.
    #[must_use]
    pub fn event_bytes_per_second_max(mut self, bytes: u64) -> Self {
        self.event_bytes_per_second_max = bytes;
        self
    }

    /// Sets the size limit of the daemon's log of each container, in bytes. Default: 10 MiB.
    #[must_use]
    pub fn log_bytes_max(mut self, bytes: u64) -> Self {
        self.log_bytes_max = bytes;
        self
    }

    /// Sets how long the daemon may be unreachable before the task of a running container fails. Default: 30
    /// seconds.
    #[must_use]
    pub fn daemon_away_max(mut self, away_max: Duration) -> Self {
        self.daemon_away_max = away_max;
        self
    }

    /// Sets the action taken on containers left by earlier runs of the worker. Default:
    /// [`OnOrphans::Remove`].
    #[must_use]
    pub fn on_orphans(mut self, on_orphans: OnOrphans) -> Self {
        self.on_orphans = on_orphans;
        self
    }

    /// Sets the directory below which the files of batches are cached. The daemon mounts shared files from there, so it
    /// must see the same path. Default: the temporary directory.
    #[must_use]
    pub fn cache_in(mut self, directory: impl Into<PathBuf>) -> Self {
        self.cache_parent = directory.into();
        self
    }

    /// Validates the policy and canonicalizes its directories. Blocks on file system access.
    pub(super) fn validated(mut self) -> Result<Self, PolicyError> {
        for image in &self.images {
            let pattern = Pattern::parse(image).ok_or_else(|| PolicyError::Image(image.clone()))?;
            self.patterns.push(pattern);
        }
        // Reject names such as `container:…`, which would join the network of any other container, whoever
        // owns it.
        if let Some(network) = self.networks.iter().find(|name| !is_object_name(name)) {
            return Err(PolicyError::Network(network.clone()));
        }
        if let Some(volume) = self.volumes.keys().find(|name| !is_object_name(name)) {
            return Err(PolicyError::Volume(volume.clone()));
        }
        for (directory, _) in &mut self.directories {
            let real = directory.canonicalize();
            *directory = real.map_err(|source| PolicyError::Folder { folder: directory.clone(), source })?;
        }
        Ok(self)
    }

    /// Returns the full reference of an image if the policy allows it.
    pub(super) fn image(&self, image: &str) -> Result<Reference, DockerError> {
        let not_allowed = || DockerError::ImageNotAllowed(super::error::shortened(image));
        let reference = Reference::parse(image).ok_or_else(not_allowed)?;
        let is_allowed = self.patterns.iter().any(|pattern| pattern.matches(&reference));
        is_allowed.then_some(reference).ok_or_else(not_allowed)
    }

    /// Checks that the policy has an address on which ports are published.
    pub(super) fn publish(&self) -> Result<(), DockerError> {
        allowed(self.ports.is_some(), "publishing ports (`ports` in the agent's configuration)")
    }

    /// Checks that the policy allows pulling images.
    pub(super) fn pull(&self) -> Result<(), DockerError> {
        allowed(self.may_pull, "pulling images")
    }

    /// Checks that the policy allows executing commands in containers.
    pub(super) fn exec(&self) -> Result<(), DockerError> {
        allowed(self.may_exec, "running commands in containers")
    }

    /// Checks a run against the policy. Blocks on file system access.
    pub(super) fn check(&self, run: &Run) -> Result<Permit, DockerError> {
        let image = self.image(&run.image)?;
        check_texts(run)?;
        allowed(self.networks.contains(&run.network), &format!("the network {:?}", run.network))?;
        allowed(self.may_be_privileged || !run.privileged, "privileged containers")?;
        allowed(self.kept_max > 0 || !run.keep, "keeping containers")?;
        let address = self.ports.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |(address, _)| *address);
        for port in &run.ports {
            let is_allowed = self.ports.as_ref().is_some_and(|(_, ports)| ports.contains(&port.host_port));
            allowed(is_allowed && port.host_port != 0, &format!("the port {}", port.host_port))?;
        }
        let mounts = run.mounts.iter().map(|mount| self.mount(mount)).collect::<Result<_, _>>()?;
        let limits = self.limits.min(run.limits);
        if limits.has_zero() {
            return Err(DockerError::Invalid(
                "a limit is 0, which the daemon treats as unlimited".to_owned(),
            ));
        }
        Ok(Permit { image, limits, mounts, address, gpus: Vec::new(), login: None })
    }

    fn mount(&self, mount: &Mount) -> Result<Mount, DockerError> {
        let target = Path::new(&mount.target);
        if !target.is_absolute() || target.components().any(|component| component == Component::ParentDir) {
            return Err(DockerError::Invalid(format!(
                "the mount target {:?} must be an absolute path without `..`",
                mount.target
            )));
        }
        let permits = |access: Access| mount.read_only || access == Access::ReadWrite;
        let source = match &mount.source {
            MountSource::Memory(bytes) => MountSource::Memory(*bytes),
            MountSource::Volume(name) => {
                let is_allowed = self.volumes.get(name).is_some_and(|access| permits(*access));
                allowed(is_allowed, &format!("the volume {name:?}"))?;
                MountSource::Volume(name.clone())
            }
            MountSource::Host(path) => {
                // Missing and forbidden paths get the same error, so that callers cannot probe the file
                // system.
                let refused = || DockerError::Refused(format!("the directory {path:?}"));
                let real = Path::new(path).canonicalize().map_err(|_| refused())?;
                let mut roots = self.directories.iter();
                let is_allowed = Path::new(path).is_absolute()
                    && roots.any(|(root, access)| real.starts_with(root) && permits(*access));
                let real = real.into_os_string().into_string().ok().filter(|_| is_allowed);
                MountSource::Host(real.ok_or_else(refused)?)
            }
        };
        Ok(Mount { source, target: mount.target.clone(), read_only: mount.read_only })
    }
}

fn allowed(is_allowed: bool, what: &str) -> Result<(), DockerError> {
    if is_allowed { Ok(()) } else { Err(DockerError::Refused(super::error::shortened(what))) }
}

/// Returns whether `name` is a valid network or volume name by the daemon's rules.
fn is_object_name(name: &str) -> bool {
    let is_first = |first: u8| first.is_ascii_alphanumeric();
    let is_other = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.len() >= 2 && name.bytes().next().is_some_and(is_first) && name.bytes().all(is_other)
}

/// Validates the strings of a run and its numbers of mounts and ports.
fn check_texts(run: &Run) -> Result<(), DockerError> {
    let arguments = || run.entrypoint.iter().flatten().chain(run.command.iter().flatten());
    let other =
        [&run.folder, &run.user].into_iter().flatten().chain(run.mounts.iter().map(|mount| &mount.target));
    let texts =
        arguments().chain(run.environment.iter().flat_map(|(name, value)| [name, value])).chain(other);
    check_strings(arguments().count() + run.environment.len(), texts)?;
    check_names(run.environment.keys())?;
    if run.mounts.len() > PARTS_MAX || run.ports.len() > PARTS_MAX {
        return Err(DockerError::Invalid(format!("more than {PARTS_MAX} mounts or ports")));
    }
    Ok(())
}

/// Checks that arguments and environment variables are within the size limits and contain no NUL byte.
pub(super) fn check_strings<'a>(
    count: usize,
    texts: impl Iterator<Item = &'a String>,
) -> Result<(), DockerError> {
    let invalid = |what: String| Err(DockerError::Invalid(what));
    if count > ARGUMENTS_MAX {
        return invalid(format!("more than {ARGUMENTS_MAX} arguments and environment variables"));
    }
    let mut bytes = 0;
    for text in texts {
        if text.contains('\0') {
            return invalid("a string contains a NUL byte".to_owned());
        }
        bytes += text.len();
    }
    if bytes > TEXT_BYTES_MAX {
        return invalid(format!("arguments, environment variables and paths exceed {TEXT_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Validates the names of environment variables.
pub(super) fn check_names<'a>(mut names: impl Iterator<Item = &'a String>) -> Result<(), DockerError> {
    match names.find(|name| name.is_empty() || name.contains('=')) {
        Some(name) => Err(DockerError::Invalid(format!("{name:?} is not a valid environment variable name"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
