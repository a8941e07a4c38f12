//! The launcher: a process that applies a program's limits to itself and then execs the program.
//!
//! Limits and cgroups must apply before the program's first instruction, but not to the supervisor. The
//! launcher reads its instructions unbuffered from standard input, which leaves the remaining input for the
//! program.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{
    Gid, Pid, Resource, Rlimit, Signal, Uid, getppid, set_parent_process_death_signal, setrlimit,
};
use rustix::stdio::{stderr, stdin, stdout};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use super::isolation::Sandbox;
use super::protocol::{Launch, Resources, read};
use super::{inheritance, orphans, task_dir, terminal};
use crate::private;

/// The exit code of a failed launch. The reason is written to the task's directory.
pub(super) const FAILED: i32 = 127;

/// Runs the launcher and execs the program. Returns an exit code only on failure.
pub(super) fn run() -> i32 {
    inheritance::close_files();
    // The kernel kills the program when the supervisor dies.
    let supervisor = getppid();
    let dies_too = set_parent_process_death_signal(Some(Signal::KILL));
    let Ok(Some((launch, groups, sandbox))) = read::<(Launch, Vec<u32>, Option<Sandbox>)>(&mut Unbuffered)
    else {
        return FAILED;
    };
    // Open this first, because the process may switch to another user.
    let Ok(mut report) = private::create(&launch.error_file) else { return FAILED };
    let prepared = dies_too.map_err(io::Error::from).and_then(|()| prepare(&launch, &groups, supervisor));
    let error = match prepared.and_then(|()| sandbox.iter().try_for_each(Sandbox::enter)) {
        Ok(()) => exec_program(launch),
        Err(error) => error,
    };
    if report.write_all(error.to_string().as_bytes()).is_err() {
        // The disk is full, so report the error in the program's output instead.
        let _ = writeln!(io::stderr(), "cannot start the program: {error}");
    }
    FAILED
}

/// Unbuffered standard input. Everything after the first message belongs to the program.
struct Unbuffered;

impl Read for Unbuffered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(io::stdin(), buffer)?)
    }
}

fn prepare(launch: &Launch, groups: &[u32], supervisor: Option<Pid>) -> io::Result<()> {
    if let Some(directory) = task_dir::containing(&launch.error_file) {
        orphans::mark(directory);
    }
    if launch.has_terminal {
        terminal::take().map_err(|error| with_context("cannot set up the terminal", &error))?;
    }
    join_cgroups(&launch.cgroup_joins)?;
    let directory = launch.working_directory.display().to_string();
    std::env::set_current_dir(&launch.working_directory).map_err(|error| with_context(&directory, &error))?;
    // The worker checked the path earlier. Check the actual directory too, in case it changed.
    let real = std::env::current_dir()?;
    if !launch.roots.iter().any(|root| real.starts_with(root)) {
        return Err(io::Error::other(format!("{} is no longer under an allowed root", real.display())));
    }
    limit(&launch.resources).map_err(|error| with_context("cannot set resource limits", &error))?;
    match launch.user {
        Some((user, group)) => become_user(user, group, groups, supervisor)
            .map_err(|error| with_context("cannot switch user", &error)),
        None => Ok(()),
    }
}

/// Switches to another user. The kernel then clears the parent-death signal, so it is set again.
fn become_user(user: u32, group: u32, groups: &[u32], supervisor: Option<Pid>) -> io::Result<()> {
    for stream in [stdin(), stdout(), stderr()] {
        // Only the owner can reopen a stream by a name such as `/dev/stderr`. Most programs never do, so a
        // worker without CAP_CHOWN still starts them.
        let _ = fchown(stream, Some(user), Some(group));
    }
    switch_user(user, group, groups)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid() == supervisor { Ok(()) } else { Err(io::Error::other("the supervisor has exited")) }
}

/// Sets the credentials of the calling thread, which must be the only one of its process.
pub(super) fn switch_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
    set_thread_groups(&groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    set_thread_gid(Gid::from_raw(group))?;
    Ok(set_thread_uid(Uid::from_raw(user))?)
}

pub(super) fn join_cgroups(procs_files: &[PathBuf]) -> io::Result<()> {
    // Writing 0 moves the writing process.
    let joined = procs_files.iter().try_for_each(|file| fs::write(file, "0"));
    joined.map_err(|error| with_context("cannot join the cgroup", &error))
}

pub(super) fn with_context(context: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{context}: {error}"))
}

pub(super) fn limit(resources: &Resources) -> io::Result<()> {
    let pairs = [
        (Resource::As, resources.memory_bytes, "bytes of memory"),
        (Resource::Nproc, resources.processes, "processes"),
        (Resource::Cpu, resources.cpu_seconds, "CPU seconds"),
        (Resource::Nofile, resources.open_files, "open files"),
        // Disable core dumps, so that the program's memory never reaches the disk.
        (Resource::Core, Some(0), "bytes of core dump"),
    ];
    for (resource, value, unit) in pairs {
        if let Some(limit) = value {
            setrlimit(resource, Rlimit { current: value, maximum: value })
                .map_err(|error| with_context(&format!("{limit} {unit}"), &error.into()))?;
        }
    }
    Ok(())
}

fn exec_program(launch: Launch) -> io::Error {
    let mut command = Command::new(&launch.program);
    command.arg0(launch.name).args(launch.arguments).env_clear().envs(launch.environment);
    exec_error(&launch.program, &command.exec())
}

/// Adds the program's path to an error from `exec`, and explains "not found" for a program that exists.
pub(super) fn exec_error(program: &Path, error: &io::Error) -> io::Error {
    let mut context = program.display().to_string();
    if error.kind() == io::ErrorKind::NotFound && program.is_file() {
        context += ": its interpreter is missing, or its `#!` line ends with CRLF";
    }
    with_context(&context, error)
}
