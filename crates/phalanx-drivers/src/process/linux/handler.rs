//! The worker-side handler, which starts programs that the policy allows and serves their logs.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_jobs::internal::Admission;
use phalanx_jobs::items::Launcher;
use phalanx_jobs::wire::{Instance, OnDisconnect, TaskId};
use phalanx_jobs::{BlockingPanicked, JobHandler, Kept, RequestContext, TaskContext};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::cgroup::Cgroups;
use super::emitter::EventEmitter;
use super::exit::{address_space_hint, end_reason};
use super::health_check::{Health, HealthChecker};
use super::items::artifacts::{Artifacts, TaskFiles, task_sandbox};
use super::items::{Interpreters, ProcessLauncher};
use super::live::{LiveTask, Tasks};
use super::log::{Limit, read_page};
use super::monitor::{Monitor, ServeFuture};
use super::monitor::{NewProgram, TaskSettings, TaskStart};
use super::output_server::serve;
use super::parent::ParentCgroup;
use super::policy::{Permit, Policy, PolicyError};
use super::protocol::{Deadlines, Ended, Launch, Resources, StartSpec};
use super::record::{RESERVATION, Record};
use super::retention::{CreateDirError, RetentionLimits};
use super::supervision::OUTPUT_STEP;
use super::supervisor::{SupervisorHandle, deadlines};
use super::{ports, readopt, task_dir};
use crate::explain::explained;
use crate::options::RunOptions;
use crate::output::Mask;
use crate::ports::PortPool;
use crate::process::class::{
    Finished, Follow, InForce, LogState, Means, PAGE_BYTES_MAX, PAGE_CHUNKS_MAX, Page, Process, ProcessError,
    Run, WhenAgentEnds,
};
use crate::secrets::{SecretFiles, SecretStore};
use crate::task_variables;

/// The longest time that a log request waits for output. Shorter than the usual request deadline, so that the
/// caller gets a reply.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The environment variable that holds the path of the task's input data object.
const DATA_VARIABLE: &str = "PHALANX_DATA";

/// The [`JobHandler`] for [`Process`], which runs programs within the limits of a policy.
#[derive(Debug)]
pub struct Programs {
    shared: Arc<Shared>,
    free: Semaphore,
    ports: PortPool,
    artifacts: Artifacts,
    launcher: Arc<ProcessLauncher>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) policy: Policy,
    /// The tasks that this handler knows. The lock is held while a task's directory is created, so that the
    /// new directory cannot be evicted meanwhile.
    pub(super) tasks: Mutex<Tasks>,
    /// Whether the warning about address space limits has been logged.
    pub(super) has_warned: AtomicBool,
}

/// A guard that keeps a task registered as running until it is dropped.
pub(super) struct Registered {
    pub(super) shared: Arc<Shared>,
    pub(super) name: String,
    pub(super) groups: Cgroups,
}

impl Drop for Registered {
    fn drop(&mut self) {
        let directory = self.shared.policy.logs.join(&self.name);
        self.shared.tasks().end(&self.name, |live| {
            live.log_failure().is_some() || (live.ended().is_some() && !task_dir::has_end(&directory))
        });
        // The supervisor normally removes the cgroups, so this matters only if it died first. Cgroups that
        // still contain processes remain.
        self.groups.remove();
    }
}

impl Programs {
    /// Creates a handler that enforces `policy`, and creates the log directory.
    ///
    /// # Errors
    ///
    /// Returns a [`PolicyError`] if the policy is invalid.
    pub fn new(policy: Policy) -> Result<Self, PolicyError> {
        let policy = policy.activate()?;
        readopt::clear_orphans(&policy);
        if let Some(Err(error)) = policy.parent.as_ref().map(ParentCgroup::move_to_leaf) {
            tracing::warn!(%error, "cannot modify the worker's own cgroup: set Delegate=yes in its systemd unit");
        }
        let free = Semaphore::new(policy.programs_max as usize);
        let shared = Arc::new(Shared { policy, tasks: Mutex::default(), has_warned: AtomicBool::default() });
        let artifacts = Artifacts::new(shared.policy.clone());
        Ok(Self {
            artifacts,
            launcher: Arc::new(ProcessLauncher::new(shared.policy.clone())),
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

    /// Creates the handler of the [`Python`](super::Python) class, with this handler's policy. `interpreter` is
    /// an absolute path or a bare name, as for [`Policy::allow_program`]. A warm interpreter ends after
    /// `idle_timeout` without an item.
    ///
    /// # Errors
    ///
    /// Returns an error if the policy has no root, or if the interpreter is not Python 3.10 or later.
    pub async fn python(
        &self,
        interpreter: &str,
        idle_timeout: Duration,
    ) -> Result<Interpreters, ProcessError> {
        Interpreters::new(self.shared.policy.clone(), self.launcher.cache.clone(), interpreter, idle_timeout)
            .await
    }

    fn run_or_resume<'a>(
        &'a self,
        cx: &'a Arc<TaskContext<Process>>,
        run: Run,
    ) -> BoxFuture<'a, Result<Finished, ProcessError>> {
        if cx.is_kept() { Box::pin(self.resume(cx, run)) } else { Box::pin(self.run(cx, run)) }
    }

    async fn resume(&self, cx: &Arc<TaskContext<Process>>, run: Run) -> Result<Finished, ProcessError> {
        // A kept program is already running, even if the current policy would not allow starting it.
        let _permit = self.free.try_acquire();
        self.ports.report(cx, run.health().is_some()).await;
        let _files = self.artifacts.resume(cx, &run).await;
        let _temporary = self.artifacts.resume_temporary(cx).await;
        readopt::resume(&self.shared, cx, run).await
    }

    async fn run(&self, cx: &Arc<TaskContext<Process>>, mut run: Run) -> Result<Finished, ProcessError> {
        if let Some(data) = cx.data() {
            let path = data.to_str().ok_or_else(|| {
                ProcessError::CannotStart(format!("the data path {} is not valid UTF-8", data.display()))
            })?;
            run.environment.insert(DATA_VARIABLE.to_owned(), path.to_owned());
        }
        let mut options @ RunOptions { timeout: time_limit, .. } =
            ports::take_options(&self.ports, cx, &mut run)?;
        let too_many = ProcessError::TooMany(self.shared.policy.programs_max);
        let _permit = self.free.try_acquire().map_err(|_| too_many)?;
        let _temporary = self.artifacts.isolate(cx, &mut run, &options).await?;
        let files = self.artifacts.stage(cx, &mut run, &mut options).await?;
        let (shared, name) = (self.shared.clone(), task_dir::name(cx.id()));
        let kept_task = (run.when_agent_ends == WhenAgentEnds::Keep).then(|| cx.clone());
        let stdin_waiting = (run.stdin_open || run.terminal.is_some()).then_some(0);
        let has_terminal = run.terminal.is_some();
        let task = TaskSettings { stdin_waiting, has_terminal, must_succeed: run.must_succeed };
        let per_second = self.shared.event_rate_limit(&run);
        let record = kept_task
            .as_ref()
            .map(|cx| (cx.id().clone(), cx.on_disconnect(), cx.instance().cloned(), cx.user()));
        let prepared = cx
            .blocking(move || shared.prepare(name, run, options, record))
            .await
            .map_err(|error| panicked(&error))??;
        let Prepared { registered, mut begin, in_force, live, health, _secret_files } = prepared;
        if let Some(kept) = kept_task.clone().filter(|cx| !cx.reservation().is_empty()) {
            let path = self.shared.policy.logs.join(&registered.name).join(RESERVATION);
            let write =
                move || std::io::Write::write_all(&mut crate::private::create(&path)?, kept.reservation());
            cx.blocking(write).await.map_err(|error| panicked(&error))?.map_err(|error| disk(&error))?;
        }
        let (checks, known) = (HealthChecker::new(&registered, cx, health), live.clone());
        self.shared.report_limits(cx, &in_force).await;
        task_variables::add(cx, &mut begin.launch.environment);
        begin.sandbox = task_sandbox(&self.shared.policy, cx, &begin.launch.working_directory);
        begin.deadlines = deadlines(cx, time_limit);
        let (directory, is_kept) = (begin.directory.clone(), kept_task.is_some());
        if is_kept {
            cx.outlive_worker(true).await;
        }
        let started = NewProgram {
            in_force,
            working_directory: begin.launch.working_directory.display().to_string(),
            has_timeout: time_limit.is_some(),
        };
        let finished = match SupervisorHandle::start(&self.shared.policy, begin, kept_task).await {
            Ok(mut supervised) => {
                self.ports.report(cx, checks.is_some()).await;
                TaskFiles::note_started(files.as_ref(), cx).await;
                let output = supervised.take_output();
                let serving =
                    output.map(|output| Box::pin(serve(cx.clone(), output, live.clone())) as ServeFuture);
                let emitter = EventEmitter::new(cx, per_second, live);
                let running =
                    Monitor::new(cx, supervised, &task, emitter).serving(serving).with_health_check(checks);
                running.run(TaskStart::Started(started)).await
            }
            Err(error) => Err(ProcessError::CannotStart(format!("cannot start its supervisor: {error}"))),
        };
        let has_reason = known.is_unhealthy() || known.ended().is_some_and(|ended| ended.expiry.is_some());
        if let Some(why) = address_space_hint(&in_force, &finished).filter(|_| !has_reason) {
            cx.explain_end(why).await;
        }
        readopt::close(cx, registered, &finished, is_kept.then_some(directory)).await;
        finished
    }
}

impl JobHandler<Process> for Programs {
    async fn task(&self, cx: TaskContext<Process>, run: Run) -> Result<Finished, ProcessError> {
        let cx = Arc::new(cx);
        cx.note_program(run.words()).await;
        let ended = self.run_or_resume(&cx, run).await;
        explained(&cx, ended, end_reason).await
    }

    fn extension_tags(&self) -> &'static [u16] {
        RunOptions::TAGS
    }

    fn is_followed(&self) -> bool {
        true
    }

    fn admission(&self) -> Option<Arc<dyn Admission>> {
        Some(ports::admission(&self.ports))
    }

    fn tasks_max(&self) -> Option<usize> {
        Some(self.shared.policy.programs_max as usize)
    }

    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        Some(self.launcher.clone())
    }

    fn kept_user(&self, task: &TaskId) -> Option<String> {
        Record::read_user(&self.shared.policy.logs.join(task_dir::name(task)))
    }

    fn kept_age(&self, task: &TaskId) -> Option<Duration> {
        Record::age(&self.shared.policy.logs.join(task_dir::name(task)))
    }

    fn kept_reservation(&self, task: &TaskId) -> Vec<u8> {
        std::fs::read(self.shared.policy.logs.join(task_dir::name(task)).join(RESERVATION))
            .unwrap_or_default()
    }

    async fn kept(&self) -> Vec<Kept<Process>> {
        let kept = readopt::kept(&self.shared);
        kept.iter().for_each(|kept| ports::restore(&self.ports, kept));
        kept
    }

    async fn request(&self, cx: RequestContext, follow: Follow) -> Result<Page, ProcessError> {
        let name = task_dir::name(&follow.task);
        let mut wait = Duration::from_millis(follow.wait_ms.into()).min(WAIT_MAX);
        loop {
            // Read the in-memory state before the log, so that nothing is missed in between.
            let (live, is_running) = self.shared.tasks().find(&name).unzip();
            let (from, bytes_max, is_running) =
                (follow.from, follow.bytes_max as usize, is_running == Some(true));
            // Clients take the reply as confirmation that the program has started.
            if bytes_max == 0
                && let Some(live) = &live
                && timeout(WAIT_MAX, live.started()).await != Ok(true)
            {
                return Err(ProcessError::NoSuchLog);
            }
            let known = live.as_ref().map(|live| LogStatus { end: live.end(), ended: live.ended().cloned() });
            let more = live.map(|live| live.beyond(from));
            let directory = self.shared.policy.logs.join(&name);
            let page = cx
                .blocking(move || page(&directory, from, bytes_max, is_running, known.unwrap_or_default()))
                .await
                .map_err(|error| panicked(&error))??;
            if bytes_max == 0
                && let Some(why) = self.shared.log_failure(&name, from)
            {
                return Err(ProcessError::Disk(why));
            }
            let is_empty = page.chunks.is_empty() && page.gap.is_none();
            match more {
                // When there is nothing left to wait for, read the log one last time.
                Some(more) if is_empty && page.state == LogState::GoesOn && !wait.is_zero() => {
                    if !is_running || timeout(wait, more).await.is_err() {
                        wait = Duration::ZERO;
                    }
                }
                _ => return Ok(page),
            }
        }
    }
}

pub(super) fn panicked(error: &BlockingPanicked) -> ProcessError {
    ProcessError::Disk(error.to_string())
}

/// Converts an I/O error, adding advice if the disk is full.
fn disk(error: &std::io::Error) -> ProcessError {
    ProcessError::Disk(match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            format!(
                "the disk is full: free some space in the directory for program logs and try again ({error})"
            )
        }
        _ => error.to_string(),
    })
}

/// The in-memory state of a log, which may be ahead of what reached the disk.
#[derive(Default)]
struct LogStatus {
    /// The log's end offset.
    end: u64,
    ended: Option<Ended>,
}

/// Reads a page of a task's log and determines whether more will follow.
fn page(
    directory: &Path,
    from: u64,
    bytes_max: usize,
    is_running: bool,
    known: LogStatus,
) -> Result<Page, ProcessError> {
    if !directory.is_dir() {
        return Err(ProcessError::NoSuchLog);
    }
    // Check the lock before reading the exit status, so that a task that ends between the two steps is not
    // reported as lost.
    let is_over = !is_running && !task_dir::is_locked(directory);
    let ended = task_dir::read_end(directory).map_err(|error| disk(&error))?.or(known.ended);
    let limit = Limit { bytes_max: bytes_max.clamp(1, PAGE_BYTES_MAX), chunks_max: PAGE_CHUNKS_MAX };
    let log_end = ended.as_ref().map_or(known.end, Ended::log_end);
    let mut page = read_page(directory, from, limit, Some(log_end)).map_err(|error| disk(&error))?;
    let has_nothing = page.chunks.is_empty() && page.gap.is_none();
    page.state = match ended {
        Some(ended) if page.next >= ended.log_end() => LogState::Ended(ended.exit),
        None if is_over && has_nothing => LogState::Lost,
        _ => LogState::GoesOn,
    };
    Ok(page)
}

struct Prepared {
    registered: Registered,
    begin: StartSpec,
    in_force: InForce,
    live: Arc<LiveTask>,
    health: Option<Health>,
    _secret_files: SecretFiles,
}

impl Shared {
    pub(super) fn tasks(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the disk error because of which the log `name` lacks, or will lack, the byte at `offset`. Call
    /// this only after the task's directory exists, because errors from creating the directory are not
    /// recorded before then.
    fn log_failure(&self, name: &str, offset: u64) -> Option<String> {
        let (live, _) = self.tasks().find(name)?;
        live.log_failure().filter(|failure| failure.from <= offset).map(|failure| failure.why.clone())
    }

    /// Checks a run against the policy, creates its directory and cgroups, and builds its supervisor's
    /// instructions.
    fn prepare(
        self: Arc<Self>,
        name: String,
        mut run: Run,
        options: RunOptions,
        keep: Option<(TaskId, OnDisconnect, Option<Instance>, Option<String>)>,
    ) -> Result<Prepared, ProcessError> {
        let written = SecretStore::new(&self.policy.logs).write(&name, &options.secrets, self.policy.user);
        let mut secret_files = written.map_err(|error| ProcessError::CannotStart(error.to_string()))?;
        run.environment.extend(secret_files.variables(&options.secrets));
        let health = self.health(&run, options.health.clone())?;
        let permit = self.policy.check(&run)?;
        let (directory, live) = self.register(&name)?;
        let groups = match &self.policy.parent {
            Some(parent) => Cgroups::create(parent, &name, &permit.limits),
            None => Cgroups::default(),
        };
        let registered = Registered { shared: self.clone(), name, groups };
        if let Some((task, on_disconnect, instance, user)) = keep {
            Record::write_user(&directory, user).map_err(|error| disk(&error))?;
            let run = run.to_kept(options.health).named_ports(&options.ports);
            let groups = registered.groups.directories.clone();
            let record = Record { task, on_disconnect, instance, run, groups };
            record.write(&directory).map_err(|error| disk(&error))?;
            secret_files.keep();
        }
        let (resources, in_force) = self.plan_limits(&permit, &registered.groups);
        let begin = self.start_spec(run, permit, directory, &registered.groups, resources);
        let begin =
            StartSpec { is_attached: options.is_attached, mask: Mask::new(&options.secrets), ..begin };
        Ok(Prepared { registered, begin, in_force, live, health, _secret_files: secret_files })
    }

    /// Returns the rate limit for a program's output events, in bytes per second. Returns `None` if `run`
    /// disables output events.
    pub(super) fn event_rate_limit(&self, run: &Run) -> Option<u64> {
        run.output_events.then_some(self.policy.event_bytes_per_second_max)
    }

    fn register(&self, name: &str) -> Result<(PathBuf, Arc<LiveTask>), ProcessError> {
        let mut tasks = self.tasks();
        let limits = RetentionLimits {
            bytes_max: self.policy.logs_bytes_max,
            log_bytes_max: self.policy.log_bytes_max,
            ended_max: self.policy.logs_kept_max,
        };
        let directory = tasks.create_directory(&self.policy.logs, name, limits);
        let directory = directory.map_err(|error| match error {
            CreateDirError::Full => ProcessError::LogsFull(limits.bytes_max),
            CreateDirError::Disk(error) => disk(&error),
        })?;
        let live = tasks.begin(name);
        // This also detects a full disk before the program starts, rather than at its first output.
        if let Err(error) = task_dir::reserve_end(&directory) {
            live.note_log_failure(error.to_string());
        }
        Ok((directory, live))
    }

    pub(super) fn start_spec(
        &self,
        run: Run,
        permit: Permit,
        directory: PathBuf,
        groups: &Cgroups,
        resources: Resources,
    ) -> StartSpec {
        let steps_per_second = 1_000 / OUTPUT_STEP.as_millis().max(1) as u64;
        let inherited = self.policy.inherited().map(|(name, value)| (name.clone(), value.clone()));
        StartSpec {
            launch: Launch {
                program: permit.program,
                name: run.program,
                arguments: run.arguments,
                environment: inherited.chain(run.environment).collect(),
                working_directory: permit.directory,
                roots: self.policy.roots().to_vec(),
                cgroup_joins: groups.procs_files(),
                resources,
                user: self.policy.user,
                has_terminal: run.terminal.is_some(),
                error_file: task_dir::launch_error(&directory),
            },
            log_bytes_max: self.policy.log_bytes_max,
            output_bytes_per_step: self.policy.output_bytes_per_second_max.div_ceil(steps_per_second),
            stdin_open: run.stdin_open,
            emits_output: run.output_events,
            keeps: run.when_agent_ends == WhenAgentEnds::Keep,
            terminal: run.terminal,
            is_attached: false,
            cgroups: groups.directories.clone(),
            deadlines: Deadlines::default(),
            user_groups: self.policy.user_groups.clone(),
            mask: Mask::default(),
            sandbox: None,
            sampled_limits: Some(self.policy.sampled_limits(permit.limits, groups)),
            directory,
        }
    }
}

/// The warning, logged once, that memory limits are enforced as address space limits.
const NO_MEMORY_LIMIT: &str = "no cgroup enforces the memory limits of programs, so the address space of each process is limited \
     instead; Node, Java and Go reserve far more than they use; set drivers.process.cgroup to a cgroup \
     that this worker may modify, such as \"./programs\"";

impl Shared {
    /// Returns the rlimits for the limits that the cgroups do not enforce, and a summary of how each limit is
    /// enforced.
    pub(super) fn plan_limits(&self, permit: &Permit, groups: &Cgroups) -> (Resources, InForce) {
        let limits = permit.limits;
        let resources = self.policy.rlimits(limits, groups);
        let means = |in_group: bool, in_resources: bool| match (in_group, in_resources) {
            (true, _) => Means::Cgroup,
            (false, true) => Means::Rlimit,
            (false, false) => Means::Nothing,
        };
        let others = resources.cpu_seconds.is_some() || resources.open_files.is_some();
        let in_force = InForce {
            limits,
            memory: means(groups.limits_memory, resources.memory_bytes.is_some()),
            processes: means(groups.limits_processes, resources.processes.is_some()),
            cpu_percent: means(groups.limits_cpu, false),
            others: means(false, others),
        };
        (resources, in_force)
    }

    /// Reports each limit that is not enforced as requested, in the logs of the worker and of the task.
    pub(super) async fn report_limits(&self, cx: &TaskContext<Process>, in_force: &InForce) {
        if in_force.memory == Means::Rlimit && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{NO_MEMORY_LIMIT}");
        }
        let InForce { limits, processes, cpu_percent, .. } = *in_force;
        let requested = [
            ("processes", limits.processes.filter(|_| self.policy.isolation.is_none()), processes),
            ("cpu-percent", limits.cpu_percent.map(u64::from), cpu_percent),
        ];
        for (name, value, means) in requested {
            if let (Some(value), Means::Nothing) = (value, means) {
                let warning = format!(
                    "the limit {name} = {value} is not enforced: it needs a cgroup that this worker may \
                     modify; set drivers.process.cgroup"
                );
                tracing::warn!(task = %cx.id(), "{warning}");
                cx.log(warning).await;
            }
        }
    }
}
