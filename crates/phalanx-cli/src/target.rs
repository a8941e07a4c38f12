//! Selects the node that a command connects to: a local agent through its socket, or any control node by
//! address, with the secret or a login.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use clap::Args;
use phalanx::{Address, Login, TraceParent};
use phalanx_operator::api::{ApiOperation, Context, Notice, RefreshRecords};
use phalanx_operator::{Calls, Client, default_socket};

use crate::config::runtime_dir;
use crate::credential::{VARIABLE, secret_text};
use crate::exit::{Exit, Failure};
use crate::login::Logins;

/// The options that select the node to connect to
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Socket of a local agent [default: the socket of --cluster, or the only socket]
    #[arg(long, value_name = "PATH", env = "PHALANX_SOCKET", hide_env_values = true)]
    socket: Option<PathBuf>,
    /// Address of a control node; requires --cluster and the secret, or a login. Can be repeated
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "socket")]
    address: Vec<Address>,
    #[command(flatten)]
    pub(crate) access: ClusterAccess,
}

/// The options that name the cluster and provide its secret.
#[derive(Debug, Args)]
pub(crate) struct ClusterAccess {
    /// Name of the cluster
    #[arg(long, value_name = "NAME", env = "PHALANX_CLUSTER", hide_env_values = true)]
    pub(crate) cluster: Option<String>,
    /// File that contains the cluster's secret; alternatively, set PHALANX_SECRET or PHALANX_SECRET_FILE
    #[arg(long, value_name = "PATH")]
    pub(crate) secret_file: Option<PathBuf>,
}

impl ClusterAccess {
    /// Reads the cluster's secrets. Returns `None` if neither a flag nor the environment provides them.
    pub(crate) fn secrets(&self) -> Result<Option<phalanx::Secrets>, Failure> {
        let from_environment = || std::env::var_os("PHALANX_SECRET_FILE").map(PathBuf::from);
        let (file, is_flag) = match &self.secret_file {
            Some(file) => (Some(file.clone()), true),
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
    /// Connects to the selected node.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let cluster = self.access.cluster.as_deref();
        if self.address.is_empty() {
            // A local agent's socket takes precedence over a login.
            if self.socket.is_none()
                && !has_socket(cluster)
                && let Some(login) = login(cluster)
            {
                return crate::login::connect(&login?, &[]).await;
            }
            return Ok(Client::connect_socket(self.socket_path()?).await?);
        }
        let secrets = self.access.secrets()?;
        if secrets.is_none()
            && let Some(login) = login(cluster)
        {
            return crate::login::connect(&login?, &self.address).await;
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
        Ok(Client::connect_by(cluster, secrets, &self.address).await?)
    }

    /// Connects to the selected node, and returns a context for operations that prints their notices.
    pub(crate) async fn context(&self) -> Result<Context, Failure> {
        let cx = Context::new(self.connect().await?, Arc::default()).with_trace(trace());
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

    /// Like [`connect`](Self::connect), but warns if the node's records may be stale.
    pub(crate) async fn connect_for_records(&self) -> Result<Client, Failure> {
        let cx = self.context().await?;
        cx.invoke(RefreshRecords {}).await?;
        Ok(cx.client().await?)
    }

    /// Connects to a control node, through which any worker can be called.
    pub(crate) async fn calls(&self) -> Result<Calls, Failure> {
        Ok(in_trace(self.connect().await?.calls().await?))
    }

    /// Connects to a control node, and returns both a client for queries and a handle for calling workers.
    #[cfg(feature = "docker")]
    pub(crate) async fn client_and_calls(&self) -> Result<(Client, Calls), Failure> {
        let client = self.connect().await?;
        let calls = in_trace(client.calls().await?);
        Ok((client, calls))
    }

    fn socket_path(&self) -> Result<PathBuf, Failure> {
        if let Some(path) = &self.socket {
            return Ok(path.clone());
        }
        let runtime = runtime_dir();
        if let Some(cluster) = &self.access.cluster {
            return Ok(default_socket(runtime.as_deref(), cluster));
        }
        let directory = default_socket(runtime.as_deref(), "any").with_file_name("");
        only_socket(&directory)
    }
}

/// Prints a warning the first time that a node reports stale records.
fn warn_stale() {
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

/// Returns the only socket in `directory`. Fails if there is none or more than one.
fn only_socket(directory: &Path) -> Result<PathBuf, Failure> {
    let entries = fs::read_dir(directory).map(|entries| entries.flatten().map(|entry| entry.path()));
    let mut sockets: Vec<PathBuf> = entries
        .into_iter()
        .flatten()
        .filter(|path| path.extension().is_some_and(|end| end == "sock"))
        .collect();
    sockets.sort();
    match &sockets[..] {
        [] => Err(Failure::new(
            Exit::Unreachable,
            format!(
                "no agent socket found in {}: start an agent, or specify --socket or --address",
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
