//! The Docker daemon that the demo's workers use: the machine's own, or else a private one that runs for the
//! duration of the demo. In both cases the demo removes its containers and image afterwards.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bollard::query_parameters::{
    ListContainersOptionsBuilder, RemoveContainerOptionsBuilder, RemoveImageOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, Docker as Api};
use phalanx_core::{Entropy, SystemEntropy};
use test_kit::docker::{self, BUSYBOX, Engine};

use crate::protocol::{DockerAccess, IMAGE};

/// The default socket of the Docker daemon.
const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

/// The timeout of Docker API requests, in seconds.
const API_TIMEOUT_S: u64 = 60;

/// The labels that the Docker driver sets on containers.
const CLUSTER_LABEL: &str = "phalanx.cluster";
const WORKER_LABEL: &str = "phalanx.worker";

/// The advice in errors about a missing daemon.
const ADVICE: &str = "start a Docker daemon and set DOCKER_HOST=unix://… to its socket, or run the demo as root with the \
     Debian packages docker.io and busybox-static installed";

/// A connection to the Docker daemon, and the demo's image archive.
pub(crate) struct Daemon {
    api: Api,
    access: DockerAccess,
    archive: PathBuf,
    /// The private daemon, if the demo started one. Dropping it stops the daemon.
    private: Option<docker::Daemon>,
}

impl Daemon {
    /// Builds the image archive in `directory`, and connects to a daemon, starting a private one if
    /// necessary.
    ///
    /// # Errors
    /// Fails if busybox or a daemon is not available, with a message that says what to install.
    pub(crate) async fn find(directory: &Path) -> Result<Self, String> {
        fs::metadata(BUSYBOX).map_err(|error| {
            format!("cannot read {BUSYBOX}: {error}; install the Debian package busybox-static")
        })?;
        let image = docker::archive(&docker::image("demo"), &[IMAGE]);
        let archive = directory.join("image.tar");
        fs::write(&archive, image).map_err(|error| format!("cannot write {}: {error}", archive.display()))?;
        let (api, socket, private) = match std::env::var("DOCKER_HOST") {
            Ok(host) => {
                let path = host.strip_prefix("unix://").ok_or_else(|| {
                    format!("DOCKER_HOST is {host}, but the Docker driver needs a Unix socket: {ADVICE}")
                })?;
                let api = connect(Path::new(path)).await;
                (
                    api.ok_or_else(|| format!("cannot connect to a Docker daemon at {host}: {ADVICE}"))?,
                    path.into(),
                    None,
                )
            }
            Err(_) => match connect(Path::new(DEFAULT_SOCKET)).await {
                Some(api) => (api, DEFAULT_SOCKET.into(), None),
                None if !rustix::process::geteuid().is_root() => {
                    return Err(format!("cannot connect to a Docker daemon at {DEFAULT_SOCKET}: {ADVICE}"));
                }
                None => {
                    let private = docker::Daemon::start(Engine::Docker).await?;
                    let api =
                        connect(&private.socket()).await.ok_or("the private Docker daemon has stopped")?;
                    (api, private.socket(), Some(private))
                }
            },
        };
        let label = format!("demo-{:016x}", SystemEntropy::new().bits64());
        Ok(Self { api, access: DockerAccess { socket, label }, archive, private })
    }

    /// Returns the settings that a worker needs to use the daemon.
    pub(crate) fn access(&self) -> DockerAccess {
        self.access.clone()
    }

    /// Returns the path of the image archive.
    pub(crate) fn archive(&self) -> PathBuf {
        self.archive.clone()
    }

    /// Returns whether the demo started this daemon itself.
    pub(crate) fn is_private(&self) -> bool {
        self.private.is_some()
    }

    /// Removes the demo's containers and image. Returns how many leftover containers it found for each
    /// worker.
    ///
    /// # Errors
    /// Returns the daemon's error message. Containers or the image may then remain.
    pub(crate) async fn clear(&self) -> Result<BTreeMap<String, u64>, String> {
        let message = |error: bollard::errors::Error| error.to_string();
        let label = format!("{CLUSTER_LABEL}={}", self.access.label);
        let filters = [("label".to_owned(), vec![label])].into();
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listed = self.api.list_containers(Some(options)).await.map_err(message)?;
        let mut found: BTreeMap<String, u64> = BTreeMap::new();
        for container in listed {
            let worker = container.labels.and_then(|mut labels| labels.remove(WORKER_LABEL));
            *found.entry(worker.unwrap_or_default()).or_default() += 1;
            let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
            self.api
                .remove_container(&container.id.unwrap_or_default(), Some(options))
                .await
                .map_err(message)?;
        }
        let options = RemoveImageOptionsBuilder::new().force(true).build();
        match self.api.remove_image(IMAGE, Some(options), None).await {
            // A 404 means that the image was never loaded.
            Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) | Ok(_) => {
                Ok(found)
            }
            Err(error) => Err(message(error)),
        }
    }
}

/// Connects to the daemon at `socket`. Returns `None` if it does not respond.
async fn connect(socket: &Path) -> Option<Api> {
    let api = Api::connect_with_unix(&socket.to_string_lossy(), API_TIMEOUT_S, API_DEFAULT_VERSION).ok()?;
    let api = api.negotiate_version().await.ok()?;
    api.ping().await.ok().map(|_| api)
}
