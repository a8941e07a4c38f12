//! `phalanx batch run --local`, `--ssh` and `--slurm`: runs a batch on a cluster inside this process.

use std::cell::{Cell, OnceCell};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use phalanx_batch::internal::Change;
use phalanx_commands::form::BatchForm;
use phalanx_commands::local_files::{CacheDirectory, LocalCache, LocalFiles, is_disk_full, space_hint};
use phalanx_commands::staging::in_place::Marker;
use phalanx_commands::staging::part::Part;
use phalanx_commands::staging::s3::profile_from_environment;
use phalanx_jobs::items::{BatchId, STOP_GRACE};
use phalanx_operator::forms::TimeSpan;
use rustix::process::{Signal, getpid, kill_process};
use rustix::stdio::{dup2_stderr, dup2_stdout};
use tokio::runtime::{Builder, Handle};
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use crate::agent::temporary::working_time;
use crate::agent::{Embedded, docker_socket};
use crate::command::hosts::{Host, SshArguments, Workers, allocated_nodes};
use crate::command::interrupts::Interrupts;
use crate::exit::{Exit, Failure};
use crate::target::Target;

/// The interval between checks of the temporary directory's free space.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The time within which two signals count as one. The `timeout` program signals both its child and its process group, so one
/// signal can arrive twice.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// How long the main thread may stay blocked after the second signal before standard error is replaced with a broken pipe.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of `batch run` that affect a local run.
pub(super) struct Options<'a> {
    /// The flags that need a cluster that outlives the command. Each entry has the flag's name, and whether the user passed
    /// it.
    pub(super) lasting: &'a [(&'a str, bool)],
    /// The number of items to run at once, even if the machine has fewer cores.
    pub(super) parallelism: Option<u32>,
    pub(super) has_image: bool,
    /// Whether files bypass the node's store. The command must then release each result that it has read.
    pub(super) has_files: bool,
    /// Whether the command fails once a fault has stalled its batch.
    pub(super) detects_stalls: bool,
    /// Whether the run uses the result cache in the user's cache directory.
    pub(super) has_cache: bool,
}

impl Options<'_> {
    /// Fails if an option conflicts with `mode`, which is `--local`, `--ssh` or `--slurm`.
    fn check(&self, target: &Target, mode: &str) -> Result<(), Failure> {
        if let Some((flag, _)) = self.lasting.iter().find(|(_, is_given)| *is_given) {
            let dev = if mode == "--ssh" { "dev --ssh HOSTS" } else { "dev" };
            return Err(Failure::usage(format!(
                "{flag} needs a cluster that outlives this command: start one with `phalanx {dev}`, and remove {mode}"
            )));
        }
        target.flag().map_or(Ok(()), |flag| {
            Err(Failure::usage(format!(
                "{mode} runs the batch in this process, but {flag} selects a cluster: remove one of them"
            )))
        })
    }
}

#[derive(Debug, Args)]
pub(super) struct HostArguments {
    #[command(flatten)]
    ssh: SshArguments,
    /// Run the batch without a cluster on all nodes of the current Slurm allocation
    #[arg(long, conflicts_with = "ssh")]
    pub(super) slurm: bool,
}

impl HostArguments {
    pub(super) fn is_given(&self) -> bool {
        self.slurm || self.ssh.is_given()
    }

    /// With `--slurm`, fails if the timeout of a step exceeds the time that workers have left in the allocation.
    pub(super) async fn check_timeout(&self, form: &BatchForm) -> Result<(), Failure> {
        if self.slurm
            && let Ok(steps) = form.plan()
            && let Some(longest) = steps.iter().flat_map(|(_, step)| &step.timeout).map(|it| it.0.0).max()
            && let Some(left) = working_time(None).await.filter(|left| *left < longest)
        {
            return Err(Failure::failed(format!(
                "the timeout of {} exceeds the {} that workers have left in this allocation: lower --timeout, or \
                 raise Slurm's --time",
                TimeSpan(longest),
                TimeSpan(Duration::from_secs(left.as_secs()))
            )));
        }
        Ok(())
    }

    /// Like [`Local::prepare`], but the items run on these hosts, if there are any.
    pub(super) fn prepare(&self, target: &mut Target, options: &Options<'_>) -> Result<Local, Failure> {
        if !self.is_given() {
            return Local::prepare(target, options);
        }
        options.check(target, if self.slurm { "--slurm" } else { "--ssh" })?;
        let (hosts, listen) = match self.slurm {
            true => (allocated_nodes()?, Ipv4Addr::UNSPECIFIED),
            false => (self.ssh.hosts()?, Ipv4Addr::LOCALHOST),
        };
        let cache = options
            .has_cache
            .then(|| CacheDirectory::open(crate::output::warn))
            .transpose()?
            .and_then(LocalCache::remote);
        let cluster = Arc::new(Embedded::for_workers(listen, cache));
        target.embed(cluster.clone());
        Ok(Local { cluster, hosts, ..Local::default() })
    }
}

/// The cluster of one local run.
#[derive(Default)]
pub(super) struct Local {
    cluster: Arc<Embedded>,
    /// The machines that run the items. Empty if this process runs them itself.
    hosts: Vec<Host>,
    workers: OnceCell<Workers>,
    /// The hidden directory by which workers recognize the output directory of an in-place batch. This command must delete
    /// it, because the cluster ends with the command.
    marker: OnceCell<Arc<Marker>>,
    /// Whether the command has begun to follow the batch's results. From then on, the command handles the first signal
    /// itself.
    pub(super) is_attached: Cell<bool>,
}

impl Local {
    /// Points `target` at a new embedded cluster.
    pub(super) fn prepare(target: &mut Target, options: &Options<'_>) -> Result<Self, Failure> {
        crate::features::require_programs().map_err(|why| Failure::usage(format!("--local: {why}")))?;
        options.check(target, "--local")?;

        let docker = options.has_image.then(docker_socket).transpose();
        let docker = docker.map_err(|why| Failure::usage(format!("cannot run the image: {why}")))?;
        let files = match options.has_cache {
            true => LocalFiles::hashing(Some(CacheDirectory::open(crate::output::warn)?)),
            false => LocalFiles::default(),
        };
        let files = Arc::new(files);
        let cluster = Embedded::new(
            options.parallelism.unwrap_or(0) as usize,
            docker,
            LocalCache::of(&files),
            options.has_files.then_some(files),
        );
        let cluster = Arc::new(if options.detects_stalls { cluster.counting_attempts() } else { cluster });
        target.embed(cluster.clone());
        Ok(Self { cluster, ..Self::default() })
    }

    /// Starts the workers of the hosts, and waits until the batch can be submitted.
    pub(super) async fn start_workers(&self, target: &Target, parts: &[Part]) -> Result<(), Failure> {
        if let Some(marker) = parts.first().and_then(|part| part.marker.clone()) {
            self.marker.get_or_init(|| marker);
        }
        if let Some(files) = parts.first().and_then(|part| part.spec.s3()) {
            crate::features::require_s3().map_err(Failure::usage)?;
            let profile = profile_from_environment().map_err(Failure::usage)?;
            Connection::open(target).await?;
            self.cluster.put_secret(files.keys.name(), profile.as_bytes()).await?;
        }
        if self.hosts.is_empty() {
            return Ok(());
        }
        let connection = Connection::open(target).await?;
        let lost_after = parts.iter().map(|part| part.spec.lost_after).max();

        let workers = Workers::start(self.hosts.clone(), target.clone(), lost_after)?;
        let workers = self.workers.get_or_init(|| workers);
        workers.ready().await?;
        for part in parts {
            // No worker that has connected so far can run this part, but a host that is slower to start may be able to.
            if connection.batches.check(part.spec.clone()).await.is_err() {
                workers.all_tried().await;
            }
        }
        Ok(())
    }

    /// Runs `following`, which reads the results of a batch. If all hosts are lost, cancels the batch, and lets `following`
    /// read the results that were already recorded.
    pub(super) async fn follow(
        &self,
        connection: &Connection,
        id: BatchId,
        mut following: impl Future<Output = Result<(), Failure>> + Unpin,
    ) -> Result<(), Failure> {
        self.is_attached.set(true);
        let Some(workers) = self.workers.get() else { return following.await };
        let failure = tokio::select! {
            biased;
            result = &mut following => return result,
            failure = workers.lost() => failure,
        };
        let cancel = async { Ok(connection.batches.change(id, Change::Cancel).await?) };
        match tokio::try_join!(biased; cancel, following) {
            Ok(_) => Ok(()),
            Err(summary) => Err(failure.with_hint(&summary.to_string())),
        }
    }

    /// Runs the command until it ends or a signal arrives, and then removes the cluster.
    pub(super) async fn run(
        &self,
        command: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let interrupted = async {
            // Handle signals only once the cluster starts. Before that, the command may block on reading its input, so
            // signals must keep their default action.
            self.cluster.starting.notified().await;
            let mut interrupts = Interrupts::listen()?;
            let main = Handle::current();
            let watch =
                move || Builder::new_current_thread().enable_all().build()?.block_on(unblock_output(main));
            std::thread::Builder::new().name("phalanx-signals".into()).spawn(watch)?;
            let signal = tokio::select! {
                biased;
                signal = interrupts.next() => signal,
                () = warn_when_full(), if self.cluster.files.is_none() => interrupts.next().await,
            };
            if self.is_attached.get() {
                let effect = if self.hosts.is_empty() { "kill them" } else { "stop waiting" };
                errln!(
                    "phalanx: the batch was interrupted; stopping its items (press Ctrl-C again to {effect})"
                );
                sleep(REPEAT_INTERVAL).await;
                Interrupts::listen()?.next().await;
            }
            let exit = Exit::Program(128 + (signal & 0x7f) as u8);
            let items = if self.hosts.is_empty() {
                "its running items were killed"
            } else {
                "its workers are stopping"
            };
            Err(Failure::new(exit, format!("the batch was interrupted, and {items}")))
        };
        let command = async {
            let result = command.await;
            if let Some(workers) = self.workers.get() {
                workers.stop(result.is_err()).await;
            } else if result.is_err() {
                let _ = timeout(STOP_GRACE, self.cluster.items_ended()).await;
            }
            result
        };
        let result = tokio::select! {
            biased;
            result = interrupted => result,
            // After a signal or a closed pipe, the command's message assumes that the batch outlives the command. A local
            // batch does not, so drop the message.
            result = command => result.map_err(|failure| match failure.exit() {
                exit @ Exit::Program(_) => Failure::new(exit, ""),
                _ => failure,
            }),
        };
        if let Some(workers) = self.workers.get() {
            workers.disconnect().await;
        }
        self.cluster.stop().await;
        if let Some(marker) = self.marker.get() {
            marker.remove();
        }
        result
    }
}

/// Replaces standard output with a broken pipe when the second signal arrives.
///
/// The `main` thread cannot handle signals while it is blocked in a write to a pipe that nobody reads. If the thread stays
/// blocked, standard error is replaced too.
async fn unblock_output(main: Handle) -> Result<(), Failure> {
    Interrupts::listen()?.next().await;
    sleep(REPEAT_INTERVAL).await;
    let signal = Signal::from_named_raw(Interrupts::listen()?.next().await).unwrap_or(Signal::TERM);
    let (_, broken) = std::io::pipe()?;
    let _ = dup2_stdout(&broken);
    loop {
        // Send the signal again. A blocked write then restarts on the broken pipe, and fails. `main` also gets another chance
        // to see the signal that it missed while it was blocked.
        let _ = kill_process(getpid(), signal);
        let is_responsive = matches!(timeout(BLOCKED_TIMEOUT, main.spawn(async {})).await, Ok(Ok(())));
        sleep(REPEAT_INTERVAL).await;
        if !is_responsive {
            let _ = dup2_stderr(&broken);
        }
    }
}

/// Waits until the temporary directory has too little space for results, and then prints a warning.
async fn warn_when_full() {
    loop {
        sleep(SPACE_INTERVAL).await;
        if is_disk_full() {
            errln!("phalanx: warning: large results wait for disk space; {}", space_hint());
            return;
        }
    }
}
