//! `phalanx dev`: runs a cluster for one user on this machine, with one process for each node.

mod data;
mod nodes;

use std::fs::{self, DirBuilder, File};
use std::io::{self, IsTerminal};
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use clap::{Args, value_parser};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Signal, kill_process};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

use self::data::{DataDirectory, Size};
use self::nodes::Nodes;
use super::hosts::{SshArguments, Workers};
use super::interrupts::Interrupts;
use super::ui::Dashboard;
use crate::agent::{current_directory, docker_socket};
use crate::config::{Settings, Source};
use crate::dev_sockets::{CLUSTER, DevSockets, POLL_INTERVAL, START_TIMEOUT, is_private};
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{escape, print};
use crate::target::{Target, other_clusters};

/// How long the nodes may take to stop gracefully before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The file in the sockets' directory that holds the link to the dashboard.
const LINK_FILE: &str = "dashboard";

#[derive(Debug, Args)]
#[command(after_help = "\
The cluster is called local-dev, listens only on loopback, and admits only you. Its workers run any program \
with the environment variables of this command. Other commands find it without flags, and a restart \
resumes its batches and jobs.
Examples: phalanx dev
          phalanx dev --fresh --controls 3 --workers 2
          phalanx dev --ssh @hosts.txt --workers 0
          phalanx dev & phalanx status --cluster local-dev --wait 30s")]
pub(crate) struct Arguments {
    /// Number of workers on this machine [default: as in the last run, or 1]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u8).range(0..=32))]
    workers: Option<u8>,
    /// Number of control nodes; three survive the loss of one [default: as in the last run, or 1]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u8).range(1..=7))]
    controls: Option<u8>,
    /// Directory for the cluster's state and logs [default: ~/.local/state/phalanx/dev]
    #[arg(long, value_name = "PATH")]
    data_dir: Option<LocalPath>,
    /// Delete the cluster's batches, jobs and stored data first
    #[arg(long)]
    fresh: bool,
    /// Local port of the dashboard [default: any free port]
    #[arg(long, value_name = "PORT", default_value = "0", hide_default_value = true)]
    port: u16,
    /// Let Python read results of any type, which lets workers run code in your scripts
    #[arg(long)]
    trust_workers: bool,
    #[command(flatten)]
    ssh: SshArguments,
    /// Stop the running development cluster, and wait until it has exited
    #[arg(long, exclusive = true)]
    stop: bool,
    /// Run this node of the cluster
    #[arg(long, hide = true, requires = "parent")]
    node: Option<String>,
    /// Process ID of the `phalanx dev` that runs the node
    #[arg(long, hide = true, requires = "node")]
    parent: Option<i32>,
}

impl Arguments {
    pub(crate) fn is_node(&self) -> bool {
        self.node.is_some()
    }

    /// Returns the configuration of the node that `phalanx dev` has started this process for.
    pub(crate) fn node(self) -> Result<(Settings, Source), Failure> {
        let data = DataDirectory::new(self.data_dir.map(Into::into))?;
        nodes::configure(&self.node.unwrap_or_default(), &data, self.parent.unwrap_or_default())
    }

    pub(crate) async fn run(self) -> Result<(), Failure> {
        let sockets = DevSockets::for_current_user();
        let data = DataDirectory::new(self.data_dir.clone().map(Into::into));
        // A running cluster may have another XDG_RUNTIME_DIR. Look for it before this process takes its own lock.
        let last_sockets = data.as_ref().ok().and_then(DataDirectory::owner).map(|(_, sockets)| sockets);
        let running =
            [Some(sockets.clone()), last_sockets].into_iter().flatten().find(|it| it.owner().is_some());
        if self.stop {
            // The sockets' directory is deleted when the user logs out, but the data directory stays locked.
            if let Some(data) = data.ok().filter(|data| running.is_none() && data.owner().is_some()) {
                data.lock().await?;
            }
            return stop(&running.unwrap_or(sockets)).await;
        }
        if let Some(running) = running {
            return Err(already_running(&running));
        }
        crate::features::require_programs()
            .map_err(|why| Failure::usage(format!("cannot start a development cluster: {why}")))?;
        let _claim = Claim::take(&sockets)?;
        if self.trust_workers {
            File::create(sockets.trust_file())?;
        }
        self.serve(&data?, &sockets).await
    }

    async fn serve(self, data: &DataDirectory, sockets: &DevSockets) -> Result<(), Failure> {
        let (hosts, mut remote) = (self.ssh.hosts()?, None);
        // Report invalid flags before --fresh deletes anything.
        self.size(None)?;
        let dashboard = Dashboard::bind(self.port).await?;
        let lock = data.lock().await?;
        data.set_owner(sockets)?;
        if self.fresh {
            data.clear()?;
        }
        let last = data.size();
        let size = self.size(last)?;
        data.prepare(size)?;
        let (mut interrupts, mut events) = (Interrupts::listen()?, Events::listen()?);
        let mut nodes = Nodes::new(size, data, sockets, lock);
        let serve = async {
            nodes.start()?;
            timeout(START_TIMEOUT, nodes.wait_until_ready()).await.map_err(|_| {
                let logs = data.path("*.log");
                Failure::failed(format!("the cluster did not become ready: see {}", logs.display()))
            })??;
            if !hosts.is_empty() {
                let control = Target::at_socket(sockets.socket(&nodes.all[0].name));
                remote.insert(Workers::start(hosts, control, None)?).ready().await?;
            }
            let banner = banner(&nodes, data, last.is_some(), &link_text(&dashboard, sockets)?)?;
            print(&banner)?;
            nodes.link()?;
            let serving = dashboard.serve(Target::at_socket(sockets.link()), None);
            tokio::select! {
                biased;
                result = events.supervise(&mut nodes) => result,
                () = serving => Err(Failure::failed("the dashboard has stopped")),
            }
        };
        let result = tokio::select! {
            biased;
            _ = interrupts.next() => Ok(()),
            result = Box::pin(serve) => result,
        };
        let stop = async {
            if let Some(remote) = &remote {
                remote.stop(true).await;
            }
            timeout(STOP_TIMEOUT, nodes.stop()).await
        };
        tokio::select! {
            biased;
            _ = interrupts.next() => errln!("killing the nodes"),
            stopped = stop => stopped.unwrap_or_else(|_| errln!("killing the nodes, which did not stop in time")),
        }
        result
            .inspect(|()| errln!("the cluster has stopped, and its state is kept for the next `phalanx dev`"))
    }

    fn size(&self, last: Option<Size>) -> Result<Size, Failure> {
        let controls = self.controls.or(last.map(|last| last.controls)).unwrap_or(1);
        if let Some(last) = last.filter(|last| last.controls > controls) {
            return Err(Failure::usage(format!(
                "the cluster's state is spread over {} control nodes: omit --controls, or add --fresh to \
                 delete the state",
                last.controls
            )));
        }
        let has_hosts = self.ssh.is_given();
        let last_workers = last.map(|last| last.workers).filter(|workers| has_hosts || *workers > 0);
        match self.workers.or(last_workers).unwrap_or(1) {
            0 if !has_hosts => {
                Err(Failure::usage("--workers 0 needs --ssh, or no worker would run anything"))
            }
            // A control node would redirect a worker to another one, to which the host has no tunnel.
            _ if has_hosts && controls > 1 => Err(Failure::usage(format!(
                "--ssh needs a single control node, but the cluster has {controls}: omit --controls, and use a new \
                 --data-dir if an earlier run had several"
            ))),
            workers => Ok(Size { controls, workers }),
        }
    }
}

fn already_running(sockets: &DevSockets) -> Failure {
    let pid = sockets.owner().flatten().map(|pid| format!(" (PID {})", pid.as_raw_nonzero()));
    Failure::failed(format!(
        "`phalanx dev` is already running{}: use it, or stop it with `phalanx dev --stop`",
        pid.unwrap_or_default()
    ))
}

/// The lock that makes this process the user's only `phalanx dev`.
struct Claim<'a> {
    sockets: &'a DevSockets,
    _lock: File,
}

impl<'a> Claim<'a> {
    fn take(sockets: &'a DevSockets) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            let path = sockets.0.display();
            Failure::failed(format!(
                "cannot use {path}: {error}; set XDG_RUNTIME_DIR to a directory of yours"
            ))
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&sockets.0).map_err(failed)?;
        if !is_private(&sockets.0) {
            return Err(failed(io::Error::other("other users can access it")));
        }
        let lock = File::options().append(true).create(true).open(sockets.lock_file()).map_err(failed)?;
        match fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::AGAIN | Errno::ACCESS) => return Err(already_running(sockets)),
            Err(error) => return Err(failed(error.into())),
        }
        let claim = Self { sockets, _lock: lock };
        claim.remove_links();
        Ok(claim)
    }

    fn remove_links(&self) {
        for path in [self.sockets.link(), self.sockets.0.join(LINK_FILE), self.sockets.trust_file()] {
            let _ = fs::remove_file(path);
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.remove_links();
    }
}

/// The signals that report a node's exit, and that request the restart of the nodes that have exited.
struct Events {
    exits: unix::Signal,
    restarts: unix::Signal,
}

impl Events {
    fn listen() -> Result<Self, Failure> {
        let listen = |kind| unix::signal(kind).map_err(Failure::failed);
        Ok(Self { exits: listen(SignalKind::child())?, restarts: listen(SignalKind::user_defined1())? })
    }

    /// Reports exits and restarts nodes on request, until all control nodes have left.
    async fn supervise(&mut self, nodes: &mut Nodes<'_>) -> Result<(), Failure> {
        loop {
            let is_restart = tokio::select! {
                biased;
                _ = self.exits.recv() => false,
                _ = self.restarts.recv() => true,
            };
            while let Some((name, status)) = nodes.reap() {
                nodes.link()?;
                if nodes.have_left() {
                    return Ok(());
                }
                errln!("{name} has exited ({status}); restart it with `kill -USR1 {}`", std::process::id());
            }
            if is_restart {
                match nodes.start() {
                    Ok(all) => all.iter().for_each(|(name, pid)| errln!("{name} is starting as PID {pid}")),
                    Err(failure) => errln!("phalanx: {failure}"),
                }
                nodes.link()?;
            }
        }
    }
}

/// Returns the dashboard's link for a terminal. Any other output may be a log that other users can read, so it
/// gets only the path of a private file.
fn link_text(dashboard: &Dashboard, sockets: &DevSockets) -> Result<String, Failure> {
    let path = sockets.0.join(LINK_FILE);
    data::replace(&path, &dashboard.link)
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    Ok(match io::stdout().is_terminal() {
        true => dashboard.link.clone(),
        false => format!("the link is in {}", path.display()),
    })
}

fn banner(nodes: &Nodes<'_>, data: &DataDirectory, is_resumed: bool, link: &str) -> Result<String, Failure> {
    let row = |name: &str, text: &str| format!("  {name:<11} {text}");
    let resumed = if is_resumed { ", with the state of its last run" } else { "" };
    let mut lines = vec![format!("The cluster {CLUSTER} is ready{resumed}."), String::new()];
    lines.push(row("dashboard", link));
    for node in &nodes.all {
        lines.extend(node.process.iter().map(|process| row(&node.name, &format!("PID {}", process.id()))));
    }
    lines.push(row("logs", &nodes.log("*").display().to_string()));
    lines.push(row("tasks", &format!("start in {}", current_directory()?.display())));
    if cfg!(feature = "docker") {
        let socket = docker_socket().map(|socket| format!("run on {}", socket.display()));
        lines.push(row("containers", &socket.unwrap_or_else(|why| format!("are off: {why}"))));
    }
    lines.extend(["", "Try this in another terminal:"].map(String::from));
    let is_set = |name| std::env::var(name).is_ok_and(|value| value != CLUSTER);
    if is_set("PHALANX_SOCKET") {
        lines.push("  unset PHALANX_SOCKET".to_owned());
    }
    if is_set("PHALANX_CLUSTER") || !other_clusters().is_empty() {
        lines.push(format!("  export PHALANX_CLUSTER={CLUSTER}    # you have other clusters too"));
    }
    lines.push("  phalanx run --range 1..3 -- echo hello {}".to_owned());
    lines.extend([String::new(), format!("Press Ctrl-C to stop. The state stays in {}.", data.0.display())]);
    Ok(escape::lines(lines))
}

async fn stop(sockets: &DevSockets) -> Result<(), Failure> {
    let Some(owner) = sockets.owner() else {
        errln!("`phalanx dev` is not running");
        return Ok(());
    };
    let failed = |why: &dyn std::fmt::Display| Failure::failed(format!("cannot stop `phalanx dev`: {why}"));
    let pid = owner.ok_or_else(|| failed(&"it runs in another PID namespace; stop it there"))?;
    for signal in [Signal::TERM, Signal::CONT] {
        kill_process(pid, signal).or_else(|error| match error {
            Errno::SRCH => Ok(()),
            error => Err(failed(&error)),
        })?;
    }
    let exited = async {
        while sockets.owner() == Some(owner) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let stuck = format!("it did not exit; kill the process {}", pid.as_raw_nonzero());
    timeout(2 * STOP_TIMEOUT, exited).await.map_err(|_| failed(&stuck))
}
