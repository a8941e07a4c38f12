//! Operations on tasks that run a program, and the steps that they share with the commands that attach to one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx::{
    CallError, CallOptions, NodeId, OperatorRole, Reason, Resources, TaskError, TaskId, WorkerHandle,
};
use phalanx_data::object_of;
use phalanx_drivers::process::{
    Follow, Limits, LogState, Page, Process, ProcessError, Program, ProgramError, Run, WRITE_BYTES_MAX,
    follow, run, why_missing,
};
use phalanx_placement::Class;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{ExplainPlacement, resolve};
use crate::Calls;
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{ApiError, Choice, Code, TaskName, Why, Workers, code_of, shown, signal_number};

/// How long requests for a program's output are retried during a reconnect or a failover.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long one request waits for new output. This is shorter than every deadline along the request's path.
const PAGE_WAIT: Duration = Duration::from_secs(10);

/// The interval between checks of whether a program has started.
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum size of the input in one HTTP request.
const INPUT_BYTES_MAX: usize = 1 << 20;

/// Backoff before retrying a write to a program whose input buffer is full.
const FULL_BACKOFF: Duration = Duration::from_millis(50);

/// The delay before each retry while a worker is unreachable. All `RETRIES_MAX` retries together take 30
/// seconds, which matches the retry timeout for reading the program's output.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const RETRIES_MAX: u32 = 30;

/// How often a start is retried while no worker has its needs free.
const CAPACITY_RETRIES_MAX: u32 = 20;

/// Run a program on a worker as a task. Responds when the program has started.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunTask {
    /// The program, as listed in the worker's configuration, and its arguments.
    pub command: Vec<String>,
    /// The name of the worker. By default, `placement` selects one.
    pub node: Option<Text<NodeId>>,
    /// The options that select a worker, which are the parameters of the route `explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<ExplainPlacement>,
    /// The program's environment variables. It inherits none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The working directory: an absolute path under one of the worker's roots. Defaults to the first root.
    pub dir: Option<String>,
    /// Keep the program's standard input open for the route `task/write`.
    #[serde(default)]
    pub stdin: bool,
    /// Keep the program running if the worker restarts.
    #[serde(default)]
    pub keep: bool,
    /// The memory limit.
    pub memory_bytes: Option<u64>,
    /// The maximum number of processes.
    pub processes: Option<u64>,
    /// The CPU limit, where 100 is one core.
    pub cpu_percent: Option<u32>,
    /// The CPU time limit per process.
    pub cpu_seconds: Option<u64>,
    /// The maximum number of open files per process.
    pub open_files: Option<u64>,
}

phalanx_base::opaque_debug!(RunTask);

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StartedTask {
    pub task: String,
    pub node: String,
}

impl StartedTask {
    #[must_use]
    pub fn new(worker: &WorkerHandle, program: &Program) -> Self {
        Self { task: shown(worker.id(), program.task().id()), node: worker.id().to_string() }
    }
}

impl ApiOperation for RunTask {
    const SPEC: Spec = Spec::post("run_task", "task/run", OperatorRole::Run).in_caller().with_json();
    type Response = StartedTask;

    async fn run(self, cx: &Context) -> Result<StartedTask, ApiError> {
        let (worker, program) = self.start(cx).await?;
        Ok(StartedTask::new(&worker, &program))
    }
}

impl RunTask {
    /// Selects the worker and starts the program on it.
    ///
    /// # Errors
    /// Fails if the request is invalid, no worker matches, or the worker does not start the program.
    pub async fn start(mut self, cx: &Context) -> Result<(WorkerHandle, Program), ApiError> {
        if self.command.is_empty() {
            return Err(ApiError::usage("command: give a program and its arguments"));
        }
        let (node, placement) = (self.node.take(), self.placement.take().unwrap_or_default().into_choice()?);
        if node.is_some() && placement.1.selector.is_some() {
            return Err(ApiError::usage("give either node or placement.where, not both"));
        }
        let (calls, request, mut retries) = (cx.calls().await?, self.into_run(), 0);
        if let Some(node) = node.as_deref().filter(|_| !placement.1.needs.is_empty()) {
            check_total(&calls.worker(node), &placement.1.needs).await?;
        }
        loop {
            match Box::pin(place(cx, &calls, node.as_deref(), &placement, &request)).await? {
                Ok((worker, program)) => {
                    let program = wait_until_running(&worker, program, |warning| cx.warn(warning)).await?;
                    return Ok((worker, program));
                }
                Err(refusal) if retries == CAPACITY_RETRIES_MAX => {
                    let advice = "try again later, or queue the work with `phalanx run`";
                    return Err(ApiError::failed(format!("no worker has capacity ({refusal}); {advice}")));
                }
                Err(refusal) if retries == 0 => cx.warn(format!("waiting for capacity: {refusal}")),
                Err(_) => {}
            }
            retries += 1;
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns the request to the worker. The output goes to the program's log, and is not emitted as events.
    #[must_use]
    pub fn into_run(self) -> Run {
        let Self { command, env, dir, stdin, keep, .. } = self;
        let Self { memory_bytes, processes, cpu_percent, cpu_seconds, open_files, .. } = self;
        let mut arguments = command.into_iter();
        let mut run =
            Run::new(arguments.next().unwrap_or_default()).arguments(arguments).without_output_events();
        (run.environment, run.folder, run.stdin_open) = (env, dir, stdin);
        run.limits = Limits { memory_bytes, processes, cpu_percent, cpu_seconds, open_files };
        if keep { run.keep() } else { run }
    }
}

/// Starts a program on `node`, or else on the best worker that accepts it. With `near`, first pins the object as
/// the task's input. Returns the last refusal if no worker has capacity now.
async fn place(
    cx: &Context,
    calls: &Calls,
    node: Option<&NodeId>,
    (class, choice): &(Class, Choice),
    request: &Run,
) -> Result<Result<(WorkerHandle, Program), String>, ApiError> {
    let (requirements, mut input) = (choice.requirements(Some(class.clone()))?, None);
    if let Some(object) = &choice.near {
        let (set, name) = object_of(object).map_err(ApiError::usage)?;
        let set = calls.data(set);
        let holders = set.whereabouts(name.as_str()).await?;
        input = Some((set, name, holders));
    }
    let candidates = match node {
        Some(node) => vec![node.clone()],
        None => {
            let mut workers = Workers::new(cx.nodes().await?);
            if let (Some(object), Some((_, _, holders))) = (&choice.near, &input) {
                workers = workers.near(object, &holders.workers);
            }
            workers.ranked(&requirements, &choice.candidates()?)?
        }
    };
    let (mut last_error, mut refusal) = (ApiError::failed("no worker was selected"), None);
    for candidate in candidates {
        let mut worker = calls.worker(&candidate);
        if let Some((set, name, holders)) = &input {
            match set.hold(name.as_str(), &holders.entry, &candidate).await {
                Ok(held) => worker = worker.beside(held),
                Err(error) => {
                    last_error = error.into();
                    continue;
                }
            }
        }
        // The options that select a worker do not apply to one that is named.
        let tasks_max = requirements.tasks_max.filter(|_| node.is_none());
        let worker = worker.with_limits(requirements.needed(), tasks_max).map_err(ApiError::usage)?;
        match run(&worker, request.clone()).await {
            Err(CallError::NotExecuted(reason)) if reason.is_no_capacity() => {
                refusal = Some(format!("{candidate}: {reason}"));
            }
            Err(error @ CallError::Unknown(_)) => {
                return Err(unconfirmed(error.into(), &format!("ls --all --node {candidate}")));
            }
            started => return Ok(Ok((worker, started?))),
        }
    }
    refusal.map(Err).ok_or(last_error)
}

/// Fails if a worker does not have `needs` even in total.
async fn check_total(worker: &WorkerHandle, needs: &Resources) -> Result<(), ApiError> {
    let (node, total) = (worker.id(), worker.resources().await?.map(|usage| usage.total));
    match total {
        Some(total) if total.fits(needs) > 0 => Ok(()),
        Some(total) => Err(ApiError::failed(format!("the task needs {needs}, but {node} has only {total}"))),
        None => Err(ApiError::failed(format!("{node} cannot reserve resources: upgrade it to 0.1.13"))),
    }
}

/// Starts a program, and waits until it is running. Calls `warn` if the worker cannot store its output.
///
/// # Errors
/// Returns the worker's error.
pub async fn start(
    worker: &WorkerHandle,
    request: Run,
    warn: impl FnOnce(String),
) -> Result<Program, ApiError> {
    wait_until_running(worker, run(worker, request).await?, warn).await
}

async fn wait_until_running(
    worker: &WorkerHandle,
    program: Program,
    warn: impl FnOnce(String),
) -> Result<Program, ApiError> {
    let reader = worker.clone().with(CallOptions { patience: RETRY_TIMEOUT, ..CallOptions::default() });
    // The worker answers a request for no bytes once the program has started.
    let probe = Follow { task: program.task().id().clone(), from: 0, bytes_max: 0, wait_ms: 0 };
    let started = async {
        loop {
            match reader.request::<Process>(probe.clone()).await {
                Ok(page) if page.state != LogState::Lost => return Ok(None),
                Err(CallError::Failed(ProcessError::Disk(error))) => return Ok(Some(error)),
                // The program is yet to start, or the task's result will say why it did not.
                Ok(_) | Err(CallError::Failed(ProcessError::NoSuchLog)) => sleep(START_POLL_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
    };
    let unknown = |error| unconfirmed(error, &format!("describe {}", shown(worker.id(), &probe.task)));
    let disk_error = tokio::select! {
            biased;
            end = program.finished() => match end {
                // The result omits log failures. The program has run, so a failed query must not fail the start.
                Ok(_) => why_missing(worker, &probe.task, 0).await.ok().flatten(),
                Err(error @ TaskError::Unknown(_)) => return Err(unknown(ApiError::of_task(&error))),
                Err(TaskError::Failed(error)) => return Err(CallError::Failed(error).into()),
    Err(error) => return Err(ApiError::of_task(&error)),
            },
            started = started => started.map_err(|error| unknown(error.into()))?,
        };
    if let Some(error) = disk_error {
        warn(format!("the worker cannot write the program's output to disk: {error}"));
    }
    Ok(program)
}

/// Adds a warning that a retry may run the program twice, and names the subcommand to `check` with.
fn unconfirmed(ApiError { code, message }: ApiError, check: &str) -> ApiError {
    let advice = format!("check `phalanx task {check}` before you retry");
    ApiError { code, message: format!("the program may have started: {advice} ({message})") }
}

/// Send a signal to a task's program.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalTask {
    /// The task's full name, a prefix of it, or the number after its #.
    pub task: Text<TaskName>,
    /// The signal's name or number. It is sent to the program's whole process group.
    pub signal: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TaskReference {
    /// The task's full name.
    pub task: String,
}

impl ApiOperation for SignalTask {
    const SPEC: Spec = Spec::post("signal_task", "task/signal", OperatorRole::Run).in_caller();
    type Response = TaskReference;

    async fn run(self, cx: &Context) -> Result<TaskReference, ApiError> {
        let signal =
            signal_number(&self.signal).map_err(|error| ApiError::usage(format!("signal: {error}")))?;
        let (program, task) = find_program(cx, &self.task).await?;
        program.signal(signal).await?;
        Ok(task)
    }
}

/// Write the request body to the standard input of a task's program. Waits while its input buffer is full.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteTaskInput {
    /// The task's full name, a prefix of it, or the number after its #.
    pub task: Text<TaskName>,
    /// Close the program's standard input after the body.
    #[serde(default)]
    pub close: bool,
}

impl ApiOperation for WriteTaskInput {
    const SPEC: Spec =
        Spec::post("write_task_input", "task/write", OperatorRole::Run).with_body(INPUT_BYTES_MAX);
    type Response = TaskReference;

    async fn run(self, cx: &Context) -> Result<TaskReference, ApiError> {
        let ((program, task), mut rest) = (find_program(cx, &self.task).await?, cx.body());
        while !rest.is_empty() {
            write(&program, rest.split_to(rest.len().min(WRITE_BYTES_MAX))).await?;
        }
        if self.close {
            program.close_stdin().await?;
        }
        Ok(task)
    }
}

/// Resolves a task's name to its program.
///
/// # Errors
/// Fails unless the name matches exactly one task, and that task runs a program.
pub async fn find_program(cx: &Context, name: &TaskName) -> Result<(Program, TaskReference), ApiError> {
    let (worker, task) = resolve(cx, name).await?;
    let handle = worker.task::<Process>(&task).await?;
    Ok((Program::of(&worker, handle), TaskReference { task: shown(worker.id(), &task) }))
}

/// Writes to a program's standard input, and waits while its input buffer is full.
///
/// # Errors
/// Returns the worker's error.
pub async fn write(program: &Program, bytes: Bytes) -> Result<(), ProgramError> {
    loop {
        match retry(|| program.write(bytes.clone())).await {
            Err(CallError::Failed(ProcessError::StdinFull)) => sleep(FULL_BACKOFF).await,
            written => return written,
        }
    }
}

/// Retries a call that certainly was not executed, for example during a reconnect or a failover.
///
/// # Errors
/// Returns the error of the last attempt.
pub async fn retry<F: Future<Output = Result<(), ProgramError>>>(
    call: impl Fn() -> F,
) -> Result<(), ProgramError> {
    for _ in 0..RETRIES_MAX {
        match call().await {
            Err(CallError::NotExecuted(reason))
                if !matches!(reason, Reason::TaskEnded | Reason::NoSuchTask)
                    && code_of(&reason) != Code::Denied =>
            {
                tracing::debug!(%reason, "cannot send the program's input yet; retrying");
                sleep(RETRY_BACKOFF).await;
            }
            outcome => return outcome,
        }
    }
    call().await
}

/// Returns the page of a program's log that starts at the offset `from`, and the reason for its gap if it has
/// one. With `waits`, waits for new output if there is none.
///
/// # Errors
/// Returns the worker's error.
pub async fn read_log(
    worker: &WorkerHandle,
    task: &TaskId,
    from: u64,
    waits: bool,
) -> Result<(Page, Why), ApiError> {
    let wait = if waits { PAGE_WAIT } else { Duration::ZERO };
    let page = follow(worker, task, from, wait).await?;
    let disk_error = match page.gap {
        // The rest of the page is valid even if the worker cannot explain the gap.
        Some(gap) => why_missing(worker, task, gap.to.saturating_sub(1)).await.unwrap_or_default(),
        None => None,
    };
    Ok((page, disk_error.map_or(Why::Dropped, Why::Disk)))
}
