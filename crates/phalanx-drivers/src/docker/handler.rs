//! The worker-side handler, which checks calls against the policy and sends them to the daemon.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bollard::Docker as Api;
use bollard::models::ContainerCreateResponse;
use bollard::query_parameters::{CreateContainerOptionsBuilder, StartContainerOptions};
use phalanx_base::{Entropy, NodeId};
use phalanx_jobs::internal::Admission;
use phalanx_jobs::items::Launcher;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{JobHandler, ProgramExit, RequestContext, Signal, TaskContext};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use super::class::{Answer, Ask, Docker, Done, Exec, Finished, OutputState, Said, Tell, Work};
use super::cleanup::RemovalGuard;
use super::control::{ContainerControl, Output, attach};
use super::daemon::{connect, inspect, is_limit_discarded, is_not_found, is_podman, to_docker_error};
use super::error::{DockerError, shortened};
use super::health_check::{HealthChecker, fail, with_health_check};
use super::items::ContainerLauncher;
use super::monitor::{Ended, Monitor};
use super::orphans::ContainerOwner;
use super::policy::{Permit, Policy, PolicyError};
use super::run::Run;
use super::tasks::Tasks;
use super::watchdog::Watchdog;
use super::{archive, artifacts, create, exec, gpus, images, orphans, ports};
use crate::explain::explained;
use crate::items::artifacts::{ArtifactCache, Shipment};
use crate::options::RunOptions;
use crate::output::{Mask, OUT_OF_MEMORY};
use crate::ports::PortPool;
use crate::secrets::SecretStore;
use crate::task_variables;
use crate::usage::reporter;

/// How long a starting worker waits for the daemon. A daemon that hangs or is still starting must not keep
/// the worker from joining its cluster.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The [`JobHandler`] for [`Docker`], which runs containers within the limits of a policy.
#[derive(Debug)]
pub struct Containers {
    shared: Arc<Shared>,
    free: Semaphore,
    ports: PortPool,
    launcher: Arc<ContainerLauncher>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) policy: Policy,
    pub(super) owner: ContainerOwner,
    pub(super) secrets: SecretStore,
    /// The daemon client, set once the daemon has responded and orphans have been handled.
    api: OnceCell<Api>,
    is_podman: OnceCell<bool>,
    pub(super) tasks: Arc<Tasks>,
    next_number: AtomicU64,
    artifacts: ArtifactCache,
    /// The runtime that removes the containers of dropped tasks.
    pub(super) runtime: Handle,
}

impl Containers {
    /// Creates a handler that enforces `policy`. Its containers are labeled with the cluster and worker
    /// names.
    ///
    /// Containers left by earlier runs of the worker are removed or reported, as the policy specifies. This
    /// happens immediately if the daemon is reachable, and otherwise before the first call that reaches the
    /// daemon.
    ///
    /// When a task is dropped, its container is removed on the tokio runtime from which this function was
    /// called.
    ///
    /// # Errors
    ///
    /// Returns a [`PolicyError`] if the policy is invalid.
    pub async fn open(
        policy: Policy,
        cluster: &str,
        worker: &NodeId,
        entropy: &dyn Entropy,
    ) -> Result<Self, PolicyError> {
        let policy = policy.validated()?;
        let owner = ContainerOwner {
            cluster: cluster.to_owned(),
            worker: worker.to_string(),
            boot: format!("{:016x}", entropy.bits64()),
        };
        let free = Semaphore::new(policy.containers_max as usize);
        let secrets = SecretStore::new(&policy.socket.join(cluster).join(worker.as_str()));
        secrets.clear(&[]);
        let shared = Shared {
            secrets,
            policy,
            owner,
            api: OnceCell::new(),
            is_podman: OnceCell::new(),
            tasks: Arc::default(),
            next_number: AtomicU64::new(0),
            artifacts: ArtifactCache::default(),
            runtime: Handle::current(),
        };
        let shared = Arc::new(shared);
        // Spawned so that it continues after the timeout: orphans must be handled even if no call arrives.
        let opened = shared.clone();
        let opening = shared.runtime.spawn(async move {
            if let Err(error) = opened.api().await {
                tracing::warn!(%error, "cannot initialize the Docker daemon connection; containers are unavailable for now");
            }
        });
        if timeout(STARTUP_TIMEOUT, opening).await.is_err() {
            tracing::warn!(
                "the Docker daemon is slow to respond; starting the worker without waiting for it"
            );
        }
        Ok(Self {
            launcher: Arc::new(ContainerLauncher::new(shared.clone())),
            shared,
            free,
            ports: PortPool::default(),
        })
    }

    /// Sets the pool from which [named ports](crate::ports) are allocated, instead of the default one.
    #[must_use]
    pub fn port_pool(self, ports: PortPool) -> Self {
        Self { ports, ..self }
    }
}

impl JobHandler<Docker> for Containers {
    fn is_followed(&self) -> bool {
        true
    }

    async fn task(&self, cx: TaskContext<Docker>, work: Work) -> Result<Done, DockerError> {
        cx.note_program(work.command_line()).await;
        let is_container = matches!(work, Work::Run(_));
        let ended = self.work(&cx, work).await;
        if let Ok(Done::Pulled(_) | Done::Loaded(_)) = &ended {
            cx.explain_end("the image is available").await;
        }
        explained(&cx, ended, |error| error.end_reason(is_container)).await
    }

    fn extension_tags(&self) -> &'static [u16] {
        RunOptions::TAGS
    }

    fn admission(&self) -> Option<Arc<dyn Admission>> {
        Some(ports::admission(&self.ports))
    }

    fn tasks_max(&self) -> Option<usize> {
        Some(self.shared.policy.containers_max as usize)
    }

    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        Some(self.launcher.clone())
    }

    async fn request(&self, _: RequestContext, request: Ask) -> Result<Answer, DockerError> {
        let shared = &self.shared;
        match request {
            Ask::Exec { task, exec } => Box::pin(shared.exec(&task, exec)).await,
            Ask::Stats(task) => {
                let container = shared.container(&task)?;
                exec::stats(shared.api().await?, &container).await.map(Answer::Stats)
            }
            Ask::Orphans => {
                let (api, containers) = (shared.api().await?, shared.tasks.containers());
                orphans::list(api, &shared.owner, &containers).await.map(Answer::Orphans)
            }
            Ask::Remove(container) => Box::pin(shared.remove(container)).await,
            Ask::Output { task, from, wait_ms } => {
                let backlog = shared.tasks.backlog(&task).ok_or(DockerError::NoSuchOutput)?;
                Ok(Answer::Output(backlog.page(from, Duration::from_millis(wait_ms.into())).await))
            }
            Ask::Containers => {
                let (api, containers) = (shared.api().await?, shared.tasks.containers());
                orphans::list_all(api, &shared.owner, &containers).await.map(Answer::Containers)
            }
            Ask::Images => images::list(shared.api().await?, &shared.policy).await.map(Answer::Images),
        }
    }
}

impl Containers {
    async fn work(&self, cx: &TaskContext<Docker>, work: Work) -> Result<Done, DockerError> {
        let too_many = DockerError::TooMany(self.shared.policy.containers_max);
        let _permit = self.free.try_acquire().map_err(|_| too_many)?;
        match work {
            Work::Run(run) => Box::pin(self.shared.run(cx, &self.ports, *run)).await.map(Done::Ended),
            Work::Pull(image) => {
                let pulled = until_stopped(cx, Box::pin(self.shared.pull(cx, &image))).await;
                pulled.map(Done::Pulled)
            }
            Work::Load => {
                let Shared { policy, runtime, .. } = &*self.shared;
                let work = async { archive::load(cx, self.shared.api().await?, policy, runtime).await };
                until_stopped(cx, Box::pin(work)).await.map(Done::Loaded)
            }
        }
    }
}

/// Fails if the daemon's warnings show that a requested limit would not be enforced.
pub(super) fn check_limits(warnings: &[String]) -> Result<(), DockerError> {
    for warning in warnings {
        if is_limit_discarded(warning) {
            return Err(DockerError::Invalid(format!(
                "the worker's Docker daemon cannot enforce a limit: {}; mount cgroups on that machine, \
                 or choose another worker",
                shortened(warning)
            )));
        }
        tracing::warn!("the Docker daemon returned a warning for a container: {}", shortened(warning));
    }
    Ok(())
}

/// Runs `work` for a task that has no container yet, and cancels it if the task is stopped.
async fn until_stopped<T>(
    cx: &TaskContext<Docker>,
    work: impl Future<Output = Result<T, DockerError>>,
) -> Result<T, DockerError> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            signal = cx.recv() => match signal {
                None => return Err(DockerError::ShuttingDown),
                Some(Signal::Stop { .. }) => return Err(DockerError::Stopped),
                Some(Signal::Command(Tell::Stop { .. }, reply)) => {
                    cx.note_stopping().await;
                    reply.send(Ok(())).await;
                    return Err(DockerError::Stopped);
                }
                Some(Signal::Command(Tell::Signal(_), reply)) => reply.send(Err(DockerError::NotRunning)).await,
                Some(Signal::Status(_)) => {}
            },
            done = &mut work => return done,
        }
    }
}

impl Shared {
    /// Returns the daemon client. The first successful call connects and handles orphans, before any
    /// container is created.
    pub(super) async fn api(&self) -> Result<&Api, DockerError> {
        let begin = async || {
            let api = connect(&self.policy.socket).await?;
            orphans::reconcile(&api, &self.owner, self.policy.on_orphans).await?;
            Ok(api)
        };
        self.api.get_or_try_init(begin).await
    }

    fn container(&self, task: &TaskId) -> Result<String, DockerError> {
        self.tasks.container(task).ok_or(DockerError::NotRunning)
    }

    /// Returns a name for a new container.
    pub(super) fn container_name(&self) -> String {
        format!("phalanx-{}-{}", self.owner.boot, self.next_number.fetch_add(1, Ordering::Relaxed))
    }

    async fn run(
        self: &Arc<Self>,
        cx: &TaskContext<Docker>,
        pool: &PortPool,
        mut run: Run,
    ) -> Result<Finished, DockerError> {
        let (mut options, published) = ports::take_options(pool, &self.policy, cx, &mut run)?;
        artifacts::apply(&mut run, &mut options);
        let RunOptions { health: check, timeout: time_limit, is_attached, secrets, .. } = options;
        let (shared, emits_output, keeps) = (self.clone(), run.output_events, run.keep);
        let (is_attached, must_succeed) = (run.attached || is_attached, run.must_succeed);
        let checked = cx.blocking(move || shared.policy.check(&run).map(|permit| (run, permit))).await;
        let (mut run, mut permit) = checked.map_err(|error| DockerError::Invalid(error.to_string()))??;
        let _secret_files = self.add_secrets(&secrets, &mut run, &mut permit)?;
        run.ports.extend(published);
        permit.gpus = gpus::reserved(cx.device_variables());
        let files = until_stopped(cx, artifacts::fetch(&self.artifacts, cx, &options.artifacts)).await?;
        let address = run.probe_address(permit.address);
        let registered = self.tasks.register(cx.id(), self.container_name(), is_attached);
        let api = self.api().await?;
        let removal = RemovalGuard::new(api, &registered.container, keeps, &self.runtime);
        let mut watchdog = Watchdog::new(Some(cx), time_limit);
        let start =
            Box::pin(self.start(cx, &mut watchdog, &registered.container, run, permit, files.as_ref()));
        let (id, control, output) = match until_stopped(cx, start).await {
            Ok(started) => started,
            Err(error) => {
                removal.remove_unstarted().await;
                return Err(error);
            }
        };
        pool.report(cx, check.is_some()).await;
        if files.is_some() && check.is_none() {
            cx.note_health(true).await;
        }
        let mask = &Mask::new(&secrets);
        let checks = check.map(|check| HealthChecker { cx, check, control: control.clone(), address, mask });
        let backlog = &*registered.backlog;
        backlog.mark_started();
        let mut running = Monitor::new(cx, control, output, backlog)
            .reconnect_timeout(self.policy.daemon_away_max)
            .timeout(time_limit);
        if emits_output {
            running = running.with_output_events(self.policy.event_bytes_per_second_max);
        }
        let (ended, unhealthy) = tokio::select! {
            biased;
            never = watchdog.follow() => match never {},
            never = reporter(cx, || exec::sample(api, &registered.container)) => match never {},
            ended = Box::pin(with_health_check(checks, running.run())) => ended,
        };
        let Ended { mut finished, stop_requested, has_timed_out } = ended?;
        finished.last_lines.iter_mut().for_each(|line| mask.apply(line));
        let failure = time_limit.filter(|_| has_timed_out).map(crate::timeout::reason).or(unhealthy);
        report_exit(cx, &finished, failure.is_none()).await;
        finished.kept = keeps.then_some(id);
        removal.remove_exited().await;
        backlog.close(OutputState::Ended(finished.exit_code));
        if let Some(why) = failure {
            return fail(cx, finished, &why).await;
        }
        if must_succeed && !stop_requested { require_success(cx, finished).await } else { Ok(finished) }
    }

    /// Creates and starts a container. Attaches to its output before the start so that none is lost.
    async fn start(
        &self,
        cx: &TaskContext<Docker>,
        watchdog: &mut Watchdog<'_>,
        container: &str,
        mut run: Run,
        permit: Permit,
        files: Option<&Shipment>,
    ) -> Result<(String, ContainerControl, Output), DockerError> {
        let api = self.api().await?;
        task_variables::add(cx, &mut run.environment);
        if run.keep {
            self.check_kept(api).await?;
        }
        images::ensure(Some(cx), api, &self.policy, &permit, run.pull).await?;
        let labels = self.owner.labels(&cx.id().to_string(), run.keep);
        let created = self.create(api, container, run, &permit, labels).await?;
        check_limits(&created.warnings)?;
        artifacts::copy(files, api, container).await?;
        let id = created.id;
        let output = attach(api, container).await.map_err(to_docker_error)?;
        watchdog.start(&self.policy.socket, container).await?;
        api.start_container(container, None::<StartContainerOptions>).await.map_err(to_docker_error)?;
        let inspected = inspect(api, container).await.map_err(to_docker_error)?;
        let event = Said::Started { container: id.clone(), image: inspected.image.unwrap_or_default() };
        cx.emit(event).await.map_err(|_| DockerError::ShuttingDown)?;
        Ok((id, ContainerControl::new(api, container, inspected.config), output))
    }

    pub(super) async fn create(
        &self,
        api: &Api,
        container: &str,
        run: Run,
        permit: &Permit,
        labels: BTreeMap<String, String>,
    ) -> Result<ContainerCreateResponse, DockerError> {
        let is_podman = *self.is_podman.get_or_try_init(|| is_podman(api)).await?;
        // Podman lacks the newer log driver.
        let log_driver = if is_podman { "json-file" } else { "local" };
        let log = create::log_config(log_driver, self.policy.log_bytes_max);
        let mut body = create::body(run, permit, labels, log);
        gpus::attach(&mut body, &permit.gpus, "/dev".as_ref(), is_podman);
        let options = CreateContainerOptionsBuilder::new().name(container).build();
        let created = api.create_container(Some(options), body).await;
        created.map_err(
            |error| {
                if is_not_found(&error) { not_found(permit, error) } else { to_docker_error(error) }
            },
        )
    }

    async fn check_kept(&self, api: &Api) -> Result<(), DockerError> {
        let found = orphans::find(api, &self.owner).await?;
        let kept = found.iter().filter(|found| found.orphan.is_kept).count();
        if kept >= self.policy.kept_max as usize {
            return Err(DockerError::TooManyKept(self.policy.kept_max));
        }
        Ok(())
    }

    async fn pull(&self, cx: &TaskContext<Docker>, image: &str) -> Result<String, DockerError> {
        let image = self.policy.image(image)?;
        self.policy.pull()?;
        let api = self.api().await?;
        images::pull(Some(cx), api, &image, None).await?;
        let id = images::id(api, &image).await?;
        id.ok_or_else(|| DockerError::ImageNotFound(image.to_string()))
    }

    async fn exec(&self, task: &TaskId, exec: Exec) -> Result<Answer, DockerError> {
        self.policy.exec()?;
        exec::check(&exec)?;
        let container = self.container(task)?;
        exec::run(self.api().await?, &container, exec).await.map(Answer::Exec)
    }

    async fn remove(&self, container: String) -> Result<Answer, DockerError> {
        let api = self.api().await?;
        let orphans = orphans::list(api, &self.owner, &self.tasks.containers()).await?;
        // Accept only the full ID of one of this worker's own orphans.
        if !orphans.iter().any(|orphan| orphan.container == container) {
            return Err(DockerError::NoSuchContainer(super::error::shortened(&container)));
        }
        orphans::remove(api, &container).await?;
        Ok(Answer::Removed)
    }
}

/// Fails the task if a container that must succeed exited with a nonzero code. The details go to the task's
/// log, which is all that the job supervisor sees.
async fn require_success(cx: &TaskContext<Docker>, finished: Finished) -> Result<Finished, DockerError> {
    if finished.exit_code == 0 {
        return Ok(finished);
    }
    for line in &finished.last_lines {
        cx.log(line).await;
    }
    cx.log(format!("the container exited with code {}", finished.exit_code)).await;
    Err(DockerError::ExitedBadly(Box::new(finished)))
}

/// Converts a 404 from container creation. The daemon's message shows whether the image, a network or a
/// volume is missing.
fn not_found(permit: &Permit, error: bollard::errors::Error) -> DockerError {
    match to_docker_error(error) {
        DockerError::Api { text, .. } if text.to_lowercase().contains("no such image") => {
            DockerError::ImageNotFound(permit.image.to_string())
        }
        other => other,
    }
}

/// Records how a container has exited. Its exit code counts only if the driver has not ended it as a failure.
async fn report_exit(cx: &TaskContext<Docker>, finished: &Finished, code_counts: bool) {
    if code_counts {
        cx.program_ended(ProgramExit::Code(finished.exit_code)).await;
    }
    if finished.oom_killed && finished.exit_code != 0 {
        cx.explain_end(OUT_OF_MEMORY).await;
    }
}
