//! Gives each task of a job its own directory with a copy of the job's artifacts, and an isolated task its directories.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_jobs::items::ItemFailure;
use phalanx_jobs::items::artifact::{Entry, EntryKind};
use phalanx_jobs::{Signal, TaskContext};

use super::directory::{Directory, Owner};
use super::site::{create_base, open_base, worker_directory};
use crate::health::Probe;
use crate::items::artifacts::{ArtifactCache, Shipment, describe, expand};
use crate::items::blocking;
use crate::options::RunOptions;
use crate::process::class::{Process, ProcessError, Run, Tell};
use crate::process::linux::isolation::disk::{DiskAccount, adjust_reserve};
use crate::process::linux::isolation::{Sandbox, home, temporary};
use crate::process::linux::policy::{ARTIFACTS_PREFIX, Policy, SEARCH};
use crate::process::linux::record::Record;
use crate::process::linux::task_dir;

/// The start of the name of the directory, in the first root, that holds the temporary files of isolated tasks.
const TEMPORARY_PREFIX: &str = ".phalanx-temporary-";

/// The artifacts of a worker's programs.
#[derive(Debug)]
pub(in crate::process) struct Artifacts {
    policy: Arc<Policy>,
    cache: ArtifactCache,
}

/// The directory of one task. Dropping it removes the directory, unless the program outlives the worker.
pub(in crate::process) struct TaskFiles {
    base: Arc<Directory>,
    /// The task's log directory, which has the same name.
    logs: PathBuf,
    shipment: Option<Shipment>,
    has_health_check: bool,
    _account: Option<Arc<DiskAccount>>,
}

impl TaskFiles {
    /// Takes charge of the directory at `path`, which is an entry of `base`.
    fn new(policy: &Policy, base: Directory, path: &Path, user: String, has_health_check: bool) -> Self {
        Self {
            base: Arc::new(base),
            logs: policy.logs.join(path.file_name().unwrap_or_default()),
            shipment: None,
            has_health_check,
            _account: policy.disk_account(user, vec![path.to_owned()], Default::default()),
        }
    }

    /// Reports a started program without a health check as healthy. An update must not count its download as uptime.
    pub(in crate::process) async fn note_started(files: Option<&Self>, cx: &TaskContext<Process>) {
        if files.is_some_and(|files| !files.has_health_check) {
            cx.note_health(true).await;
        }
    }
}

impl Drop for TaskFiles {
    fn drop(&mut self) {
        let (base, logs) = (self.base.clone(), std::mem::take(&mut self.logs));
        // The runtime may be shutting down. The worker's next start removes what remains.
        let _ =
            std::thread::Builder::new().name("phalanx-cleanup".into()).spawn(move || remove(&base, &logs));
    }
}

/// Removes the artifacts of the task with this log directory, unless its program is kept.
fn remove(base: &Directory, logs: &Path) {
    if Record::read(logs).is_some() {
        return;
    }
    if let Ok(path) = base.entry(logs.file_name().unwrap_or_default()).canonicalize() {
        temporary::unlink(&path);
    }
    if let Err(error) = base.remove(logs) {
        tracing::warn!(task = ?logs.file_name(), %error, "cannot remove the artifacts of a task");
    }
}

fn existing_base(policy: &Policy, prefix: &str) -> io::Result<Directory> {
    open_base(&worker_directory(policy, prefix)?, policy)
}

/// Returns the sandbox of a task's program and of its health check.
pub(in crate::process) fn task_sandbox(
    policy: &Policy,
    cx: &TaskContext<Process>,
    working_directory: &Path,
) -> Option<Sandbox> {
    let mut sandbox =
        policy.sandbox(Vec::from_iter(cx.data().map(Path::to_owned)), vec![working_directory.to_owned()])?;
    let bases = [ARTIFACTS_PREFIX, TEMPORARY_PREFIX].into_iter().flat_map(|it| worker_directory(policy, it));
    sandbox.writable.extend(bases.map(|base| base.join(task_dir::name(cx.id()))));
    sandbox.writable.push(home(&sandbox.root, &user(policy, cx)));
    Some(sandbox)
}

/// Returns the user who has started a task. A job without an owner counts as a user of its own.
fn user(policy: &Policy, cx: &TaskContext<Process>) -> String {
    let kept = || cx.is_kept().then(|| Record::read_user(&policy.logs.join(task_dir::name(cx.id()))))?;
    cx.user()
        .or_else(kept)
        .or_else(|| cx.instance().map(|it| format!("job@{}", it.job())))
        .unwrap_or_default()
}

impl Artifacts {
    /// Removes the directories that the worker's previous process has left, except those of kept programs.
    pub(in crate::process) fn new(policy: Policy) -> Self {
        for base in [ARTIFACTS_PREFIX, TEMPORARY_PREFIX].into_iter().flat_map(|it| existing_base(&policy, it))
        {
            let entries = fs::read_dir(base.entry("")).into_iter().flatten().flatten();
            entries.for_each(|entry| remove(&base, &policy.logs.join(entry.file_name())));
        }
        Self { policy: Arc::new(policy), cache: ArtifactCache::default() }
    }

    /// Takes over the directory of a kept program, if it has one.
    pub(in crate::process) async fn resume(&self, cx: &TaskContext<Process>, run: &Run) -> Option<TaskFiles> {
        let files = self.find(cx, ARTIFACTS_PREFIX, run.health().is_some()).await;
        TaskFiles::note_started(files.as_ref(), cx).await;
        files
    }

    pub(in crate::process) async fn resume_temporary(&self, cx: &TaskContext<Process>) -> Option<TaskFiles> {
        self.find(cx, TEMPORARY_PREFIX, false).await
    }

    async fn find(
        &self,
        cx: &TaskContext<Process>,
        prefix: &'static str,
        has_health_check: bool,
    ) -> Option<TaskFiles> {
        let (policy, name) = (self.policy.clone(), task_dir::name(cx.id()));
        let user = user(&policy, cx);
        let find = move || {
            let path = worker_directory(&policy, prefix).ok()?;
            let base = open_base(&path, &policy).ok().filter(|base| base.entry(&name).exists())?;
            Some(TaskFiles::new(&policy, base, &path.join(name), user, has_health_check))
        };
        cx.blocking(find).await.ok()?
    }

    /// Gives an isolated task `TMPDIR`, `PATH`, and its user's `HOME`, which is also the default working directory.
    pub(in crate::process) async fn isolate(
        &self,
        cx: &TaskContext<Process>,
        run: &mut Run,
        options: &RunOptions,
    ) -> Result<Option<TaskFiles>, ProcessError> {
        let (Some(_), Some(root)) = (&self.policy.isolation, self.policy.roots().first()) else {
            return Ok(None);
        };
        let (policy, name, user) = (self.policy.clone(), task_dir::name(cx.id()), user(&self.policy, cx));
        let (home, requested) = (home(root, &user), run.folder.clone());
        if options.artifacts.is_empty() {
            run.folder.get_or_insert_with(|| home.to_string_lossy().into_owned());
        }
        for (name, value) in [("HOME", home.to_string_lossy().into_owned()), ("PATH", SEARCH.join(":"))] {
            if policy.inherited().all(|(inherited, _)| inherited != name) {
                run.environment.entry(name.to_owned()).or_insert(value);
            }
        }
        // A job that restarts would use up the reserve.
        let may_draw = cx.instance().is_none();
        let create = move || {
            let disk = |error: io::Error| ProcessError::Disk(error.to_string());
            let path = worker_directory(&policy, TEMPORARY_PREFIX).map_err(disk)?;
            let homes = create_base(home.parent().unwrap_or(&home), &policy).map_err(disk)?;
            // Some file systems cannot reserve space.
            let _ = adjust_reserve(&homes, may_draw);
            let base = create_base(&path, &policy).map_err(disk)?;
            homes.descend(home.file_name().unwrap_or_default().as_ref(), Some(policy.user)).map_err(disk)?;
            requested.iter().try_for_each(|directory| policy.check_visible(directory, &user))?;
            let files = TaskFiles::new(&policy, base, &path.join(&name), user, false);
            files.base.descend(&Path::new(&name).join(temporary::NAME), Some(policy.user)).map_err(disk)?;
            Ok::<_, ProcessError>((files, temporary::link(&path.join(name))))
        };
        let (files, path) =
            cx.blocking(create).await.map_err(|error| ProcessError::Disk(error.to_string()))??;
        run.environment.entry("TMPDIR".to_owned()).or_insert_with(|| path.to_string_lossy().into_owned());
        run.environment
            .entry(temporary::JAVA_OPTIONS.to_owned())
            .or_default()
            .insert_str(0, &temporary::java_option(&path));
        Ok(Some(files))
    }

    /// Creates the directory of a task that has artifacts, and points `run` and its health check at it.
    pub(in crate::process) async fn stage(
        &self,
        cx: &TaskContext<Process>,
        run: &mut Run,
        options: &mut RunOptions,
    ) -> Result<Option<TaskFiles>, ProcessError> {
        if options.artifacts.is_empty() {
            return Ok(None);
        }
        if !self.policy.runs_uploads || self.policy.roots().is_empty() {
            return Err(ProcessError::CannotStart(
                "the worker's policy does not allow artifacts: set `run-uploads` and `roots` in the agent's \
                 configuration"
                    .to_owned(),
            ));
        }
        let (files, path) = tokio::select! {
            biased;
            error = stopped(cx) => return Err(error),
            staged = Box::pin(self.create(cx, options)) => staged.map_err(ProcessError::CannotStart)?,
        };
        let directory = path.to_string_lossy();
        expand(&directory, run.arguments.iter_mut(), &mut run.environment, options.health.as_mut());
        locate(&mut run.program, &directory)?;
        if let Some(Probe::Command(words)) = options.health.as_mut().map(|check| &mut check.probe) {
            words.iter_mut().take(1).try_for_each(|program| locate(program, &directory))?;
        }
        run.folder.get_or_insert_with(|| directory.into_owned());
        Ok(Some(files))
    }

    async fn create(
        &self,
        cx: &TaskContext<Process>,
        options: &RunOptions,
    ) -> Result<(TaskFiles, PathBuf), String> {
        let failed = |failure| {
            self.cache.drop_unused();
            format!("cannot unpack an artifact: {}", describe(&failure))
        };
        let (policy, name) = (self.policy.clone(), task_dir::name(cx.id()));
        let create = move || {
            let path = worker_directory(&policy, ARTIFACTS_PREFIX)?;
            Ok((create_base(&path, &policy)?, path))
        };
        let (base, path) = blocking(create).await.map_err(failed)?;
        let spools = base.entry("");
        let shipment = self.cache.fetch(cx, &options.artifacts, &spools, self.policy.item_bytes_max).await?;
        let mut files = TaskFiles::new(
            &self.policy,
            base,
            &path.join(&name),
            user(&self.policy, cx),
            options.health.is_some(),
        );
        unpack(files.base.clone(), name.clone(), &shipment, self.policy.user).await.map_err(failed)?;
        files.shipment = Some(shipment);
        Ok((files, path.join(name)))
    }
}

/// Replaces a relative path with that of the program in the artifacts. Other programs are left to the policy.
fn locate(program: &mut String, directory: &str) -> Result<(), ProcessError> {
    *program = program.replace("{artifacts}/", "./");
    if !program.contains('/') || program.starts_with('/') {
        return Ok(());
    }
    let path = format!("{directory}/{}", program.trim_start_matches("./"));
    let problem = match fs::metadata(&path) {
        Ok(metadata) if metadata.is_file() && is_crlf_script(&path) => {
            "is a script with CRLF line endings: save it with LF, and apply the job again"
        }
        Ok(metadata) if metadata.is_file() && metadata.permissions().mode() & 0o100 != 0 => {
            *program = path;
            return Ok(());
        }
        Ok(metadata) if metadata.is_file() => {
            "is not executable: run `chmod +x` on it, and apply the job again"
        }
        _ => "is not a file in the job's artifacts: add it to `artifacts`, or correct the path",
    };
    Err(ProcessError::CannotStart(format!("{program:?} {problem}")))
}

/// Returns whether the kernel would take a carriage return as part of the file's `#!` line.
fn is_crlf_script(path: &str) -> bool {
    use std::io::{BufRead, BufReader, Read};

    let mut line = Vec::new();
    let read =
        fs::File::open(path).and_then(|file| BufReader::new(file.take(256)).read_until(b'\n', &mut line));
    read.is_ok() && line.starts_with(b"#!") && line.ends_with(b"\r\n")
}

async fn unpack(
    base: Arc<Directory>,
    name: String,
    shipment: &Shipment,
    owner: Owner,
) -> Result<(), ItemFailure> {
    let top = Arc::new(blocking(move || base.descend(name.as_ref(), Some(owner))).await?);
    for (entry, spool, mut range) in shipment.entries() {
        let (top, Entry { path, kind }) = (top.clone(), entry.clone());
        let create = move || match kind {
            EntryKind::Directory => top.descend(path.as_ref(), Some(owner)).map(|_| None),
            EntryKind::File { is_executable, .. } => {
                top.create(path.as_ref(), is_executable, owner).map(Some)
            }
            EntryKind::Link(target) => top.link(path.as_ref(), target.as_ref(), owner).map(|()| None),
        };
        let Some(mut file) = blocking(create).await? else { continue };
        while let Some(piece) = spool.read(&mut range).await? {
            file = blocking(move || file.write_all(&piece).map(|()| file)).await?;
        }
    }
    Ok(())
}

/// Waits until a task that has no program yet is stopped.
async fn stopped(cx: &TaskContext<Process>) -> ProcessError {
    let stopped =
        || ProcessError::CannotStart("it was stopped during the download of its artifacts".to_owned());
    loop {
        match cx.recv().await {
            None => return ProcessError::ShuttingDown,
            Some(Signal::Stop { .. }) => return stopped(),
            Some(Signal::Command(Tell::Stop { .. }, reply)) => {
                cx.note_stopping().await;
                reply.send(Ok(())).await;
                return stopped();
            }
            Some(Signal::Command(_, reply)) => {
                reply
                    .send(Err(ProcessError::CannotStart("its artifacts are still downloading".to_owned())))
                    .await;
            }
            Some(Signal::Status(_)) => {}
        }
    }
}
