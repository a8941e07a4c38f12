//! The processes that an item's program leaves running, as seen by its supervisor.
//!
//! A shell does not wait for `>(gzip > file)`, so the result may be incomplete when the program exits.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx_base::sorted::SortedSet;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpgid, getpgrp, kill_process_group, wait};
use serde::{Deserialize, Serialize};

use crate::items::{DETACHED_WAIT, WRITER_WAIT};
use crate::process::linux::tree::Tree;
use crate::process::linux::usage::descendants;

/// The bounds on the time between two checks.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The most important file that a process shares with its item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum OpenFile {
    /// Standard error.
    Log,
    /// Standard output, or a file below `out/`.
    Output,
}

/// A process that did not exit in time.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Straggler {
    pub(super) name: String,
    pub(super) open: Option<OpenFile>,
}

/// The worker's requests that change how long the supervisor waits. Both end the slot.
#[derive(Default)]
pub(super) struct Background {
    is_terminated: AtomicBool,
    is_abandoned: AtomicBool,
}

impl Background {
    /// Sends SIGTERM to every process group of the item, and waits for them until [`abandon`](Self::abandon).
    pub(super) fn terminate(&self, program: &Tree) {
        self.is_terminated.store(true, Ordering::SeqCst);
        let pids = descendants("self").into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?));
        let mut seen = SortedSet::from([getpgrp().as_raw_nonzero()]);
        for group in pids.filter_map(|pid| getpgid(Some(pid)).ok()) {
            if seen.insert(group.as_raw_nonzero()) {
                let _ = kill_process_group(group, Signal::TERM);
            }
        }
        // Some kernels do not list the children of a process.
        if !seen.iter().any(|group| group.get() == program.pid()) {
            program.signal(Signal::TERM);
        }
    }

    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    /// Waits for the remaining processes after the program's exit, and returns one that is still running. `out` is
    /// the output directory, if the item's result depends on them. Those of a pooled process get only a short time.
    pub(super) fn wait(&self, out: Option<&Path>, is_pool: bool) -> Option<Straggler> {
        let (mut waited, limit) = (Duration::ZERO, if is_pool { DETACHED_WAIT } else { WRITER_WAIT });
        while has_children() && !self.is_abandoned.load(Ordering::SeqCst) {
            if !self.is_terminated.load(Ordering::SeqCst) {
                let out = out?;
                if waited >= DETACHED_WAIT
                    && let Some(straggler) = overdue(out, waited >= limit)
                {
                    // The process may have been exiting, or handing its work to another one.
                    std::thread::sleep(INTERVAL_MAX);
                    if has_children() && overdue(out, waited >= limit).is_some() {
                        return Some(straggler);
                    }
                }
            }
            let interval = (waited / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
            std::thread::sleep(interval);
            waited += interval;
        }
        None
    }
}

/// Waits a short time for all processes to exit, while another thread reaps them.
pub(super) fn wait_for_exit() {
    let mut waited = Duration::ZERO;
    while waited < DETACHED_WAIT && !descendants("self").is_empty() {
        std::thread::sleep(INTERVAL_MIN * 5);
        waited += INTERVAL_MIN * 5;
    }
}

/// Reaps the children that have exited, and returns whether any is left.
pub(super) fn has_children() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            left => return left.is_ok(),
        }
    }
}

/// Returns the process with the most important open file, if its time is up.
fn overdue(out: &Path, is_late: bool) -> Option<Straggler> {
    let [stdout, stderr] = ["/proc/self/fd/1", "/proc/self/fd/2"].map(|path| fs::read_link(path).ok());
    let open_file = |pid: u64| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned();
        let kinds = targets.filter_map(|target| match Some(&target) {
            _ if target.starts_with(out) => Some(OpenFile::Output),
            // A script that kills its watchdog, `(sleep 60; kill $$) &`, leaves this program, which prints nothing.
            _ if name == "sleep" => None,
            same if same == stdout.as_ref() => Some(OpenFile::Output),
            same => (same == stderr.as_ref()).then_some(OpenFile::Log),
        });
        (kinds.max(), name)
    };
    let (open, name) = descendants("self").into_iter().map(open_file).max().unwrap_or_default();
    (open.is_none() || is_late).then_some(Straggler { name, open })
}
