//! The policy that limits which programs a worker runs. Everything is denied by default.

mod shell;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::shell::Shell;
use super::cgroup::Cgroups;
use super::isolation::disk::{DiskAccount, DiskAccounts};
use super::isolation::limiter::SampledLimits;
use super::isolation::{Isolation, IsolationLevel, Sandbox, home};
use super::items::environments::{Entry, Environments};
use super::log::LOG_BYTES_MIN;
use super::parent::ParentCgroup;
use super::protocol::Resources;
use super::supervisor::Supervisor;
use crate::items::{ITEM_BYTES_MAX, SharedPaths};
use crate::private;
use crate::process::class::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Limits, ProcessError, Run, WhenAgentEnds,
};
use crate::process::environment::injects_code;

/// The directories searched for programs that are allowed by bare name.
pub(super) const SEARCH: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin"];

/// The start of the name of the directory, in the first root, that holds the artifacts of tasks.
pub(super) const ARTIFACTS_PREFIX: &str = ".phalanx-artifacts-";

/// The environment variables that restrict or number the worker's GPUs. Programs inherit them.
const GPU_VARIABLES: [&str; 4] =
    ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"];

/// The mount point of the cgroup file system.
const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
const OWN_CGROUPS: &str = "/proc/self/cgroup";

/// The default limit on concurrent programs, chosen so that a small machine can run that many.
const PROGRAMS_MAX: u32 = 64;
/// The default size limit of one program's log: enough for a long build's output.
const LOG_BYTES_MAX: u64 = 8 << 20;
/// The default size limit of all logs together: over a hundred full logs.
const LOGS_BYTES_MAX: u64 = 1 << 30;
/// The default number of finished programs' logs to keep: about a day's worth, and still quick to list.
const LOGS_KEPT_MAX: usize = 1_000;
/// The default rate limit for output events, in bytes per second. It is enough for output that a person or a
/// build server reads, and low enough that a hundred programs fit on a gigabit link.
const EVENT_BYTES_PER_SECOND: u64 = 1 << 20;
/// The default rate at which output is read, in bytes per second. Keeps a program that floods its output from
/// monopolizing the disk and the worker.
const OUTPUT_BYTES_PER_SECOND: u64 = 32 << 20;

/// The limits on which programs a worker runs and how. A new policy allows nothing.
#[derive(Debug, Clone)]
pub struct Policy {
    pub(super) logs: PathBuf,
    pub(super) supervisor: Supervisor,
    programs: BTreeSet<String>,
    roots: Vec<PathBuf>,
    pub(super) limits: Limits,
    pub(super) programs_max: u32,
    pub(super) log_bytes_max: u64,
    pub(super) logs_bytes_max: u64,
    pub(super) logs_kept_max: usize,
    pub(super) event_bytes_per_second_max: u64,
    pub(super) output_bytes_per_second_max: u64,
    pub(super) keeps: bool,
    pub(super) runs_uploads: bool,
    pub(super) item_bytes_max: u64,
    pub(super) user: Option<(u32, u32)>,
    pub(super) user_groups: Vec<u32>,
    pub(super) no_new_privileges: bool,
    /// The code-injecting environment variables that callers may set anyway.
    environment: BTreeSet<String>,
    gpu_variables: BTreeMap<String, String>,
    /// The user's shell, if the policy allows every program.
    shell: Option<Shell>,
    cgroup: Option<PathBuf>,
    /// The resolved `cgroup` path, set when the policy is validated.
    pub(super) parent: Option<ParentCgroup>,
    pub(super) environments: Option<Arc<Environments>>,
    /// The Python environment of the batch to which this copy of the policy belongs. Its programs are allowed.
    pub(super) activated: Option<Arc<Entry>>,
    pub(super) isolation: Option<Isolation>,
    has_landlock: bool,
    pub(super) disk_accounts: Arc<DiskAccounts>,
}

/// An error in a process [`Policy`].
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The log directory cannot be created or used.
    #[error(
        "cannot use the directory {folder} for program logs: {source}; create it, or specify another one"
    )]
    Logs {
        /// The path of the log directory.
        folder: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// An allowed program is neither a bare name nor an absolute path.
    #[error("the program {0:?} must be a bare name or an absolute path")]
    Program(String),
    /// An allowed root is not a usable directory.
    #[error("cannot use the root {folder}: {source}; create it, or specify another one")]
    Root {
        /// The path of the root.
        folder: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The per-program log limit is too small or exceeds the total log limit.
    #[error(
        "invalid log size limit per program ({0} bytes): it must be at least {LOG_BYTES_MIN} and at \
         most the limit for all logs"
    )]
    LogBytes(u64),
    /// The cgroup path is absolute or contains `..`. A path that starts with `./` is also invalid if the
    /// policy allows programs to outlive the agent.
    #[error(
        "invalid cgroup path {0}: use a path relative to the cgroup mount, such as `phalanx/programs`, \
         or to the worker's own cgroup, such as `./programs` (not possible if programs may be kept)"
    )]
    Cgroup(PathBuf),
    /// The application has not called `supervise_if_asked`, so it cannot act as a supervisor.
    #[error(
        "this program cannot act as a supervisor: call `phalanx_drivers::process::supervise_if_asked()` \
         first in `main`, or specify a supervisor program that does"
    )]
    Supervisor,
    /// The supervisor program does not exist at this absolute path.
    #[error(
        "cannot find the supervisor program {0}: install `phalanx-supervise` there, or specify another \
         absolute path"
    )]
    NoSupervisor(PathBuf),
}

/// The resolved path, directory and limits of a program that the worker's policy has allowed to run.
#[derive(Debug)]
pub(super) struct Permit {
    pub(super) program: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) limits: Limits,
}

impl Policy {
    /// Creates a policy that allows nothing. Logs go to the directory `logs`, which is created if necessary
    /// and must not be shared with another worker.
    pub fn new(logs: impl Into<PathBuf>, supervisor: Supervisor) -> Self {
        Self {
            logs: logs.into(),
            supervisor,
            programs: BTreeSet::new(),
            roots: Vec::new(),
            limits: Limits::default(),
            programs_max: PROGRAMS_MAX
                .max(std::thread::available_parallelism().map_or(1, usize::from) as u32),
            log_bytes_max: LOG_BYTES_MAX,
            logs_bytes_max: LOGS_BYTES_MAX,
            logs_kept_max: LOGS_KEPT_MAX,
            event_bytes_per_second_max: EVENT_BYTES_PER_SECOND,
            output_bytes_per_second_max: OUTPUT_BYTES_PER_SECOND,
            keeps: false,
            runs_uploads: false,
            item_bytes_max: ITEM_BYTES_MAX,
            user: None,
            user_groups: Vec::new(),
            no_new_privileges: false,
            environment: BTreeSet::new(),
            gpu_variables: GPU_VARIABLES
                .into_iter()
                .filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)))
                .collect(),
            shell: None,
            cgroup: None,
            parent: None,
            environments: None,
            activated: None,
            isolation: None,
            has_landlock: false,
            disk_accounts: Arc::default(),
        }
    }

    /// Allows a program by absolute path or by bare name. A name is searched for in `/usr/local/bin`,
    /// `/usr/bin`, `/bin` and `/usr/sbin`. Callers must spell the program in the same way. Allowing a shell
    /// allows everything.
    #[must_use]
    pub fn allow_program(mut self, program: impl Into<String>) -> Self {
        self.programs.insert(program.into());
        self
    }

    /// Allows this directory and its subdirectories as working directories, and for the results of in-place batches.
    /// Programs can still open files elsewhere.
    #[must_use]
    pub fn allow_root(mut self, directory: impl Into<PathBuf>) -> Self {
        self.roots.push(directory.into());
        self
    }

    /// Sets the maximum resource limits of a program. Default: no limits.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets how many programs may run concurrently. Default: one per core, and at least 64.
    #[must_use]
    pub fn programs_max(mut self, programs_max: u32) -> Self {
        self.programs_max = programs_max;
        self
    }

    /// Sets the size limits in bytes of one program's log (default: 8 MiB, minimum: 2 MiB) and of all logs
    /// together (default: 1 GiB). When a log is full, its oldest eighth is dropped.
    #[must_use]
    pub fn log_bytes_max(mut self, one: u64, all: u64) -> Self {
        (self.log_bytes_max, self.logs_bytes_max) = (one, all);
        self
    }

    /// Sets how many logs of finished programs are kept. Default: 1,000.
    #[must_use]
    pub fn logs_kept_max(mut self, logs: usize) -> Self {
        self.logs_kept_max = logs;
        self
    }

    /// Sets how many bytes of a program's output are emitted as events per second. The excess goes only to
    /// the log, and its offsets are reported. Default: 1 MiB.
    #[must_use]
    pub fn event_bytes_per_second_max(mut self, bytes: u64) -> Self {
        self.event_bytes_per_second_max = bytes;
        self
    }

    /// Sets how many bytes per second are read from each output stream of a program. A program that writes
    /// faster blocks. Default: 32 MiB.
    #[must_use]
    pub fn output_bytes_per_second_max(mut self, bytes: u64) -> Self {
        self.output_bytes_per_second_max = bytes;
        self
    }

    /// Allows callers to request that programs outlive the worker's process; see [`WhenAgentEnds::Keep`].
    /// Denied by default.
    #[must_use]
    pub fn allow_keeping(mut self) -> Self {
        self.keeps = true;
        self
    }

    /// Allows jobs to have artifacts, and a batch to execute a file that it has uploaded. That allows any program.
    /// Denied by default.
    #[must_use]
    pub fn allow_running_uploads(mut self) -> Self {
        self.runs_uploads = true;
        self
    }

    /// Allows batches to install Python packages with the program `uv`, and thus to run any code. Unused
    /// environments are removed while all take more than `bytes_max`.
    #[doc(hidden)]
    #[must_use]
    pub fn allow_python_environments(mut self, uv: String, bytes_max: u64) -> Self {
        self.environments = Some(Arc::new(Environments::new(uv, bytes_max)));
        self
    }

    /// Returns the policy for the items that run in a Python environment.
    pub(super) fn within(&self, environment: Arc<Entry>) -> Arc<Self> {
        // A package can run any code, so refusing uploads and scripts would protect nothing.
        let mut policy = self.clone().allow_running_uploads().allow_program("bash").allow_program("sh");
        if let Some(shell) = &mut policy.shell {
            shell.environment.retain(|name, _| name != "PYTHONPATH" && name != "PYTHONHOME");
        }
        Arc::new(Self { activated: Some(environment), ..policy })
    }

    /// Isolates programs from each other and from the worker, as far as the kernel supports that.
    #[doc(hidden)]
    #[must_use]
    pub fn isolate(mut self, mut isolation: Isolation) -> Self {
        isolation.hidden.push(self.logs.clone());
        // Supervisors have another working directory.
        for path in isolation.hidden.iter_mut().chain(&mut isolation.writable) {
            *path = std::path::absolute(&*path).unwrap_or_default();
        }
        self.gpu_variables.insert(GPU_VARIABLES[0].to_owned(), String::new());
        Self {
            isolation: Some(isolation),
            has_landlock: IsolationLevel::detect() != IsolationLevel::Limits,
            ..self
        }
    }

    /// Returns the sandbox of a program that has these paths of its own.
    pub(super) fn sandbox(&self, mut readable: Vec<PathBuf>, mut writable: Vec<PathBuf>) -> Option<Sandbox> {
        let isolation = self.isolation.as_ref().filter(|_| self.has_landlock)?;
        readable.extend(self.roots.iter().cloned().chain([self.supervisor.program().to_owned()]));
        writable.extend_from_slice(&isolation.writable);
        let root = self.roots.first().cloned().unwrap_or_default();
        Some(Sandbox { root, hidden: isolation.hidden.clone(), readable, writable })
    }

    /// Charges directories to a user, if programs are isolated.
    pub(super) fn disk_account(
        &self,
        user: String,
        directories: Vec<PathBuf>,
        shared: SharedPaths,
    ) -> Option<Arc<DiskAccount>> {
        let root = self.isolation.as_ref().and(self.roots.first())?;
        Some(self.disk_accounts.open(root.clone(), user, directories, shared))
    }

    /// Refuses a caller's working directory that belongs to the worker or to another user. Blocks.
    pub(super) fn check_visible(&self, directory: &str, user: &str) -> Result<(), ProcessError> {
        let (Some(isolation), Some(root)) = (&self.isolation, self.roots.first()) else { return Ok(()) };
        match fs::canonicalize(directory) {
            Ok(real) if real.starts_with(home(root, user)) || !isolation.hides(&real, &self.roots) => Ok(()),
            _ => Err(ProcessError::FolderNotAllowed(directory.to_owned())),
        }
    }

    /// Refuses a real path in which batches may not save their files. Blocks.
    pub(super) fn check_output_directory(&self, directory: &Path) -> Result<(), String> {
        let is_allowed = self.shell.is_some() || self.roots.iter().any(|root| directory.starts_with(root));
        let is_hidden = self.isolation.as_ref().is_some_and(|it| it.hides(directory, &self.roots));
        if is_allowed && !is_hidden {
            return Ok(());
        }
        Err(format!(
            "the worker's policy does not allow writing to {directory:?}: use a directory below one of its roots, or add \
             one (`drivers.process.roots` in the agent's configuration)"
        ))
    }

    /// Sets how many bytes the directory and the output of one batch item may use. Default: 64 GiB.
    #[must_use]
    pub fn item_bytes_max(mut self, bytes: u64) -> Self {
        self.item_bytes_max = bytes;
        self
    }

    /// Runs programs as this user and group. The worker must be root.
    #[must_use]
    pub fn run_as(mut self, user: u32, group: u32) -> Self {
        self.user = Some((user, group));
        self
    }

    /// Sets the supplementary groups of programs that [run as](Self::run_as) another user. Default: none.
    #[must_use]
    pub fn supplementary_groups(mut self, groups: impl IntoIterator<Item = u32>) -> Self {
        self.user_groups = groups.into_iter().collect();
        self
    }

    /// Prevents programs from gaining privileges through file capabilities or `setuid` programs such as
    /// `sudo`. Off by default. An older supervisor program may ignore this setting.
    #[must_use]
    pub fn no_new_privileges(mut self) -> Self {
        self.no_new_privileges = true;
        self
    }

    /// Allows callers to set an environment variable that injects code, and thus to run more than the allowed
    /// programs. By default, callers may set any variable except the
    /// [`CODE_VARIABLES`](crate::process::CODE_VARIABLES).
    #[must_use]
    pub fn allow_environment(mut self, name: impl Into<String>) -> Self {
        self.environment.insert(name.into());
        self
    }

    /// Allows every program and environment variable, for a worker that only its own user can reach. Programs
    /// inherit `environment` and are searched for in its `PATH`. Tasks start in `directory`, which must be below a
    /// root. With `hosts_items`, so do batch items without uploads.
    #[doc(hidden)]
    #[must_use]
    pub fn like_shell(
        mut self,
        directory: PathBuf,
        environment: BTreeMap<String, String>,
        hosts_items: bool,
    ) -> Self {
        self.shell = Some(Shell { directory, hosts_items, environment });
        self.allow_running_uploads()
    }

    /// Creates a cgroup under `parent` for each program that has limits. Default: no cgroups.
    ///
    /// A path such as `phalanx/programs` is relative to `/sys/fs/cgroup` (v2) or to each controller's
    /// directory there (v1). A path such as `./programs` is relative to the worker's own cgroup, which a
    /// service manager must have delegated (systemd's `Delegate=yes`). The worker needs write access. Limits
    /// that it cannot set fall back to rlimits, as reported by [`Said::Started`](crate::process::Said::Started).
    #[must_use]
    pub fn cgroup(mut self, parent: impl Into<PathBuf>) -> Self {
        self.cgroup = Some(parent.into());
        self
    }

    /// Validates the policy against this machine without changing anything.
    ///
    /// # Errors
    ///
    /// Same as [`Programs::new`](super::Programs::new), except that the log directory is not checked.
    pub fn verify(&self) -> Result<(), PolicyError> {
        self.parent()?;
        self.real_roots().map(drop)
    }

    /// Validates the policy against this machine and creates the log directory.
    pub(super) fn activate(mut self) -> Result<Self, PolicyError> {
        self.parent = self.parent()?;
        self.roots = self.real_roots()?;
        self.logs = make_logs(&self.logs)
            .map_err(|source| PolicyError::Logs { folder: self.logs.clone(), source })?;
        Ok(self)
    }

    /// Validates the supervisor, programs and log limits, and returns the canonicalized roots.
    fn real_roots(&self) -> Result<Vec<PathBuf>, PolicyError> {
        self.supervisor.check()?;
        if let Some(program) = self.programs.iter().find(|name| !is_name(name) && !is_absolute(name)) {
            return Err(PolicyError::Program(program.clone()));
        }
        if !(LOG_BYTES_MIN..=self.logs_bytes_max).contains(&self.log_bytes_max) {
            return Err(PolicyError::LogBytes(self.log_bytes_max));
        }
        let real = |root: &PathBuf| {
            canonical_directory(root).map_err(|source| PolicyError::Root { folder: root.clone(), source })
        };
        self.roots.iter().map(real).collect()
    }

    /// Resolves the parent cgroup, if one is configured.
    fn parent(&self) -> Result<Option<ParentCgroup>, PolicyError> {
        let Some(path) = &self.cgroup else { return Ok(None) };
        let parent = ParentCgroup::find(CGROUP_MOUNT.as_ref(), path, || fs::read_to_string(OWN_CGROUPS));
        // Kept programs cannot live under the worker's own cgroup: a restarted service cannot rejoin that
        // cgroup while it still enables controllers for them.
        let parent = parent.filter(|parent| !(parent.is_below_own() && self.keeps));
        parent.map(Some).ok_or_else(|| PolicyError::Cgroup(path.clone()))
    }

    /// Returns those of `limits` that the supervisor enforces.
    pub(super) fn sampled_limits(&self, limits: Limits, groups: &Cgroups) -> SampledLimits {
        let samples = self.isolation.is_some();
        SampledLimits {
            memory_bytes: limits.memory_bytes.filter(|_| samples && !groups.limits_memory),
            processes: limits.processes.filter(|_| samples && !groups.limits_processes),
        }
    }

    /// Returns the rlimits for those of `limits` that neither the cgroups nor the supervisor enforce.
    pub(super) fn rlimits(&self, limits: Limits, groups: &Cgroups) -> Resources {
        let uid = self.user.map_or(rustix::process::getuid().as_raw(), |(user, _)| user);
        // The kernel does not apply the process limit to root.
        let counts = uid != 0 && self.isolation.is_none();
        Resources {
            memory_bytes: limits.memory_bytes.filter(|_| !groups.limits_memory && self.isolation.is_none()),
            processes: limits.processes.filter(|_| !groups.limits_processes && counts),
            cpu_seconds: limits.cpu_seconds,
            open_files: limits.open_files,
        }
    }

    pub(super) fn roots(&self) -> &[PathBuf] {
        &self.roots
    }

    /// Returns the environment variables that a program gets unless its caller sets them.
    pub(super) fn inherited(&self) -> impl Iterator<Item = (&String, &String)> {
        self.shell.as_ref().map_or(&self.gpu_variables, |shell| &shell.environment).iter()
    }

    /// Returns whether batch items without uploads start in the user's directory instead of a fresh one.
    pub(super) fn runs_items_in_shell_directory(&self) -> bool {
        self.shell.as_ref().is_some_and(|shell| shell.hosts_items)
    }

    /// Refuses an item's relative program that is not an upload, if the item starts in a fresh directory.
    pub(super) fn check_item_program(&self, run: &Run) -> Result<(), ProcessError> {
        let (named, is_fresh) = (&run.program, run.folder.is_none() && !self.runs_items_in_shell_directory());
        if self.shell.is_some() && is_fresh && !is_name(named) && !is_absolute(named) {
            return Err(ProcessError::CannotStart(format!(
                "{named:?} is not in the item's fresh directory: upload it (--upload), or name a working \
                 directory (--cwd)"
            )));
        }
        Ok(())
    }

    /// Checks a run against the policy. Blocks on file system access.
    pub(super) fn check(&self, run: &Run) -> Result<Permit, ProcessError> {
        let below_root = self.roots.first().and_then(|root| Path::new(&run.program).strip_prefix(root).ok());
        let is_artifact =
            below_root.and_then(Path::to_str).is_some_and(|it| it.starts_with(ARTIFACTS_PREFIX));
        self.check_program(run, is_artifact.then(|| run.program.clone().into()))
    }

    /// Checks a run whose program is the uploaded file `upload`, if any.
    pub(super) fn check_program(&self, run: &Run, upload: Option<PathBuf>) -> Result<Permit, ProcessError> {
        check_strings(run)?;
        let upload = upload.or_else(|| self.activated.as_ref()?.program(&run.program));
        if run.when_agent_ends == WhenAgentEnds::Keep && !self.keeps {
            return Err(ProcessError::KeepNotAllowed);
        }
        if let Some(shell) = &self.shell {
            return self.check_like_shell(shell, run, upload);
        }
        let named = &run.program;
        if upload.is_some() && !self.runs_uploads {
            return Err(ProcessError::Invalid(format!(
                "the worker's policy does not allow executing the upload {named:?}: pass it to an allowed \
                 program, or allow it (`run-uploads` in the agent's configuration)"
            )));
        }
        if upload.is_none() && !self.programs.contains(named) {
            return Err(ProcessError::ProgramNotAllowed(named.clone()));
        }
        let is_refused = |name: &&String| injects_code(name) && !self.environment.contains(*name);
        if let Some(name) = run.environment.keys().find(is_refused) {
            return Err(ProcessError::Invalid(format!(
                "the environment variable {name} can inject code into the program: remove it, or allow \
                 it in the worker's policy (`environment-allowed` in the agent's configuration)"
            )));
        }
        let program = upload.or_else(|| find(named)).ok_or_else(|| {
            ProcessError::CannotStart(format!("{named:?} was not found on the worker's machine"))
        })?;
        let directory_not_allowed = || ProcessError::FolderNotAllowed(run.folder.clone().unwrap_or_default());
        let requested = match &run.folder {
            Some(directory) if is_absolute(directory) => Path::new(directory),
            Some(_) => return Err(directory_not_allowed()),
            None => self.roots.first().ok_or_else(directory_not_allowed)?,
        };
        let directory = canonical_directory(requested).map_err(|_| directory_not_allowed())?;
        if !self.roots.iter().any(|root| directory.starts_with(root)) {
            return Err(directory_not_allowed());
        }
        Ok(Permit { program, directory, limits: self.limits.min(run.limits) })
    }

    fn check_like_shell(
        &self,
        shell: &Shell,
        run: &Run,
        upload: Option<PathBuf>,
    ) -> Result<Permit, ProcessError> {
        let requested = match run.folder.as_deref() {
            // Otherwise the caller's directory may differ from the worker's.
            Some(directory) if shell.hosts_items || is_absolute(directory) => shell.directory.join(directory),
            Some(directory) => return Err(ProcessError::FolderNotAllowed(directory.to_owned())),
            None => shell.directory.clone(),
        };
        let directory = canonical_directory(&requested).map_err(|error| {
            ProcessError::CannotStart(format!("cannot use the directory {}: {error}", requested.display()))
        })?;
        let search = run.environment.get("PATH").or(shell.environment.get("PATH")).cloned();
        let search = search.unwrap_or_else(|| SEARCH.join(":"));
        let program = upload.map_or_else(|| Shell::find(&run.program, &search, &directory), Ok)?;
        Ok(Permit { program, directory, limits: self.limits.min(run.limits) })
    }
}

/// Validates a run's arguments, environment variables and paths.
fn check_strings(run: &Run) -> Result<(), ProcessError> {
    let invalid = |why: &str| Err(ProcessError::Invalid(why.to_owned()));
    if run.arguments.len() > ARGUMENTS_MAX || run.environment.len() > ARGUMENTS_MAX {
        return invalid("too many arguments or environment variables");
    }
    if run.environment.keys().any(|name| name.is_empty() || name.contains('=')) {
        return invalid("an environment variable name is empty or contains `=`");
    }
    let variables = run.environment.iter().flat_map(|(name, value)| [name, value]);
    let (mut sum, texts) = (0, run.arguments.iter().chain(variables).chain(&run.folder));
    for text in texts.chain([&run.program]) {
        if text.contains('\0') {
            return invalid("a string contains a NUL byte");
        }
        if text.len() > ARGUMENT_BYTES_MAX {
            return invalid("an argument, environment variable or path is too long");
        }
        sum += text.len();
    }
    if sum > ARGUMENTS_BYTES_MAX {
        return invalid("the arguments and environment variables are too large in total");
    }
    Ok(())
}

fn is_name(program: &str) -> bool {
    !program.is_empty() && !program.contains('/') && !program.contains('\0')
}

fn is_absolute(path: &str) -> bool {
    path.starts_with('/') && !path.contains('\0')
}

fn find(program: &str) -> Option<PathBuf> {
    if is_absolute(program) {
        return Some(PathBuf::from(program)).filter(|path| path.is_file());
    }
    SEARCH.iter().map(|directory| Path::new(directory).join(program)).find(|path| path.is_file())
}

/// Canonicalizes the path of a directory.
fn canonical_directory(directory: &Path) -> std::io::Result<PathBuf> {
    let real = fs::canonicalize(directory)?;
    // A path that is not UTF-8 cannot be sent to the supervisor.
    match fs::metadata(&real)?.is_dir() && real.to_str().is_some() {
        true => Ok(real),
        false => Err(std::io::ErrorKind::NotADirectory.into()),
    }
}

fn make_logs(directory: &Path) -> std::io::Result<PathBuf> {
    private::create_dir(directory)?;
    canonical_directory(directory)
}

#[cfg(test)]
mod tests;
