//! The supervisor process of a slot, which runs the items of one batch, one after another.
//!
//! The supervisor joins the slot's cgroups and becomes the items' user once, so that starting an item is a
//! single `posix_spawn`. Items inherit its standard output and standard error, which the worker reads. Its
//! standard input is a socket to the worker. When that closes for any reason, it kills the item and empties
//! the directory.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use rustix::fs::{Mode, OFlags, fcntl_setfl};
use rustix::io::dup;
use rustix::process::{Pid, getpid, set_child_subreaper};
use serde::{Deserialize, Serialize};

use super::background::{Background, Straggler, has_children, wait_for_exit};
use super::directory::{Directory, Fingerprint, Owner, Visitor, as_path, fingerprint};
use super::meter::Reaped;
use crate::items::{SharedPaths, is_incidental, lock};
use crate::process::class::Exit;
use crate::process::linux::isolation::limiter::{Excess, Limiter, SampledLimits};
use crate::process::linux::isolation::{Sandbox, disk, temporary};
use crate::process::linux::protocol::{Resources, encode, read};
use crate::process::linux::supervisor::{LIMIT, OWN_PROGRAM};
use crate::process::linux::tree::{Tree, sweep};
use crate::process::linux::{inheritance, launch, orphans};

/// The number of threads of a supervisor, which count toward the process limit of its cgroup.
pub(super) const THREADS: u64 = 2;

/// How often, and how far apart, the start of a program that is open for writing is attempted.
const BUSY_ATTEMPTS: u32 = 100;
const BUSY_DELAY: Duration = Duration::from_millis(10);

/// The number of input files from which `in/` is not searched for changes. Their paths must fit into a request.
pub(super) const INPUTS_MAX: usize = 64;

/// Makes the kernel kill isolated items before services and the worker if the machine runs out of memory.
const OOM_SCORE_ADJUSTMENT: &str = "500";

/// The restrictions on the programs of a slot.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Restrictions {
    pub(super) resources: Resources,
    pub(super) sampled_limits: SampledLimits,
    pub(super) sandbox: Option<Sandbox>,
}

/// The worker's first message. The supervisor responds with [`Report::Ready`] or [`Report::Failed`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) directory: PathBuf,
    /// The standard input of the programs.
    pub(super) stdin: PathBuf,
    pub(super) is_pool: bool,
    /// The paths that only the worker checks and removes.
    pub(super) shared: Vec<OsString>,
    pub(super) cgroup_joins: Vec<PathBuf>,
    pub(super) restrictions: Restrictions,
    pub(super) inherits_umask: bool,
    pub(super) is_isolated: bool,
    pub(super) user: Owner,
    pub(super) user_groups: Vec<u32>,
    pub(super) no_new_privileges: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Start a program. The response is [`Report::Exited`] or [`Report::Failed`].
    Start(Spawn),
    /// Send SIGTERM to the program and its descendants.
    Terminate,
    /// Kill the program and its descendants, but keep their files.
    Kill,
    /// Give a pooled process, whose input has ended, a moment to exit by itself.
    Finish,
    /// Remove what the last item has left. The response is [`Report::Ready`], [`Report::Incomplete`] or [`Report::Failed`].
    Reset,
    /// Take the restored directory as the state with which items start. The response is as for the setup.
    Record,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Spawn {
    pub(super) program: Vec<u8>,
    pub(super) words: Vec<Vec<u8>>,
    pub(super) environment: BTreeMap<String, Vec<u8>>,
    pub(super) directory: PathBuf,
    /// The paths of the input files in the slot's directory.
    pub(super) inputs: Vec<Vec<u8>>,
    /// Whether the slot's input and output are the descriptors in `PHALANX_FRAMES` instead of the standard
    /// streams. The program's standard output then goes to its standard error.
    pub(super) has_private_frames: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The directory is as it was at the setup.
    Ready,
    /// The program and all its descendants are gone. Without files to collect, a reset follows unrequested.
    Exited { exit: Exit, remains: Remains },
    /// The slot cannot be used again.
    Failed(String),
    /// The directory is as it was at the setup, but lacks the entries that the item has changed or removed.
    Incomplete,
}

/// The files and processes that a program has left.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Remains {
    /// Whether `out/` has something to collect, or the worker has to see who has filled the disk.
    pub(super) has_files: bool,
    /// A new or changed file outside `out/`.
    pub(super) leftover: Option<String>,
    pub(super) straggler: Option<Straggler>,
    pub(super) reaped: Option<Reaped>,
    pub(super) excess: Option<Excess>,
}

/// A running program, and the fingerprints of its input files at the start.
type Program = (Arc<Tree>, SortedMap<PathBuf, Fingerprint>);

/// The slot's directory, and the entries with which each item starts.
struct Workspace {
    directory: Directory,
    /// The real path of `out/`.
    out: PathBuf,
    is_pool: bool,
    /// The parent of an isolated slot's `TMPDIR`.
    temporary: Option<Directory>,
    mode: u32,
    shared: SharedPaths,
    staged: Mutex<SortedMap<OsString, Fingerprint>>,
}

impl Workspace {
    fn open(setup: &Setup) -> io::Result<Self> {
        let (path, is_pool) = (&setup.directory, setup.is_pool);
        let shared = SharedPaths(setup.shared.iter().map(PathBuf::from).collect());
        let (directory, out) = (Directory::open(path)?, path.canonicalize()?.join("out"));
        let mode = directory.0.metadata()?.mode();
        let workspace = Self {
            mode,
            directory,
            out,
            is_pool,
            temporary: setup.is_isolated.then(|| Directory::open(&temporary::beside(path))).transpose()?,
            shared,
            staged: Mutex::default(),
        };
        workspace.record().map(|()| workspace)
    }

    /// Visits the files and directories of the workspace, except the read-only ones that all items share.
    fn walk(&self, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.directory.walk(&mut |parent, path, metadata| {
            Ok(!self.shared.0.contains(path) && visit(parent, path, metadata)?)
        })
    }

    fn record(&self) -> io::Result<()> {
        let mut staged = lock(&self.staged);
        staged.clear();
        self.walk(&mut |_, path, metadata| Ok(staged.insert(path.into(), fingerprint(metadata)).is_none()))
    }

    fn staged(&self, path: &Path) -> Option<Fingerprint> {
        lock(&self.staged).get(path.as_os_str()).copied()
    }

    /// Removes all new and changed entries.
    fn reset(&self) -> io::Result<Report> {
        let mut intact = 0;
        self.walk(&mut |parent, path, metadata| {
            let is_intact = self.staged(path) == Some(fingerprint(metadata));
            intact += usize::from(is_intact);
            if !is_intact && self.shared.any_within(path) {
                return Err(io::Error::other("the item changed a directory that contains shared files"));
            }
            if is_intact { Ok(true) } else { parent.remove(path).map(|()| false) }
        })?;
        self.temporary.iter().try_for_each(temporary::reset)?;
        if self.is_complete(intact) {
            Self::ready()
        } else if self.directory.0.metadata()?.mode() == self.mode {
            Ok(Report::Incomplete)
        } else {
            Err(io::Error::other("the item changed the permissions of its directory"))
        }
    }

    fn ready() -> io::Result<Report> {
        // Runtimes such as Node make their streams non-blocking, which the next item would inherit.
        fcntl_setfl(io::stdout(), OFlags::empty())?;
        fcntl_setfl(io::stderr(), OFlags::empty())?;
        Ok(Report::Ready)
    }

    fn is_complete(&self, intact: usize) -> bool {
        intact == lock(&self.staged).len()
            && self.directory.0.metadata().is_ok_and(|it| it.mode() == self.mode)
    }

    fn inputs(&self, spawn: &Spawn) -> SortedMap<PathBuf, Fingerprint> {
        let entry = |path: &Vec<u8>| {
            let path = as_path(path);
            Some((path.to_owned(), fingerprint(&self.directory.entry(path).symlink_metadata().ok()?)))
        };
        spawn.inputs.iter().filter_map(entry).collect()
    }

    /// Looks for the files that a program has written. Also returns whether the directory needs no reset.
    fn survey(&self, inputs: &SortedMap<PathBuf, Fingerprint>) -> (Remains, bool) {
        // A new mode or a hard link leaves the inode, the size and the modification time as they were.
        let content =
            |(inode, _, times): &Fingerprint| (*inode, times.map(|[size, at, nanos, ..]| [size, at, nanos]));
        let (mut remains, mut intact, mut entries) = (Remains::default(), 0, 0);
        let walked = self.walk(&mut |_, path, metadata| {
            let (now, staged) = (fingerprint(metadata), self.staged(path));
            (intact, entries) = (intact + usize::from(staged == Some(now)), entries + 1);
            let before = staged.as_ref().or(inputs.get(path));
            let is_ignored = path.starts_with("inputs")
                || (inputs.len() == INPUTS_MAX && path.starts_with("in"))
                || is_incidental(path.as_os_str().as_bytes());
            if path.starts_with("out") {
                remains.has_files |= !metadata.is_dir() || path != Path::new("out");
            } else if metadata.is_file() && !is_ignored && before.map(content) != Some(content(&now)) {
                remains.leftover.get_or_insert_with(|| path.to_string_lossy().into_owned());
            }
            Ok(if path.starts_with("out") {
                !remains.has_files
            } else {
                !is_ignored && remains.leftover.is_none()
            })
        });
        // If the unreadable entry is below `out/`, collecting reports the error.
        remains.has_files |= walked.is_err();
        (
            remains,
            intact == entries && self.is_complete(intact) && self.temporary.iter().all(temporary::is_fresh),
        )
    }
}

/// Runs the supervisor until the worker closes the socket. Exit code 0 means that no process is left.
pub(in crate::process) fn run() -> i32 {
    inheritance::close_files();
    inheritance::leave_terminal();
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned().map(File::from) else { return 1 };
    let mut requests = BufReader::new(&socket);
    let Ok(Some(setup)) = read::<Setup>(&mut requests) else { return 1 };
    if !setup.inherits_umask {
        rustix::process::umask(Mode::WGRP | Mode::WOTH);
    }

    let (workspace, stdin, limiter) = match prepare(&setup) {
        Ok(prepared) => prepared,
        Err(error) => {
            report(&socket, Err(error));
            return 0;
        }
    };
    let background = &Background::default();
    std::thread::scope(|scope| {
        let (jobs, queue) = sync_channel(1);
        let (socket, workspace) = (&socket, &workspace);
        let finish = move || finish_items(&queue, socket, workspace, background, &limiter);
        if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, finish) {
            return report(socket, Err(error));
        }
        report(socket, Ok(Report::Ready));
        let mut current: Option<Arc<Tree>> = None;
        while let Ok(Some(request)) = read(&mut requests) {
            match request {
                Request::Start(spawn) => {
                    match (workspace.inputs(&spawn), start(spawn, &stdin, setup.restrictions.resources)) {
                        (input, Ok(tree)) => {
                            _ = jobs.send(Some((current.insert(Arc::new(tree)).clone(), input)))
                        }
                        (_, Err(error)) => report(socket, Err(error)),
                    }
                }
                Request::Terminate => current.iter().for_each(|tree| background.terminate(tree)),
                Request::Kill => {
                    background.abandon();
                    current.iter().for_each(|tree| tree.kill());
                }
                Request::Finish => wait_for_exit(),
                Request::Record => report(socket, workspace.record().and_then(|()| Workspace::ready())),
                Request::Reset => _ = jobs.send(None),
            }
        }
        background.abandon();
        current.inspect(|tree| tree.kill());
    });
    let is_alone = sweep();
    // The worker removes what remains, now or at its next start.
    let _ = workspace.walk(&mut |parent, path, _| {
        if workspace.shared.any_within(path) { Ok(true) } else { parent.remove(path).map(|()| false) }
    });
    let _ = workspace.temporary.map(|parent| parent.remove(temporary::NAME.as_ref()));
    i32::from(!is_alone)
}

fn prepare(setup: &Setup) -> io::Result<(Workspace, File, Limiter)> {
    orphans::mark(&setup.directory);
    set_child_subreaper(Some(getpid()))?;
    inheritance::reset_signals()?;
    launch::join_cgroups(&setup.cgroup_joins)?;
    launch::limit(&Resources::default())?;
    if setup.is_isolated {
        // This fails if the worker's own adjustment is already higher.
        let _ = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJUSTMENT);
    }
    if setup.no_new_privileges {
        rustix::thread::set_no_new_privs(true)?;
    }
    if let Some((user, group)) = setup.user {
        launch::switch_user(user, group, &setup.user_groups)
            .map_err(|error| launch::with_context("cannot switch user", &error))?;
    }
    let workspace = Workspace::open(setup)
        .map_err(|error| launch::with_context(&setup.directory.display().to_string(), &error))?;
    setup.restrictions.sandbox.iter().try_for_each(Sandbox::enter)?;
    Ok((workspace, File::open(&setup.stdin)?, Limiter::start(setup.restrictions.sampled_limits)?))
}

fn report(mut socket: &File, report: io::Result<Report>) {
    let report = report.unwrap_or_else(|error| Report::Failed(error.to_string()));
    // If the worker is gone, the next read says so.
    let _ = encode(&report).and_then(|frame| socket.write_all(&frame));
}

/// Waits for each program that was started, and resets the directory. `None` requests only the reset.
fn finish_items(
    queue: &Receiver<Option<Program>>,
    socket: &File,
    workspace: &Workspace,
    background: &Background,
    limiter: &Limiter,
) {
    for program in queue {
        let mut is_fresh = false;
        if let Some((tree, input)) = program {
            let exited = tree.wait_for_leader().and_then(|status| {
                let out = (status.success() || workspace.is_pool).then_some(&*workspace.out);
                let straggler = background.wait(out, workspace.is_pool);
                // Asking the kernel first saves a scan of `/proc` for most items.
                if has_children() && !sweep() {
                    return Err(io::Error::other("cannot kill all of the item's processes"));
                }
                let (mut remains, is_unchanged) = workspace.survey(&input);
                remains.has_files &= !workspace.is_pool;
                remains.has_files |=
                    workspace.temporary.is_some() && !is_unchanged && disk::is_full(&workspace.directory);
                remains.excess = limiter.take();
                is_fresh = is_unchanged;
                let exit = status.signal().map_or(Exit::Code(status.code().unwrap_or(-1)), Exit::Signal);
                Ok(Report::Exited { exit, remains: Remains { straggler, reaped: Reaped::read(), ..remains } })
            });
            let resets = matches!(&exited, Ok(Report::Exited { remains, .. }) if !remains.has_files);
            report(socket, exited);
            if !resets {
                continue;
            }
        }
        report(socket, if is_fresh { Workspace::ready() } else { workspace.reset() });
    }
}

fn start(spawn: Spawn, stdin: &File, resources: Resources) -> io::Result<Tree> {
    let program = OsString::from_vec(spawn.program);
    let mut words = spawn.words.into_iter().map(OsString::from_vec);
    let is_limited = resources != Resources::default();
    let mut command = Command::new(if is_limited { OsStr::new(OWN_PROGRAM) } else { &program });
    if is_limited {
        let Resources { memory_bytes, processes, cpu_seconds, open_files } = resources;
        let limits = [memory_bytes, processes, cpu_seconds, open_files];
        command.arg(LIMIT).args(limits.map(|limit| limit.map(|limit| limit.to_string()).unwrap_or_default()));
        command.arg(&program);
    } else {
        command.arg0(words.next().unwrap_or_default());
    }
    let environment = spawn.environment.into_iter().map(|(name, value)| (name, OsString::from_vec(value)));
    command.args(words).env_clear().envs(environment).current_dir(&spawn.directory);
    command.stdin(stdin.try_clone()?).process_group(0);
    // Unlike `try_clone`, `dup` returns a descriptor that the program inherits.
    let frames = if spawn.has_private_frames { Some((dup(stdin)?, dup(io::stdout())?)) } else { None };
    if let Some((input, output)) = &frames {
        command.env("PHALANX_FRAMES", format!("{},{}", input.as_raw_fd(), output.as_raw_fd()));
        command.stdin(Stdio::null()).stdout(io::stderr());
    }
    let mut attempts = 1..BUSY_ATTEMPTS;
    loop {
        match command.spawn() {
            Ok(child) => return Ok(Tree::new(Pid::from_child(&child))),
            // A child that the worker forked while it wrote an upload holds that file open until it execs.
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy && attempts.next().is_some() => {
                std::thread::sleep(BUSY_DELAY);
            }
            // Looking up `.` requires the same permission as entering the directory.
            Err(error) if !spawn.directory.join(".").exists() => {
                return Err(launch::with_context(&spawn.directory.display().to_string(), &error));
            }
            Err(error) => return Err(launch::exec_error(Path::new(&program), &error)),
        }
    }
}

/// Sets the rlimits in the command line and execs the program that follows them. The limits would cripple the
/// supervisor, so they need this separate process. Returns an exit code only on failure.
pub(in crate::process) fn exec_limited() -> i32 {
    let mut words = std::env::args_os().skip(2);
    let [memory_bytes, processes, cpu_seconds, open_files] =
        [(); 4].map(|()| words.next()?.to_str()?.parse().ok());
    let program = PathBuf::from(words.next().unwrap_or_default());
    let mut command = Command::new(&program);
    command.arg0(words.next().unwrap_or_default()).args(words);
    let limited = launch::limit(&Resources { memory_bytes, processes, cpu_seconds, open_files });
    let error = limited.err().unwrap_or_else(|| launch::exec_error(&program, &command.exec()));
    let _ = writeln!(io::stderr(), "cannot start the program: {error}");
    launch::FAILED
}
