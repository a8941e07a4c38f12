//! Creates the supervisor's child process, which runs the launcher and then the program.

use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, exit};

use fork::Fork;
use rustix::process::{Pid, setpgid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

use super::supervisor::{LAUNCH, OWN_PROGRAM};
use super::{launch, terminal};
use crate::process::class::{Stream, TerminalSize};

/// A launcher that waits for its instructions, and the supervisor's ends of its standard streams.
pub(super) struct Child {
    pub(super) pid: Pid,
    pub(super) input: PipeWriter,
    pub(super) outputs: Vec<(File, Stream)>,
    /// The master side of the program's terminal.
    pub(super) terminal: Option<File>,
}

impl Child {
    /// Starts the launcher as the leader of a new process group.
    pub(super) fn start(terminal_size: Option<TerminalSize>) -> io::Result<Self> {
        let (stdin, input) = io::pipe()?;
        if let Some(size) = terminal_size {
            let (ours, theirs) = terminal::open(size)?;
            let outputs = vec![(ours.try_clone()?, Stream::Stdout)];
            // The launcher starts a new session, and thus a new process group, when it takes the terminal.
            let pid = start_launcher([stdin.into(), theirs.try_clone()?, theirs], false)?;
            return Ok(Self { pid, input, outputs, terminal: Some(ours) });
        }
        let ((output, stdout), (errors, stderr)) = (io::pipe()?, io::pipe()?);
        let outputs = [(output, Stream::Stdout), (errors, Stream::Stderr)];
        let outputs = outputs.map(|(pipe, stream)| (OwnedFd::from(pipe).into(), stream)).into();
        let pid = start_launcher([stdin.into(), stdout.into(), stderr.into()], true)?;
        Ok(Self { pid, input, outputs, terminal: None })
    }
}

/// Forks if possible, because loading a large executable again is a major part of the cost of a short task.
fn start_launcher([stdin, stdout, stderr]: [OwnedFd; 3], needs_group: bool) -> io::Result<Pid> {
    // The launcher allocates and takes locks, which is only sound after a fork if no other thread existed. A
    // library's constructor or an emulator may have started one before `main`.
    if !is_single_threaded() {
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("phalanx-launch").arg(LAUNCH).env_clear().stdin(stdin).stdout(stdout).stderr(stderr);
        if needs_group {
            command.process_group(0);
        }
        return Ok(Pid::from_child(&command.spawn()?));
    }
    let Fork::Parent(pid) = fork::fork()? else {
        let redirected = dup2_stdin(stdin).and(dup2_stdout(stdout)).and(dup2_stderr(stderr));
        // The launcher closes the supervisor's other descriptors, so their owners must never be dropped.
        exit(redirected.map_or(launch::FAILED, |()| launch::run()));
    };
    let pid = Pid::from_raw(pid).ok_or_else(|| io::Error::other("the program has no valid process ID"))?;
    if needs_group {
        // This cannot race with `exec`, because the launcher has no instructions yet.
        setpgid(Some(pid), Some(pid))?;
    }
    Ok(pid)
}

fn is_single_threaded() -> bool {
    fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1)
}
