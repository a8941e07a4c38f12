//! The specification of a container to run.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use crate::options::RunOptions;
use crate::options::methods::common_methods;

/// The maximum combined number of a container's arguments and environment variables. The same as for the
/// process driver.
pub const ARGUMENTS_MAX: usize = 4_096;

/// The maximum total size in bytes of the strings in a container's specification, so that the specification
/// fits in one message.
pub const TEXT_BYTES_MAX: usize = 512 << 10;

/// How many bytes of a container's most recent output the worker buffers for callers. Enough for scrollback,
/// and for two pages in flight to an attached caller.
pub const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// The maximum number of mounts, and of ports, per container. More than any image declares.
pub const PARTS_MAX: usize = 64;

/// When to pull a container's image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pull {
    /// Never pull. The image must already be present.
    Never,
    /// Pull only if the image is not present.
    #[default]
    IfNotPresent,
    /// Pull before every run.
    Always,
}

/// The source of a container mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    /// An existing directory or file on the worker's host, given by absolute path.
    Host(String),
    /// A named Docker volume, created if it does not exist.
    Volume(String),
    /// A tmpfs of this size in bytes, which counts toward the container's memory.
    Memory(u64),
}

/// A file system mount in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The host path, volume or tmpfs to mount.
    pub source: MountSource,
    /// The absolute path of the mount point in the container.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

/// The transport protocol of a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A container port to publish on the host address that the policy specifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// The port number in the container.
    pub container_port: u16,
    /// The port number on the host.
    pub host_port: u16,
    /// The port's transport protocol.
    pub protocol: Protocol,
}

/// The specification of a container to run. No shell expansion is applied to any field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The image reference, such as `alpine:3.22` or `registry.example/team/app@sha256:…`.
    pub image: String,
    /// When to pull the image.
    pub pull: Pull,
    /// The program and its leading arguments. `None` uses the image's entry point, and an empty list clears
    /// it.
    pub entrypoint: Option<Vec<String>>,
    /// The arguments, or `None` for the image's default command.
    pub command: Option<Vec<String>>,
    /// Environment variables to set in addition to the image's.
    pub environment: BTreeMap<String, String>,
    /// The working directory, or `None` for the image's default.
    pub folder: Option<String>,
    /// The user to run as: `user` or `user:group`, as numbers or names defined in the image. `None` uses the
    /// image's default.
    pub user: Option<String>,
    /// The requested resource limits. The policy's limits apply if they are lower.
    pub limits: Limits,
    /// The container's network: `none`, or one that the policy allows.
    pub network: String,
    /// The ports to publish.
    pub ports: Vec<Port>,
    /// The file systems to mount.
    pub mounts: Vec<Mount>,
    /// Whether the container's root file system is read-only.
    pub read_only: bool,
    /// Whether to run a small init as PID 1, which forwards signals and reaps zombies. The kernel does not
    /// deliver unhandled signals to PID 1, so many programs stop properly only with an init.
    pub init: bool,
    /// Whether the container has full privileges on the host.
    pub privileged: bool,
    /// Whether the container is kept after it exits.
    pub keep: bool,
    /// Whether the output is emitted as events. If not, only the last lines are reported.
    pub output_events: bool,
    /// Whether the container waits for the caller that [follows](super::follow) its output, so that none is
    /// lost. Writes block once [`BACKLOG_BYTES_MAX`] bytes are unread, until the caller reads them or has not
    /// polled for 30 seconds.
    pub attached: bool,
    /// Whether a nonzero exit code fails the task with
    /// [`DockerError::ExitedBadly`](super::DockerError::ExitedBadly), unless the container was asked to stop.
    pub must_succeed: bool,
}

common_methods!(Run);

impl Run {
    /// Creates a run of `image` with the image's defaults and no network. Output is emitted as events, and
    /// the container is removed when it exits.
    #[must_use]
    pub fn new(image: impl Into<String>) -> Self {
        Self {
            image: image.into(),
            pull: Pull::default(),
            entrypoint: None,
            command: None,
            environment: BTreeMap::new(),
            folder: None,
            user: None,
            limits: Limits::default(),
            network: "none".to_owned(),
            ports: Vec::new(),
            mounts: Vec::new(),
            read_only: false,
            init: false,
            privileged: false,
            keep: false,
            output_events: true,
            attached: false,
            must_succeed: false,
        }
    }

    /// Returns the command line shown in task lists: the image, followed by any entry point and command
    /// overrides.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let program = self.entrypoint.iter().chain(&self.command).flatten();
        [&self.image].into_iter().chain(program).cloned().collect()
    }

    /// Sets when to pull the image.
    #[must_use]
    pub fn pull(mut self, pull: Pull) -> Self {
        self.pull = pull;
        self
    }

    /// Sets the arguments. If the image has no entry point, the first one is the program.
    #[must_use]
    pub fn command<A: Into<String>>(mut self, command: impl IntoIterator<Item = A>) -> Self {
        self.command = Some(command.into_iter().map(Into::into).collect());
        self
    }

    /// Overrides the image's entry point.
    #[must_use]
    pub fn entrypoint<A: Into<String>>(mut self, entrypoint: impl IntoIterator<Item = A>) -> Self {
        self.entrypoint = Some(entrypoint.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the user to run as.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Sets the resource limits.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets the container's network.
    #[must_use]
    pub fn network(mut self, network: impl Into<String>) -> Self {
        self.network = network.into();
        self
    }

    /// Publishes a TCP port.
    #[must_use]
    pub fn port(mut self, container_port: u16, host_port: u16) -> Self {
        self.ports.push(Port { container_port, host_port, protocol: Protocol::Tcp });
        self
    }

    /// Adds a read-write mount.
    #[must_use]
    pub fn mount(mut self, source: MountSource, target: impl Into<String>) -> Self {
        self.mounts.push(Mount { source, target: target.into(), read_only: false });
        self
    }

    /// Adds a read-only mount.
    #[must_use]
    pub fn mount_read_only(mut self, source: MountSource, target: impl Into<String>) -> Self {
        self.mounts.push(Mount { source, target: target.into(), read_only: true });
        self
    }

    /// Makes the container's root file system read-only.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.read_only = true;
        self
    }

    /// Runs a small init as PID 1.
    #[must_use]
    pub fn init(mut self) -> Self {
        self.init = true;
        self
    }

    /// Gives the container full privileges on the host. The policy must allow this.
    #[must_use]
    pub fn privileged(mut self) -> Self {
        self.privileged = true;
        self
    }

    /// Keeps the container after it exits. The policy must allow this.
    #[must_use]
    pub fn keep(mut self) -> Self {
        self.keep = true;
        self
    }

    /// Disables output events.
    #[must_use]
    pub fn without_output_events(mut self) -> Self {
        self.output_events = false;
        self
    }

    /// Makes the container wait for the caller that [follows](super::follow) its output, so that no output is
    /// lost.
    #[must_use]
    pub fn attached(mut self) -> Self {
        self.attached = true;
        self
    }

    /// Makes a nonzero exit code fail the task, for example so that a job restarts it. Does not apply if the
    /// container was asked to stop. On failure, the last output lines and the exit code are written to the
    /// task's log.
    #[must_use]
    pub fn must_succeed(mut self) -> Self {
        self.must_succeed = true;
        self
    }
}
