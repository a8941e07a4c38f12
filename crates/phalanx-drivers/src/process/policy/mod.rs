//! What a worker lets be run: nothing, until its program says what.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::class::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Limits, ProcessError, Run, WhenAgentEnds,
};
use super::environment::brings_code;
use super::log::LOG_BYTES_MIN;
use super::parent::Parent;
use super::supervisor::Supervisor;
use crate::private;

/// Where programs are looked for that are allowed by their names.
const SEARCH: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin"];

/// Where control groups are, and which ones this process is in.
const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
const OWN_CGROUPS: &str = "/proc/self/cgroup";

/// Defaults, each with its reason: as many programs as a small machine runs side by side.
const PROGRAMS_MAX: u32 = 64;
/// The log of one program: a long build's output.
const LOG_BYTES_MAX: u64 = 8 << 20;
/// All logs: some hundred of them.
const LOGS_BYTES_MAX: u64 = 1 << 30;
/// Logs of programs that have ended: as many as a day brings, and a folder of them lists quickly.
const LOGS_KEPT_MAX: usize = 1_000;
/// Output as events in a second: what a person or a build server reads; a hundred programs fit a gigabit link.
const EVENT_BYTES_PER_SECOND: u64 = 1 << 20;
/// Output taken in a second: a program that writes without end leaves the disk and the worker to others.
const OUTPUT_BYTES_PER_SECOND: u64 = 32 << 20;

/// What a worker lets be run. A new one allows nothing.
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
    pub(super) user: Option<(u32, u32)>,
    pub(super) user_groups: Vec<u32>,
    pub(super) no_new_privileges: bool,
    /// The variables that callers may set although they bring code.
    environment: BTreeSet<String>,
    cgroup: Option<PathBuf>,
    /// What that means to this process, once the policy is in force.
    pub(super) parent: Option<Parent>,
}

/// Why a policy cannot be put in force.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The folder for logs cannot be used.
    #[error(
        "the folder {folder} for the logs of programs cannot be used: {source}; make it, or name another one"
    )]
    Logs {
        /// Which one.
        folder: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// A program is named neither by a bare name nor by an absolute path.
    #[error("the program {0:?} is neither a name nor an absolute path: name it in one of these ways")]
    Program(String),
    /// A root is no folder.
    #[error("the root {folder} cannot be used: {source}; make it, or name another one")]
    Root {
        /// Which one.
        folder: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The log of one program is too small, or larger than all logs.
    #[error(
        "the log of one program has {0} bytes: at least {LOG_BYTES_MIN}, and at most as many as all logs together"
    )]
    LogBytes(u64),
    /// The control group is not a relative path without `..`.
    #[error(
        "the control group {0} is not a path below the mount of control groups: write it as `phalanx/programs`, or as \
         `./programs` below the worker's own one, which no program outlives that is to be kept"
    )]
    Cgroup(PathBuf),
    /// This program does not supervise.
    #[error(
        "this program cannot supervise: call `phalanx_drivers::process::supervise_if_asked()` first in its `main`, or name a program that does"
    )]
    Supervisor,
    /// The program that is to supervise is not there.
    #[error("the supervisor {0} is not a program: install `phalanx-supervise` there, or name another one")]
    NoSupervisor(PathBuf),
}

/// What a run was found to be.
#[derive(Debug)]
pub(super) struct Permit {
    pub(super) program: PathBuf,
    pub(super) folder: PathBuf,
    pub(super) limits: Limits,
}

impl Policy {
    /// Allows nothing yet. Logs go to this folder, which is made if it is not there; it is for this worker alone.
    pub fn new(logs: impl Into<PathBuf>, supervisor: Supervisor) -> Self {
        Self {
            logs: logs.into(),
            supervisor,
            programs: BTreeSet::new(),
            roots: Vec::new(),
            limits: Limits::default(),
            programs_max: PROGRAMS_MAX,
            log_bytes_max: LOG_BYTES_MAX,
            logs_bytes_max: LOGS_BYTES_MAX,
            logs_kept_max: LOGS_KEPT_MAX,
            event_bytes_per_second_max: EVENT_BYTES_PER_SECOND,
            output_bytes_per_second_max: OUTPUT_BYTES_PER_SECOND,
            keeps: false,
            user: None,
            user_groups: Vec::new(),
            no_new_privileges: false,
            environment: BTreeSet::new(),
            cgroup: None,
            parent: None,
        }
    }

    /// Allows a program: by an absolute path, or by a name, which is looked for in `/usr/local/bin`, `/usr/bin`, `/bin` and
    /// `/usr/sbin`. It must be asked for in the same way. A policy that allows a shell allows everything.
    #[must_use]
    pub fn allow_program(mut self, program: impl Into<String>) -> Self {
        self.programs.insert(program.into());
        self
    }

    /// Allows programs to work in this folder and all below it. It does not keep them from opening files elsewhere.
    #[must_use]
    pub fn allow_root(mut self, folder: impl Into<PathBuf>) -> Self {
        self.roots.push(folder.into());
        self
    }

    /// What a program may use at most. Default: no limit.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// How many programs run at one time. Default: 64.
    #[must_use]
    pub fn programs_max(mut self, programs_max: u32) -> Self {
        self.programs_max = programs_max;
        self
    }

    /// The bytes of the log of one program, of which the oldest eighth goes when it is full (default: 8 MiB, at least 2
    /// MiB), and of all logs together (default: 1 GiB).
    #[must_use]
    pub fn log_bytes_max(mut self, one: u64, all: u64) -> Self {
        (self.log_bytes_max, self.logs_bytes_max) = (one, all);
        self
    }

    /// How many logs of programs that have ended are kept. Default: 1,000.
    #[must_use]
    pub fn logs_kept_max(mut self, logs: usize) -> Self {
        self.logs_kept_max = logs;
        self
    }

    /// How many bytes of output of one program are told as events in a second. Default: 1 MiB. The rest is in the log, and
    /// its offsets are told.
    #[must_use]
    pub fn event_bytes_per_second_max(mut self, bytes: u64) -> Self {
        self.event_bytes_per_second_max = bytes;
        self
    }

    /// How many bytes of each stream of one program are taken in a second; a program that writes more has to wait. Default:
    /// 32 MiB.
    #[must_use]
    pub fn output_bytes_per_second_max(mut self, bytes: u64) -> Self {
        self.output_bytes_per_second_max = bytes;
        self
    }

    /// Allows programs to go on when the worker's process ends, where they are asked to: see
    /// [`WhenAgentEnds::Keep`]. Default: none does.
    #[must_use]
    pub fn allow_keeping(mut self) -> Self {
        self.keeps = true;
        self
    }

    /// Runs programs as this user and group. The worker must be root.
    #[must_use]
    pub fn run_as(mut self, user: u32, group: u32) -> Self {
        self.user = Some((user, group));
        self
    }

    /// The supplementary groups of programs that [run as](Self::run_as) another user. Default: none.
    #[must_use]
    pub fn supplementary_groups(mut self, groups: impl IntoIterator<Item = u32>) -> Self {
        self.user_groups = groups.into_iter().collect();
        self
    }

    /// Keeps programs from gaining privileges that the worker does not have, as they do by a `setuid` program such as `sudo`, or by
    /// capabilities of a file. Default: they may. A supervisor of an earlier version than this crate does not know it.
    #[must_use]
    pub fn no_new_privileges(mut self) -> Self {
        self.no_new_privileges = true;
        self
    }

    /// Lets callers set a variable that makes a program run other code than its own, and so allows more than the programs that are
    /// named. Default: none of [`CODE_VARIABLES`](super::CODE_VARIABLES); every other one may be set.
    #[must_use]
    pub fn allow_environment(mut self, name: impl Into<String>) -> Self {
        self.environment.insert(name.into());
        self
    }

    /// Makes a control group for each program that has limits, below this one: a path such as `phalanx/programs` below
    /// `/sys/fs/cgroup` (version 2), or below each controller there (version 1); or one such as `./programs` below the
    /// worker's own group, as a service manager has handed it over (`Delegate=yes` of systemd). The worker must be allowed to
    /// write there; what it cannot set is left to resource limits, and [`Said::Started`](super::Said::Started) says so. Default:
    /// none.
    #[must_use]
    pub fn cgroup(mut self, parent: impl Into<PathBuf>) -> Self {
        self.cgroup = Some(parent.into());
        self
    }

    /// Checks the policy against the machine, and changes nothing there.
    ///
    /// # Errors
    /// Those of [`Programs::new`](super::Programs::new), but for the folder for logs.
    pub fn verify(&self) -> Result<(), PolicyError> {
        self.parent()?;
        self.real_roots().map(drop)
    }

    /// Checks the policy against the machine, and makes the folder for logs.
    pub(super) fn in_force(mut self) -> Result<Self, PolicyError> {
        self.parent = self.parent()?;
        self.roots = self.real_roots()?;
        self.logs = make_logs(&self.logs)
            .map_err(|source| PolicyError::Logs { folder: self.logs.clone(), source })?;
        Ok(self)
    }

    /// The roots with all links followed, where all of the policy can be so.
    fn real_roots(&self) -> Result<Vec<PathBuf>, PolicyError> {
        self.supervisor.check()?;
        if let Some(program) = self.programs.iter().find(|name| !is_name(name) && !is_absolute(name)) {
            return Err(PolicyError::Program(program.clone()));
        }
        if !(LOG_BYTES_MIN..=self.logs_bytes_max).contains(&self.log_bytes_max) {
            return Err(PolicyError::LogBytes(self.log_bytes_max));
        }
        let real = |root: &PathBuf| {
            real_folder(root).map_err(|source| PolicyError::Root { folder: root.clone(), source })
        };
        self.roots.iter().map(real).collect()
    }

    /// The control group above those of the programs, where there is to be one.
    fn parent(&self) -> Result<Option<Parent>, PolicyError> {
        let Some(path) = &self.cgroup else { return Ok(None) };
        let parent = Parent::find(CGROUP_MOUNT.as_ref(), path, || fs::read_to_string(OWN_CGROUPS));
        // A service manager lets no process into a group again that hands controllers down for programs which go on.
        let parent = parent.filter(|parent| !(parent.is_below_own() && self.keeps));
        parent.map(Some).ok_or_else(|| PolicyError::Cgroup(path.clone()))
    }

    pub(super) fn roots(&self) -> &[PathBuf] {
        &self.roots
    }

    /// Looks whether this may be run here. Looks at the disk.
    pub(super) fn check(&self, run: &Run) -> Result<Permit, ProcessError> {
        check_words(run)?;
        if run.when_agent_ends == WhenAgentEnds::Keep && !self.keeps {
            return Err(ProcessError::KeepNotAllowed);
        }
        let not_allowed = || ProcessError::ProgramNotAllowed(run.program.clone());
        let named = self.programs.get(&run.program).ok_or_else(not_allowed)?;
        let is_refused = |name: &&String| brings_code(name) && !self.environment.contains(*name);
        if let Some(name) = run.environment.keys().find(is_refused) {
            return Err(ProcessError::Invalid(format!(
                "the variable {name} makes a program run other code than its own: do without it, or allow it in the worker's policy \
                 (`environment-allowed` in its agent's configuration)"
            )));
        }
        let program = find(named).ok_or_else(|| {
            ProcessError::CannotStart(format!("the worker's machine has no program {named:?}"))
        })?;
        let no_folder = || ProcessError::FolderNotAllowed(run.folder.clone().unwrap_or_default());
        let asked = match &run.folder {
            Some(folder) if is_absolute(folder) => Path::new(folder),
            Some(_) => return Err(no_folder()),
            None => self.roots.first().ok_or_else(no_folder)?,
        };
        let folder = real_folder(asked).map_err(|_| no_folder())?;
        if !self.roots.iter().any(|root| folder.starts_with(root)) {
            return Err(no_folder());
        }
        Ok(Permit { program, folder, limits: self.limits.min(run.limits) })
    }
}

/// Whether all the texts can be given to a program.
fn check_words(run: &Run) -> Result<(), ProcessError> {
    let invalid = |why: &str| Err(ProcessError::Invalid(why.to_owned()));
    if run.arguments.len() > ARGUMENTS_MAX || run.environment.len() > ARGUMENTS_MAX {
        return invalid("more arguments or variables than a program gets");
    }
    if run.environment.keys().any(|name| name.is_empty() || name.contains('=')) {
        return invalid("the name of a variable is empty or has a `=`");
    }
    let variables = run.environment.iter().flat_map(|(name, value)| [name, value]);
    let (mut sum, words) = (0, run.arguments.iter().chain(variables).chain(&run.folder));
    for word in words.chain([&run.program]) {
        if word.contains('\0') {
            return invalid("a text with a NUL");
        }
        if word.len() > ARGUMENT_BYTES_MAX {
            return invalid("a text that is longer than one argument may be");
        }
        sum += word.len();
    }
    if sum > ARGUMENTS_BYTES_MAX {
        return invalid("more bytes of arguments and variables than a program gets");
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
    SEARCH.iter().map(|folder| Path::new(folder).join(program)).find(|path| path.is_file())
}

/// The path of a folder with all links followed.
fn real_folder(folder: &Path) -> std::io::Result<PathBuf> {
    let real = fs::canonicalize(folder)?;
    // A path that is no UTF-8 cannot be told to the supervisor.
    match fs::metadata(&real)?.is_dir() && real.to_str().is_some() {
        true => Ok(real),
        false => Err(std::io::ErrorKind::NotADirectory.into()),
    }
}

fn make_logs(folder: &Path) -> std::io::Result<PathBuf> {
    private::create_folder(folder)?;
    real_folder(folder)
}

#[cfg(test)]
mod tests;
