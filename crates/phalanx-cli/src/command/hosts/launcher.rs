//! Starts the worker of a host, and replaces it whenever it ends.

use std::io::Read;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{Entropy, NodeId, NodeStatus, SystemEntropy};
use phalanx_operator::api::access::InviteWorkers;
use phalanx_operator::api::nodes::ReportEndedWorker;
use phalanx_operator::api::{Context, Text};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

use super::executable::{self, Executable};
use super::host::{Host, Route};
use super::shell::{End, Request, STEP_TIMEOUT, Shell};
use crate::exit::Failure;
use crate::target::Target;

/// The ports for a host's end of the tunnel. They are below the ephemeral ports and Kubernetes' node ports.
const TUNNEL_PORTS: Range<u16> = 12_000..30_000;

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The backoff of a host that has never worked grows faster and further, because servers ban repeated failed logins.
const FIRST_BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The number of a host's dropped connections that count as no loss. After that, an item may be what crashes the host.
const INTERRUPTIONS_MAX: u32 = 20;

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const COPY_BYTES: usize = 64 << 10;

#[derive(Clone, PartialEq, Eq)]
pub(super) enum State {
    /// The first attempt has not ended.
    Starting,
    Up,
    Down {
        reason: String,
        is_final: bool,
    },
}

/// The state that the tasks of all hosts share.
pub(super) struct Launcher {
    pub(super) hosts: Vec<Host>,
    pub(super) states: watch::Sender<Vec<State>>,
    pub(super) is_stopping: watch::Sender<bool>,
    pub(super) starts: Semaphore,
    pub(super) target: Target,
    pub(super) executable: Executable,
    /// How long a worker outlives the loss of its connection.
    pub(super) lost_after: Duration,
}

impl Launcher {
    /// Keeps a worker on the host with the index `at`, until the launcher stops.
    pub(super) async fn supervise(self: Arc<Self>, at: usize) {
        let (mut shell, mut is_stopping) = (None, self.is_stopping.subscribe());
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|it| *it) => {}
            () = self.restart(at, &mut shell) => {}
        }
        if let Some(shell) = &mut shell {
            shell.close().await;
        }
    }

    /// Starts one worker after another. `running` holds the shell while it has a worker.
    async fn restart(&self, at: usize, running: &mut Option<Shell>) {
        let (host, mut backoff, mut has_worked) = (&self.hosts[at], BACKOFF_MIN, false);
        let set = |state| self.states.send_modify(|states| states[at] = state);
        let mut interruptions = 0;
        loop {
            let end = match Box::pin(self.start(host, running)).await {
                Ok((shell, worker)) => {
                    if shell.is_exposed && !has_worked {
                        errln!(
                            "phalanx: warning: {}: because of GatewayPorts in its sshd_config, other machines can connect to the \
                             tunnel; they still need a credential",
                            host.name
                        );
                    }
                    set(State::Up);
                    let (started, end) = (Instant::now(), shell.end().await);

                    let is_dropped = matches!((&end, &host.route), (End::Disconnected(_), Route::Ssh { .. }));
                    interruptions += u32::from(is_dropped);
                    let is_interrupted = is_dropped && interruptions <= INTERRUPTIONS_MAX;
                    if !matches!(end, End::Stopped) {
                        let report = self.report_end(worker, is_interrupted);
                        // Without the report, the worker is lost after `lost-after`.
                        let _ = timeout(REPORT_TIMEOUT, Box::pin(report)).await;
                    }

                    if !std::mem::replace(&mut has_worked, true)
                        || is_interrupted
                        || started.elapsed() > BACKOFF_MAX
                    {
                        backoff = BACKOFF_MIN;
                    }
                    end
                }
                Err(end) => end,
            };
            *running = None;
            let (reason, is_final) = match (end, &host.route) {
                (End::Stopped, Route::Slurm) => ("the allocation or its step is ending".to_owned(), true),
                (End::Stopped, _) => ("the worker was stopped".to_owned(), false),
                (End::Unfit(reason), _) => (reason, true),
                (End::Failed(reason) | End::Disconnected(reason), _) => (reason, false),
            };
            set(State::Down { reason, is_final });
            if is_final {
                return;
            }
            backoff = match has_worked {
                true => BACKOFF_MAX.min(2 * backoff),
                false => FIRST_BACKOFF_MAX.min(8 * backoff),
            };
            sleep(backoff).await;
        }
    }

    /// Reports that a worker cannot return, as soon as the control node has noticed the end of its link too.
    async fn report_end(&self, worker: NodeId, interrupted: bool) -> Result<(), Failure> {
        let cx = Context::new(self.target.connect().await?, Arc::default());
        while !cx.invoke(ReportEndedWorker { name: Text(worker.clone()), interrupted }).await? {
            sleep(REPORT_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a worker, waits until it has joined, and returns its shell and its name.
    async fn start<'a>(
        &self,
        host: &Host,
        running: &'a mut Option<Shell>,
    ) -> Result<(&'a mut Shell, NodeId), End> {
        let _permit = self.starts.acquire().await;
        let mut client = self.target.connect().await.map_err(End::failed)?;
        let control = client.status().await.map_err(End::failed)?.listen.port();
        let random = SystemEntropy::new().bits64();
        let tunnel = TUNNEL_PORTS.start + (random % TUNNEL_PORTS.len() as u64) as u16;
        let (name, is_ssh) = (host.worker_name(random), matches!(host.route, Route::Ssh { .. }));
        let arguments = self.arguments(host, &name, if is_ssh { tunnel } else { control });
        let mut shell = Shell::spawn(host.shell(tunnel, control, self.lost_after))?;
        shell.send(self.executable.script(&arguments, !is_ssh).as_bytes()).await?;
        while let Request::Program = shell.request().await? {
            let mut file = executable::open().map_err(End::failed)?;
            let mut buffer = vec![0; COPY_BYTES];
            while let length @ 1.. = file.read(&mut buffer).map_err(End::failed)? {
                shell.send(&buffer[..length]).await?;
            }
        }
        let shell = running.insert(shell);
        shell.send(self.token().await.map_err(End::failed)?.as_bytes()).await?;
        tokio::select! {
            biased;
            end = shell.end() => return Err(end),
            joined = timeout(STEP_TIMEOUT, self.joined(&name)) => {
                joined.map_err(|_| shell.timed_out())?.map_err(End::failed)?;
            }
        }
        Ok((shell, NodeId::new(&name).map_err(|error| End::Failed(error.to_string()))?))
    }

    /// Returns the arguments of the worker `name`. Outside Slurm, it connects to `port` on its loopback address.
    fn arguments(&self, host: &Host, name: &str, port: u16) -> Vec<String> {
        let fixed = "worker --join-file=- --exit-with-stdin --as-me --idle-exit=never --log=error";
        let mut arguments = Vec::from_iter(fixed.split(' ').map(String::from));
        arguments.extend([format!("--node={name}"), format!("--orphan-exit={}s", self.lost_after.as_secs())]);
        arguments.extend(host.cores.map(|cores| format!("--resources=cores={cores}")));

        if !matches!(host.route, Route::Slurm) {
            arguments.push(format!("--reach=phalanx://127.0.0.1:{port};transport=tls"));
            arguments.push("--fresh-directories".to_owned());
        }
        arguments
    }

    /// Returns a line with a join token for one worker.
    async fn token(&self) -> Result<Zeroizing<String>, Failure> {
        // This context prints no warning about the token's loopback address.
        let cx = Context::new(self.target.connect().await?, Arc::default());
        let request = InviteWorkers { within: None, count: Some(NonZeroU32::MIN), reach: Vec::new() };
        Ok(Zeroizing::new(cx.invoke(request).await?.invitation + "\n"))
    }

    async fn joined(&self, name: &str) -> Result<(), Failure> {
        let mut client = self.target.connect().await?;
        loop {
            let nodes = client.nodes().await?.nodes;
            if nodes.iter().any(|it| it.node.as_str() == name && it.status == NodeStatus::Ready) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
