//! Selects the node that a command connects to.
//!
//! The node is a local agent, reached through its socket; a control node, reached by address with the cluster's secret or a
//! login; or the cluster of `phalanx dev`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};
use std::{env, fs};

use clap::Args;
use phalanx::{Address, Boot, ClusterId, Credential, Login, NodeId, Role, TraceParent};
use phalanx_base::sorted::SharedSort;
use phalanx_commands::local_files::LocalFiles;
use phalanx_operator::api::{ApiOperation, Context, Notice};
use phalanx_operator::{AskError, Calls, Client, ConnectError, FailureKind, Part, default_socket};

use crate::agent::Embedded;
use crate::config::runtime_dir;
use crate::credential::{VARIABLE, secret_text};
use crate::delay::{name_addresses, report_delay, watch_quorum};
use crate::dev_sockets::{self, DevSockets};
use crate::exit::{Exit, Failure};
use crate::host_file::Host;
use crate::installation::{Installation, own_nodes, running_nodes};
use crate::local_path::LocalPath;
use crate::login::Logins;

/// The options that select the node to connect to
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Target {
    /// Socket of a local agent [default: the socket of --cluster, or the only socket]
    #[arg(long, value_name = "PATH", env = "PHALANX_SOCKET", hide_env_values = true)]
    socket: Option<LocalPath>,
    /// Address of a control node; requires --cluster and the secret, or a login. Can be repeated
    #[arg(long, value_name = "HOST:PORT")]
    address: Vec<Address>,
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
    /// Whether the command keeps a local worker's socket instead of falling back to a login.
    #[arg(skip)]
    accepts_worker: bool,
    /// The cluster inside this process, which overrides all options.
    #[arg(skip)]
    embedded: Option<Arc<Embedded>>,
    /// Whether the first connection went to `phalanx dev`. A command never reconnects to another cluster.
    #[arg(skip)]
    is_dev: Arc<OnceLock<bool>>,
    /// The login that the first connection has used, if any.
    #[arg(skip)]
    login: Arc<OnceLock<Login>>,
}

/// The options that name the cluster and provide its secret.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ClusterAccess {
    /// Name of the cluster
    #[arg(long, value_name = "NAME", env = "PHALANX_CLUSTER", hide_env_values = true)]
    pub(crate) cluster: Option<String>,
    /// File that contains the cluster's secret; alternatively, set PHALANX_SECRET or PHALANX_SECRET_FILE
    #[arg(long, value_name = "PATH")]
    pub(crate) secret_file: Option<LocalPath>,
}

impl ClusterAccess {
    /// Reads the cluster's secrets. Returns `None` if neither a flag nor the environment provides them.
    pub(crate) fn secrets(&self) -> Result<Option<phalanx::Secrets>, Failure> {
        let from_environment = || env::var_os("PHALANX_SECRET_FILE").map(PathBuf::from);
        let (file, is_flag) = match &self.secret_file {
            Some(file) => (Some(file.to_path_buf()), true),
            None => (from_environment(), false),
        };
        let Some(text) = secret_text(file.as_deref(), is_flag)? else { return Ok(None) };
        if let Some(warning) = &text.warning {
            errln!("phalanx: {warning}");
        }
        text.secrets().map(Some)
    }
}

impl Target {
    pub(crate) fn at_socket(socket: PathBuf) -> Self {
        Self { socket: Some(LocalPath::unchecked(socket)), ..Self::default() }
    }

    /// Returns the same target for a command that a worker can serve, which must not fall back to a login.
    pub(crate) fn local(&self) -> Self {
        Self { accepts_worker: true, ..self.clone() }
    }

    /// Returns a copy of this target that avoids the control node `avoided`. If the target has reached that node through a
    /// login and without `--address`, the copy uses the addresses of the other control nodes. Otherwise it is unchanged.
    pub(crate) async fn avoiding(&self, avoided: &NodeId) -> Result<Self, Failure> {
        let status = self.connect().await?.status().await?;
        let mut target = self.clone();
        if let Part::Control(control) = status.part
            && self.login.get().is_some()
            && self.address.is_empty()
            && status.node.node == *avoided
        {
            let others = control.members.into_iter().filter(|member| member.node.node != *avoided);
            target.address = others.flat_map(|member| member.addresses).collect();
        }
        Ok(target)
    }

    /// Makes all connections go to a cluster inside this process.
    pub(crate) fn embed(&mut self, cluster: Arc<Embedded>) {
        self.embedded = Some(cluster);
    }

    pub(crate) fn local_files(&self) -> Option<Arc<LocalFiles>> {
        self.embedded.as_ref()?.files.clone()
    }

    pub(crate) fn embedded(&self) -> Option<Arc<Embedded>> {
        self.embedded.clone()
    }

    /// Returns the [`Logins::trust_file`] of the login with which this target has connected, or that of `phalanx dev`.
    pub(crate) fn trust_file(&self) -> Option<PathBuf> {
        if self.is_dev.get() == Some(&true) {
            return Some(DevSockets::for_current_user().trust_file());
        }
        Some(Logins::for_current_user().ok()?.trust_file(self.login.get()?))
    }

    fn remember(&self, login: Login) -> Login {
        self.login.get_or_init(|| login.clone());
        login
    }

    /// Returns whether this target has connected to an agent on this machine, or on one that shares its home directory.
    pub(crate) fn is_socket(&self) -> bool {
        self.embedded.is_none() && self.address.is_empty() && self.login.get().is_none()
    }

    pub(crate) fn is_embedded(&self) -> bool {
        self.embedded.is_some()
    }

    /// Returns the flags on the command line that select a cluster, with their values. A flag whose value equals that of its
    /// environment variable is ignored, because the value may have come from the environment.
    pub(crate) fn flags(&self) -> Vec<(&'static str, OsString)> {
        let unless_inherited =
            |variable, value: Option<OsString>| value.filter(|it| env::var_os(variable).as_ref() != Some(it));
        let socket = unless_inherited("PHALANX_SOCKET", self.socket.as_deref().map(OsString::from));
        let cluster = unless_inherited("PHALANX_CLUSTER", self.access.cluster.as_ref().map(OsString::from));

        let mut flags = Vec::from_iter(socket.map(|path| ("--socket", path)));
        flags.extend(self.address.iter().map(|address| ("--address", address.to_string().into())));
        flags.extend(cluster.map(|name| ("--cluster", name)));
        flags.extend(self.access.secret_file.as_deref().map(|path| ("--secret-file", path.into())));
        flags
    }

    /// Returns the first of the [`flags`](Self::flags).
    pub(crate) fn flag(&self) -> Option<&'static str> {
        self.flags().first().map(|(flag, _)| *flag)
    }

    /// Connects to the selected node.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        if let Some(cluster) = &self.embedded {
            return cluster.connect().await;
        }

        // `--address` conflicts with `--socket`, but overrides `PHALANX_SOCKET`. Clap's `conflicts_with` rejects both.
        if !self.address.is_empty() && self.flag() == Some("--socket") {
            return Err(Failure::usage("--address cannot be used with --socket; pass only one of them"));
        }

        let cluster = self.access.cluster.as_deref();
        if self.address.is_empty() {
            if let Some(socket) = &self.socket {
                return Ok(Client::connect_socket(socket).await?);
            }
            let is_dev = self.is_dev.get().copied().map_or_else(|| selects_dev(cluster), Ok)?;
            let client = match is_dev {
                true => DevSockets::for_current_user().connect().await?,
                false => Box::pin(self.connect_agent_or_login()).await?,
            };
            self.is_dev.get_or_init(|| is_dev);
            return Ok(client);
        }
        let secrets = self.access.secrets()?;
        if secrets.is_none()
            && let Some(login) = login(cluster)
        {
            return crate::login::connect(&self.remember(login?), &self.address).await;
        }
        let Some(cluster) = cluster else {
            return Err(Failure::usage(
                "--address requires --cluster, because authentication depends on the cluster's name",
            ));
        };
        let Some(secrets) = secrets else {
            return Err(Failure::usage(format!(
                "--address requires the cluster's secret or a login: set {VARIABLE}, pass \
                 --secret-file, or run `phalanx login`"
            )));
        };
        let connecting = Box::pin(Client::connect_by(cluster, secrets, &self.address));
        let connected = report_delay(&self.address, connecting).await;
        connected.map_err(|error| name_addresses(error.into(), &self.address))
    }

    /// Connects to the selected node, and returns a context for operations that prints their notices.
    pub(crate) async fn context(&self) -> Result<Context, Failure> {
        let cx = Context::new(self.connect().await?, Arc::default()).with_trace(trace());
        if !self.is_embedded() {
            watch_quorum(&cx);
        }
        Ok(cx.with_notices(|notice| match notice {
            Notice::Warning(text) => errln!("phalanx: {text}"),
            Notice::Progress { lines, .. } => lines.iter().for_each(|line| errln!("{line}")),
            Notice::Stale => warn_stale(),
            Notice::Page { .. } => {}
        }))
    }

    /// Invokes one operation at the selected node.
    pub(crate) async fn invoke<O: ApiOperation>(&self, operation: O) -> Result<O::Response, Failure> {
        Ok(self.context().await?.invoke(operation).await?)
    }

    /// Connects to a control node, through which any worker can be called.
    pub(crate) async fn calls(&self) -> Result<Calls, Failure> {
        Ok(in_trace(self.connect().await?.calls().await?))
    }

    /// Like [`calls`](Self::calls), for a command that transfers a lot of data.
    #[cfg(feature = "files")]
    pub(crate) async fn bulk_calls(&self) -> Result<Calls, Failure> {
        Ok(in_trace(self.connect().await?.bulk_calls().await?))
    }

    /// Connects to the local agent, or falls back to a login. The login is used if there is no agent. It is also used if the
    /// agent cannot serve the command, provided that the login is for the agent's cluster.
    async fn connect_agent_or_login(&self) -> Result<Client, Failure> {
        let cluster = self.access.cluster.as_deref();
        let is_selected = |name: &str| cluster.is_none_or(|cluster| cluster == name) && !has_socket(cluster);
        let logins = Logins::for_current_user().map(|logins| logins.clusters()).unwrap_or_default();
        // A stopped node has no socket, but is still selected if a login has its cluster's name. That login may be for
        // another cluster with the same name, so it must not be used without the check in `fall_back`.
        let installed = running_nodes().find(|(name, _)| is_selected(name)).or_else(|| {
            let (name, node) = own_nodes().find(|(name, _)| is_selected(name) && logins.contains(name))?;
            Some((name, node.socket))
        });
        if let Some((_, socket)) = &installed
            && let Some(client) = Box::pin(connect_to_other_machine(socket)).await?
        {
            return Ok(client);
        }

        let is_foreign = |socket: &Path| !self.accepts_worker && is_denied(socket);
        if installed.as_ref().is_none_or(|(_, socket)| is_foreign(socket))
            && !has_socket(cluster)
            && let Some(login) = login(cluster)
        {
            return crate::login::connect(&self.remember(login?), &[]).await;
        }
        let path = installed.as_ref().map_or_else(|| self.socket_path(), |(_, socket)| Ok(socket.clone()))?;
        let mut connected = Client::connect_socket(&path).await;
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        let name = installed.as_ref().map_or(name, |(cluster, _)| cluster);
        if self.accepts_worker || !logins.iter().any(|cluster| cluster == name) {
            return Ok(connected?);
        }
        let status = match &mut connected {
            Ok(client) => Some(client.status().await?),
            Err(_) => None,
        };
        let worker = status.filter(|status| status.cluster == name && matches!(status.part, Part::Worker(_)));
        let falls_back = worker.is_some()
            || matches!(connected, Err(ConnectError::NoNode { .. } | ConnectError::Denied { .. }));
        let Some(login) = falls_back.then(|| login(Some(name))).flatten() else { return Ok(connected?) };
        let problem = match connected {
            Ok(_) => Failure::usage("the local agent is a worker"),
            Err(error) => error.into(),
        };
        fall_back(&self.remember(login?), &path, worker.map(|status| status.node), problem).await
    }

    fn socket_path(&self) -> Result<PathBuf, Failure> {
        let runtime = runtime_dir();
        if let Some(cluster) = &self.access.cluster {
            return Ok(default_socket(runtime.as_deref(), cluster));
        }
        let directory = default_socket(runtime.as_deref(), "any").with_file_name("");
        only_socket(&directory)
    }
}

/// Connects over the network to the control node that owns `socket`, if that node runs on another login node.
async fn connect_to_other_machine(socket: &Path) -> Result<Option<Client>, Failure> {
    let Some(host) = Host::other(socket) else { return Ok(None) };
    let is_control = |node: &Installation| node.socket == socket && node.role == Role::Control;
    let Some((cluster, node)) = own_nodes().find(|(_, node)| is_control(node)) else { return Ok(None) };
    let Some(secret) = node.read_credential() else { return Err(host.conflict(socket)) };

    let addresses = host.addresses();
    let connected =
        report_delay(&addresses, Box::pin(Client::connect_by(&cluster, secret, &addresses))).await;
    let hint = format!("your control node was started on {}; {}", host.name, host.advice(socket));
    connected.map(Some).map_err(|error| Failure::from(error).with_hint(&hint))
}

/// Connects with `login` instead of the agent at `socket`, if both can be shown to belong to the same cluster. Otherwise
/// fails with `problem`, the reason why the agent cannot serve the command. `worker` identifies the agent if it is a running
/// worker.
async fn fall_back(
    login: &Login,
    socket: &Path,
    worker: Option<Boot>,
    problem: Failure,
) -> Result<Client, Failure> {
    static NOTED: Once = Once::new();
    let name = login.cluster();
    let local = own_nodes().find(|(_, node)| node.socket == socket).and_then(|(_, it)| it.read_credential());
    if local.is_some() || worker.is_some() {
        let mut client = crate::login::connect(login, &[]).await?;
        if is_same_cluster(&mut client, login, local, worker).await? {
            NOTED.call_once(|| errln!("phalanx: using your login to {name} instead of the local agent"));
            return Ok(client);
        }
    }
    let address = login.addresses().first().map_or_else(|| "HOST:PORT".to_owned(), ToString::to_string);
    Err(problem.with_hint(&format!(
        "your login was not used, because it may be for another cluster named {name}: to use it anyway, add \
         --cluster {name} --address {address}"
    )))
}

/// Returns whether the local node, with the credential `local`, belongs to the cluster that `client` has reached
/// with `login`.
async fn is_same_cluster(
    client: &mut Client,
    login: &Login,
    local: Option<Credential>,
    worker: Option<Boot>,
) -> Result<bool, Failure> {
    if let Some(local) = local {
        if local.is_of_cluster(&Credential::from(login)) {
            return Ok(true);
        }
        // After a rotation of the secret, the login has the new key and the local credential may have the original one. The
        // cluster's ID is still derived from the original key, so compare the IDs.
        if let Part::Control(control) = client.status().await?.part
            && ClusterId::derive(login.cluster(), &local).is_ok_and(|id| id.to_string() == control.cluster_id)
        {
            return Ok(true);
        }
    }
    // A worker does not report its key, but it can only join a cluster with that key. So check whether the login's cluster
    // hosts this exact worker process, identified by its name and generation.
    let Some(Boot { node, generation }) = worker else { return Ok(false) };
    match client.node(node).await {
        Ok(details) => Ok(details.worker.is_some_and(|hosted| hosted.generation == generation)),
        Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether this user lacks permission to open a socket. If the user cannot access the directory, this is true even if
/// the socket does not exist.
fn is_denied(socket: &Path) -> bool {
    rustix::fs::access(socket, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS)
}

/// Returns whether a command with this `--cluster` is meant for `phalanx dev`. Fails if that is ambiguous.
fn selects_dev(cluster: Option<&str>) -> Result<bool, Failure> {
    let is_running = || DevSockets::for_current_user().owner().is_some();
    match cluster {
        // An ordinary cluster may have the same name.
        Some(name @ dev_sockets::CLUSTER) => Ok(is_running() || !other_clusters().contains(name)),
        None if is_running() => match Vec::from_iter(other_clusters()).join(" or --cluster ") {
            others if others.is_empty() => Ok(true),
            others => Err(Failure::usage(format!(
                "`phalanx dev` is running, and you have other clusters too: specify --cluster {} or --cluster \
                 {others}, or set PHALANX_CLUSTER",
                dev_sockets::CLUSTER
            ))),
        },
        _ => Ok(false),
    }
}

/// Returns the names of the clusters for which this user has a login, or has permission to open an agent's socket.
pub(crate) fn other_clusters() -> BTreeSet<String> {
    let sockets = sockets(&default_socket(runtime_dir().as_deref(), "any").with_file_name(""));
    let agents =
        sockets.iter().filter_map(|path| Some((path.file_stem()?.to_str()?.to_owned(), path.clone())));
    let agents = agents.chain(running_nodes()).filter(|(_, socket)| !is_denied(socket)).map(|(name, _)| name);
    agents.chain(Logins::for_current_user().map(|logins| logins.clusters()).unwrap_or_default()).collect()
}

/// Prints a warning the first time that a node reports stale records.
pub(crate) fn warn_stale() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        errln!(
            "phalanx: this result may be stale, because the control node has no quorum: see `phalanx state`"
        );
    });
}

/// Returns the caller's trace parent from the environment. An invalid value is ignored, as in other programs.
fn trace() -> Option<TraceParent> {
    std::env::var(TraceParent::VARIABLE).ok()?.parse().ok()
}

pub(crate) fn in_trace(calls: Calls) -> Calls {
    trace().into_iter().fold(calls, Calls::in_trace)
}

/// Returns the current user's login for `cluster`, or `None` if there is none.
fn login(cluster: Option<&str>) -> Option<Result<Login, Failure>> {
    // Without a directory for logins, there is no login.
    Logins::for_current_user().ok()?.find(cluster).transpose()
}

/// Returns whether a local agent's socket exists for `cluster`, or for any cluster if none is given.
fn has_socket(cluster: Option<&str>) -> bool {
    let path = default_socket(runtime_dir().as_deref(), cluster.unwrap_or("any"));
    match cluster {
        Some(_) => path.exists(),
        None => !matches!(only_socket(&path.with_file_name("")), Err(error) if error.is_unreachable()),
    }
}

/// Returns the sockets in `directory`, sorted by name.
fn sockets(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).map(|entries| entries.flatten().map(|entry| entry.path()));
    let mut sockets: Vec<PathBuf> = entries
        .into_iter()
        .flatten()
        .filter(|path| path.extension().is_some_and(|end| end == "sock"))
        .collect();
    sockets.shared_sort();
    sockets
}

/// Returns the only socket in `directory`. Fails if there is none or more than one.
fn only_socket(directory: &Path) -> Result<PathBuf, Failure> {
    match &sockets(directory)[..] {
        [] => Err(Failure::new(
            Exit::Unreachable,
            format!(
                "no agent socket found in {}: start an agent or `phalanx dev`, log in with `phalanx login`, or \
                 specify --socket or --address",
                directory.display()
            ),
        )),
        [only] => Ok(only.clone()),
        several => {
            let names: Vec<_> = several.iter().filter_map(|path| path.file_stem()?.to_str()).collect();
            Err(Failure::usage(format!(
                "several agents are running on this machine: specify --cluster {}",
                names.join(" or --cluster ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_socket_is_used_and_several_require_a_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let none = only_socket(&directory.path().join("absent")).unwrap_err();
        assert!(none.is_unreachable(), "{none}");
        fs::write(directory.path().join("notes.txt"), "").unwrap();
        fs::write(directory.path().join("b.sock"), "").unwrap();
        assert_eq!(only_socket(directory.path()).unwrap(), directory.path().join("b.sock"));
        fs::write(directory.path().join("a.sock"), "").unwrap();
        let several = only_socket(directory.path()).unwrap_err().to_string();
        assert!(several.ends_with("--cluster a or --cluster b"), "{several}");
    }
}
