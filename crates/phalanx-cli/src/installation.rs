//! The paths of the nodes that `phalanx init` sets up: system paths for root, and XDG paths for other users.

use std::env;
use std::path::{Path, PathBuf};

use phalanx::{Credential, Role};

use crate::config::{Layers, invitation};
use crate::credential::SecretText;
use crate::exit::Failure;

/// The files of this machine's control node or worker.
pub(crate) struct Installation {
    pub(crate) role: Role,
    /// Whether these are the system paths, which match the units in `deploy/systemd`.
    pub(crate) is_system: bool,
    pub(crate) config: PathBuf,
    /// The cluster secret of a control node, or the invitation of a worker.
    pub(crate) credential: PathBuf,
    pub(crate) data: PathBuf,
    /// The working directory of programs. It is outside `data`, because programs may run as another user.
    pub(crate) work: PathBuf,
    pub(crate) socket: PathBuf,
}

impl Installation {
    pub(crate) fn for_current_user(role: Role) -> Result<Self, Failure> {
        if rustix::process::geteuid().is_root() {
            return Ok(Self::system(role));
        }
        let directory = |variable: &str, below_home: &str| {
            let absolute =
                |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
            let base = absolute(variable).or_else(|| Some(absolute("HOME")?.join(below_home)));
            base.map(|base| base.join("phalanx")).ok_or_else(|| {
                Failure::usage(format!("cannot find a directory for the node: set HOME or {variable}"))
            })
        };
        let config = directory("XDG_CONFIG_HOME", ".config")?;
        let state = directory("XDG_STATE_HOME", ".local/state")?;
        // The socket is not in XDG_RUNTIME_DIR, which is deleted when the user logs out.
        Ok(Self::new(role, &config, &state, &state))
    }

    fn system(role: Role) -> Self {
        let [config, state, runtime] = ["/etc/phalanx", "/var/lib/phalanx", "/run/phalanx"].map(Path::new);
        Self { is_system: true, ..Self::new(role, config, state, runtime) }
    }

    fn new(role: Role, config: &Path, state: &Path, runtime: &Path) -> Self {
        let (name, credential) =
            if role == Role::Control { ("control", "secret") } else { ("worker-main", "invitation") };
        Self {
            role,
            is_system: false,
            config: config.join(format!("{role}.toml")),
            credential: config.join(credential),
            data: state.join(name),
            work: state.join(format!("{name}-work")),
            socket: runtime.join(name).join(format!("{role}.sock")),
        }
    }

    /// Returns the node's cluster, if it may be running. A socket that this user may not open counts too, so that
    /// the error says to use `sudo`.
    fn running_cluster(&self) -> Option<String> {
        if !self.socket.try_exists().unwrap_or(self.is_system) {
            return None;
        }
        self.cluster()
    }

    /// Returns the node's cluster, if `phalanx init` has set the node up.
    fn cluster(&self) -> Option<String> {
        let mut layers = Layers::defaults();
        layers.read_file(&self.config).ok()?;
        let value = |key| Some(layers.given(key)?.values.concat());
        // A unit that was installed by hand has the same socket, but sets it in its environment.
        value("cluster").filter(|_| value("socket").is_some_and(|socket| self.socket == Path::new(&socket)))
    }

    /// Reads the credential that the node's configuration names.
    pub(crate) fn read_credential(&self) -> Option<Credential> {
        let mut layers = Layers::defaults();
        layers.read_file(&self.config).ok()?;
        let file = |key| Some(PathBuf::from(layers.given(key)?.values.concat()));
        match self.role {
            Role::Control => Some(SecretText::from_file(&file("secret-file")?).ok()?.secrets().ok()?.into()),
            _ => Some(Credential::from(&invitation(&file("invitation-file")?).ok()?)),
        }
    }
}

/// Returns this user's nodes from `phalanx init`, running or not, each with its cluster.
pub(crate) fn own_nodes() -> impl Iterator<Item = (String, Installation)> {
    let nodes = [Role::Control, Role::Worker].into_iter().flat_map(Installation::for_current_user);
    nodes.filter_map(|node| Some((node.cluster()?, node)))
}

/// Returns the cluster and the socket of each running node from `phalanx init`: the user's own before those of the
/// system, and control nodes before workers.
pub(crate) fn running_nodes() -> impl Iterator<Item = (String, PathBuf)> {
    let roles = [Role::Control, Role::Worker];
    let own = roles.into_iter().filter_map(|role| Installation::for_current_user(role).ok());
    own.chain(roles.map(Installation::system)).filter_map(|node| Some((node.running_cluster()?, node.socket)))
}

/// Returns the first label of this machine's host name, after which a node is named by default.
pub(crate) fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().split('.').next().unwrap_or_default().to_owned()
}

/// Returns the shell through which a worker keeps the user's environment. Unlike bash, dash drops exported functions,
/// such as `module`.
pub(crate) fn environment_shell() -> &'static str {
    if Path::new("/bin/bash").exists() { "/bin/bash --posix" } else { "/bin/sh" }
}
