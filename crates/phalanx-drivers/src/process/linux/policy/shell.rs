//! Finds and starts programs as a user's shell would, on a worker that only that user can reach.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::process::class::ProcessError;

/// The directory and the environment variables of the user who started the worker.
#[derive(Clone)]
pub(in crate::process) struct Shell {
    /// The default working directory of tasks.
    pub(super) directory: PathBuf,
    /// Whether `directory` is also the default of batch items without uploads.
    pub(super) hosts_items: bool,
    pub(super) environment: BTreeMap<String, String>,
}

impl std::fmt::Debug for Shell {
    /// Omits the environment variables, which may hold secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shell").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Shell {
    /// Finds an executable file. A name is searched for in `search`, a value of `PATH`, and a relative path
    /// starts at `directory`.
    pub(super) fn find(program: &str, search: &str, directory: &Path) -> Result<PathBuf, ProcessError> {
        let is_executable = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
        if !program.contains('/') {
            let mut candidates = search.split(':').map(|entry| directory.join(entry).join(program));
            return candidates.find(is_executable).ok_or_else(|| {
                let is_here = directory.join(program).is_file();
                let hint = if is_here { format!(": write ./{program}") } else { String::new() };
                ProcessError::CannotStart(format!("{program:?} was not found in PATH{hint}"))
            });
        }
        let path: PathBuf = directory.join(program).components().collect();
        let problem = match is_executable(&path) {
            true => return Ok(path),
            false if path.is_file() => "is not executable: run chmod +x on it",
            false => "was not found",
        };
        Err(ProcessError::CannotStart(format!("{} {problem}", path.display())))
    }
}
