//! `phalanx worker`: configures a temporary worker, and joins it to a cluster.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use phalanx::{Address, CertificateKey, CertificateKind, Entropy, Login, NodeId, SystemEntropy};
use phalanx_operator::forms::TimeSpan;
use phalanx_operator::{AskError, Client, FailureKind};
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::init::enrolment::explain;
use super::join_line::Allowance;
use crate::agent::temporary::{self, Lifetime};
use crate::agent::{Personal, Scratch, docker_socket};
use crate::compat::as_denial;
use crate::config::Settings;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::login::read_text;

/// The user of items if root starts the worker. A container image may have no name for it.
const UNPRIVILEGED_USER: &str = "65534:65534";

/// The prefixes of the environment variables that describe the SSH connection or the Slurm step of the worker itself. With
/// the former, bash runs `~/.bashrc` in every item. With the latter, MPI takes an item for a task of that step.
const LAUNCHER_VARIABLES: &str = "SSH_CLIENT SSH2_CLIENT SSH_CONNECTION SSH_TTY SLURM_STEP SLURM_SRUN_ SLURM_CPU_BIND \
    SLURM_LAUNCH_NODE_IPADDR SLURM_PROCID SLURM_LOCALID SLURM_GTIDS SLURM_TASK_PID SLURM_PMI PMI_ PMIX_NAMESPACE \
    PMIX_RANK PMIX_SERVER_";

const TOKEN_BYTES_MAX: u64 = 64 << 10;
const JOIN_BACKOFF: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = "\
The worker reads no configuration file, and keeps its state in $TMPDIR. The cluster forgets it when it ends.
Example: phalanx invite workers --temporary --within 7d --out token
         srun phalanx worker --join-file token --as-me")]
pub(crate) struct Arguments {
    /// File with a join token, or - for the first line of standard input
    #[arg(long, value_name = "FILE")]
    join_file: LocalPath,
    /// Let the cluster run any program as this user, with the current directory and environment variables
    #[arg(long, conflicts_with = "Allowance", required_unless_present = "Allowance")]
    as_me: bool,
    #[command(flatten)]
    allowance: Allowance,
    /// Exit after this long without work, or never
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = limit)]
    idle_exit: Duration,
    /// Exit once no control node has answered for this long and no item runs, or never
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = limit)]
    orphan_exit: Duration,
    /// Exit within this time, and take no item whose timeout does not fit [default: the Slurm job's]
    #[arg(long, value_name = "DURATION", value_parser = limit)]
    time_limit: Option<Duration>,
    /// Exit when standard input closes, and apply --orphan-exit even while items run
    #[arg(long)]
    exit_with_stdin: bool,
    /// Control node address to connect to [default: the token's addresses]
    #[arg(long, value_name = "HOST:PORT")]
    reach: Vec<Address>,
    /// Unused name for the worker [default: the host name and a random suffix]
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// Labels of the worker, in addition to `temporary`
    #[arg(long)]
    labels: Option<String>,
    /// Resources that add to or override the detected ones, such as cores=8,memory=16GiB
    #[arg(long)]
    resources: Option<String>,
    /// Log filter
    #[arg(long, value_name = "FILTER", default_value = "info")]
    log: String,
    /// Start each item in an empty directory
    #[arg(long, hide = true)]
    fresh_directories: bool,
}

fn describes_launcher(variable: &str) -> bool {
    LAUNCHER_VARIABLES.split(' ').any(|prefix| variable.starts_with(prefix))
        && !phalanx_base::planted!("launcher-leaves-traces")
}

fn limit(text: &str) -> Result<Duration, String> {
    match text.parse::<TimeSpan>() {
        _ if text == "never" => Ok(Duration::MAX),
        Ok(span) if span.is_zero() => Err("give a time above zero, or never".to_owned()),
        parsed => parsed.map(Duration::from).map_err(|error| error.to_string()),
    }
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        crate::features::require_programs().map_err(Failure::usage)?;

        let mut token = read_token(&self.join_file).map_err(|problem| {
            Failure::usage(format!(
                "--join-file: {problem}; `phalanx invite workers --temporary --out FILE` writes a join token"
            ))
        })?;
        if !self.reach.is_empty() {
            token = token.reached_at(self.reach.clone());
        }
        let name = self.node.clone().map_or_else(random_name, Ok)?;
        let lifetime = Lifetime {
            idle: self.idle_exit,
            orphaned: self.orphan_exit,
            limit: self.time_limit,
            ends_with_stdin: self.exit_with_stdin,
        };
        let scratch =
            Scratch::create(&std::path::absolute(std::env::temp_dir()).unwrap_or_else(|_| "/tmp".into()))?;
        let retry_timeout = self.time_limit.into_iter().fold(self.orphan_exit, Duration::min);
        let result = match self.settings(token.cluster(), &name, &scratch) {
            Ok(settings) => {
                temporary::run(settings, lifetime, Box::pin(join(token, name, retry_timeout))).await
            }
            Err(failure) => Err(failure),
        };
        if let Err(error) = scratch.remove().await {
            errln!("phalanx: warning: cannot remove {}: {error}", scratch.path.display());
        }
        result
    }

    fn settings(&self, cluster: &str, name: &NodeId, scratch: &Scratch) -> Result<Settings, Failure> {
        let mut keys = Personal::new(cluster, name.as_str(), scratch.data());
        keys.set("role", "worker").set("log", &self.log);
        for (key, value) in [("labels", &self.labels), ("resources", &self.resources)] {
            value.iter().for_each(|value| _ = keys.set(key, value));
        }
        if self.as_me {
            keys.allow_programs(false)?;
            docker_socket().iter().for_each(|socket| keys.allow_containers(socket));
        } else {
            self.allow_listed(&mut keys, scratch)?;
        }
        let (mut settings, _) = keys.read()?;
        if let Some(shell) = settings.drivers.process.as_mut().and_then(|process| process.shell.as_mut()) {
            shell.hosts_items = !self.fresh_directories;
            shell.inherits = |name| !describes_launcher(name);
        }
        let label = phalanx_base::Item::new("temporary").map_err(Failure::usage)?;
        settings.labels.update(label).map_err(Failure::usage)?;
        // A worker behind a tunnel opens no port to the network.
        let is_tunnelled = matches!(&self.reach[..], [only] if only.host().to_string() == "127.0.0.1");
        Ok(Settings { listen: settings.listen.filter(|_| is_tunnelled), is_scratch: true, ..settings })
    }

    /// Sets the policy that `phalanx init` writes.
    fn allow_listed(&self, keys: &mut Personal, scratch: &Scratch) -> Result<(), Failure> {
        fs::create_dir_all(scratch.items())?;
        if self.allowance.allow_python {
            // The user of the programs may be unable to read the original's directory.
            let copy = scratch.path.join("uv");
            fs::copy(phalanx_commands::staging::uv::find()?, &copy)?;
            keys.set("drivers.python.uv", copy.display());
        }
        for program in &self.allowance.allow_programs {
            keys.set("drivers.process.programs", program);
        }
        if self.allowance.shared {
            keys.set("drivers.process.isolation", "auto");
            keys.set("drivers.process.hidden", std::path::absolute(&self.join_file)?.display());
        }
        // Such a worker has no configuration file, and only an admin can store an endpoint in the vault.
        keys.allow_s3();
        keys.set("drivers.process.run-uploads", self.allowance.allow_uploads);
        keys.set("drivers.process.roots", scratch.items().display());
        keys.set("drivers.process.no-new-privileges", true);
        if rustix::process::geteuid().is_root() {
            keys.set("drivers.process.user", UNPRIVILEGED_USER);
            for directory in [scratch.path.clone(), scratch.data(), scratch.items()] {
                fs::set_permissions(directory, Permissions::from_mode(0o711))?;
            }
        }
        Ok(())
    }
}

/// No error quotes the path, which may be a token that was passed by mistake.
fn read_token(path: &Path) -> Result<Login, String> {
    let mut line = Zeroizing::new(String::new());
    let text = match path == Path::new("-") {
        true => io::stdin().lock().take(TOKEN_BYTES_MAX).read_line(&mut line).map(|_| line),
        false => read_text(path),
    };
    let text = text.map_err(|error| format!("cannot read the file: {error}"))?;
    match text.parse::<Login>().map_err(|_| "the token is missing, incomplete or damaged")? {
        token if token.passport().kind == CertificateKind::JoinToken => Ok(token),
        _ => Err("this is a login or a single invitation".to_owned()),
    }
}

fn random_name() -> Result<NodeId, Failure> {
    let host = crate::installation::host_name();
    let host = if NodeId::new(&host).is_ok() { &host } else { "worker" };
    NodeId::new(&format!("{host:.48}-{:06x}", SystemEntropy::new().bits64() >> 40)).map_err(Failure::usage)
}

/// Exchanges the token for the worker's login. Retries for `retry_timeout`, because the worker may have waited for days
/// in a queue.
async fn join(token: Login, name: NodeId, retry_timeout: Duration) -> Result<Login, Failure> {
    let (key, started_at, mut has_warned) =
        (CertificateKey::generate(&SystemEntropy::new()), Instant::now(), false);
    loop {
        let attempt = async {
            let mut client = Client::connect_as(&token, &[]).await.map_err(explain)?;
            client.join_temporarily(&token, name.clone(), key.clone()).await.map_err(|error| match error {
                AskError::Failed(failure) if failure.kind == FailureKind::NotUnderstood => {
                    Failure::failed("the control node is too old for temporary workers; upgrade it")
                }
                error => as_denial(error),
            })
        };
        match attempt.await {
            Err(failure) if failure.is_unreachable() && Instant::now() - started_at < retry_timeout => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%failure, "cannot join the cluster; retrying");
                }
                sleep(JOIN_BACKOFF).await;
            }
            result => return result,
        }
    }
}
