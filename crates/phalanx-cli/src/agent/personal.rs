//! The configuration of nodes that serve only the user who starts them: those of `phalanx dev` and of
//! `phalanx batch run --local`. They ignore the configuration file and the `PHALANX_*` environment variables.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use crate::config::{ConfigArguments, Settings, Shell, Source};
use crate::exit::Failure;

/// The limit on concurrent programs or containers. The node's cores usually limit them first.
const PROGRAMS_MAX: usize = 1_024;

/// The subdirectory of the data directory that is the first root, and so holds the directories of batch items.
pub(super) const ITEMS: &str = "items";

/// The configuration keys of one node, which listens only on loopback.
pub(crate) struct Personal {
    keys: Vec<(&'static str, String)>,
    directory: PathBuf,
    shell: Option<Shell>,
}

impl Personal {
    pub(crate) fn new(cluster: &str, node: &str, directory: PathBuf) -> Self {
        let mut this =
            Self { keys: vec![("data-dir", directory.display().to_string())], directory, shell: None };
        this.set("cluster", cluster).set("node", node).set("listen", "127.0.0.1:0");
        this
    }

    /// Sets a key, or adds a value to a list.
    pub(crate) fn set(&mut self, key: &'static str, value: impl std::fmt::Display) -> &mut Self {
        self.keys.push((key, value.to_string()));
        self
    }

    /// Lets the node run any program with this process's directory and environment variables. With
    /// `hosts_items`, batch items start in that directory too.
    pub(crate) fn allow_programs(&mut self, hosts_items: bool) -> Result<(), Failure> {
        let items = self.directory.join(ITEMS);
        DirBuilder::new().recursive(true).mode(0o700).create(&items).map_err(|error| {
            Failure::failed(format!("cannot create the directory {}: {error}", items.display()))
        })?;
        self.shell = Some(Shell { directory: current_directory()?, hosts_items, inherits: |_| true });
        self.set("drivers.process.programs", "sh").set("drivers.process.programs-max", PROGRAMS_MAX);
        self.set("drivers.process.logs-bytes-max", "8GiB");
        self.set("drivers.process.roots", items.display()).set("drivers.process.roots", "/");
        self.allow_s3();
        if let Ok(uv) = phalanx_commands::staging::uv::find() {
            self.set("drivers.python.uv", uv.display());
        }
        // Only the Python package submits functions to a node that lives inside one command.
        let python = std::env::var("PHALANX_PYTHON").ok().filter(|python| !python.is_empty());
        if let Some(python) = python.or_else(|| (!hosts_items).then(default_python)) {
            self.set("drivers.python.interpreter", python);
        }
        Ok(())
    }

    /// Lets the node use whichever S3 endpoint a secret of the vault names.
    pub(crate) fn allow_s3(&mut self) {
        if cfg!(feature = "s3") {
            self.set("drivers.s3.endpoints", "*");
        }
    }

    /// Lets the node run any image on the Docker daemon at `socket`, with ports published only on loopback.
    pub(crate) fn allow_containers(&mut self, socket: &Path) {
        self.set("drivers.docker.socket", socket.display()).set("drivers.docker.images", "*");
        self.set("drivers.docker.pull", true).set("drivers.docker.exec", true);
        self.set("drivers.docker.networks", "bridge").set("drivers.docker.ports", "127.0.0.1:1024-65535");
        self.set("drivers.docker.containers-max", PROGRAMS_MAX);
    }

    pub(crate) fn read(self) -> Result<(Settings, Source), Failure> {
        let (mut settings, source) = Source::read(ConfigArguments::only(&self.keys))?;
        if let Some(process) = &mut settings.drivers.process {
            process.shell = self.shell;
        }
        Ok((settings, source))
    }
}

/// Returns the interpreter of the virtual environment in which this program is installed, or else the one in `PATH`.
fn default_python() -> String {
    let sibling = std::env::current_exe().ok().map(|program| program.with_file_name("python3"));
    let is_virtual = |python: &PathBuf| python.with_file_name("../pyvenv.cfg").is_file();
    sibling.filter(is_virtual).map_or_else(|| "python3".to_owned(), |python| python.display().to_string())
}

pub(crate) fn current_directory() -> Result<PathBuf, Failure> {
    match std::env::current_dir() {
        Ok(directory) if directory.to_str().is_some() => Ok(directory),
        Ok(_) => Err(Failure::usage("the current directory's path is not UTF-8: change to another one")),
        Err(error) => Err(Failure::usage(format!("cannot use the current directory: {error}"))),
    }
}

/// Returns the socket of the Docker daemon, or the reason why this user cannot run containers.
pub(crate) fn docker_socket() -> Result<PathBuf, String> {
    if !cfg!(feature = "docker") {
        return Err(crate::features::missing("docker"));
    }
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    let path = host.as_deref().map_or(Some("/var/run/docker.sock"), |host| host.strip_prefix("unix://"));
    let path = path.filter(|path| path.starts_with('/')).ok_or("DOCKER_HOST is not a unix:// socket")?;
    match UnixStream::connect(path) {
        Ok(_) => Ok(path.into()),
        Err(error) => Err(format!("cannot connect to Docker at {path}: {error}")),
    }
}
