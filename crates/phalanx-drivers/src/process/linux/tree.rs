//! The processes of one program: the leader, its process group, and processes that have left the group.
//!
//! A process ID can be reused once the process is reaped. The leader is therefore signaled only before it is
//! reaped, and so is its group. Until the leader is reaped, no other process can have its ID.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, kill_process, kill_process_group, wait, waitid,
};

use super::usage::children;

/// The maximum number of scans for processes that have left the program's process group. This many scans take
/// ten seconds. Processes that keep forking for longer cannot be stopped by signals.
const SWEEPS_MAX: usize = 2_000;
const SWEEP_INTERVAL: Duration = Duration::from_millis(5);

/// A process group leader and its descendants.
#[derive(Debug)]
pub(super) struct Tree {
    leader: Pid,
    is_reaped: Mutex<bool>,
}

impl Tree {
    pub(super) fn new(leader: Pid) -> Self {
        Self { leader, is_reaped: Mutex::new(false) }
    }

    /// Returns the leader's process ID, which is also the group's ID.
    pub(super) fn pid(&self) -> i32 {
        self.leader.as_raw_nonzero().get()
    }

    /// Sends a signal to the process group. Does nothing once the leader has been reaped.
    pub(super) fn signal(&self, signal: Signal) {
        let gone = self.is_reaped.lock().unwrap_or_else(PoisonError::into_inner);
        if !*gone {
            // Fall back to signaling the leader itself, because a launcher with a terminal does not lead a
            // group at first. Otherwise, an empty group means that the program is about to exit.
            if kill_process_group(self.leader, signal).is_err() {
                let _ = kill_process(self.leader, signal);
            }
        }
    }

    /// Kills the process group, and also the leader in case it has joined another group.
    pub(super) fn kill(&self) {
        let gone = self.is_reaped.lock().unwrap_or_else(PoisonError::into_inner);
        if !*gone {
            let _ = kill_process_group(self.leader, Signal::KILL);
            let _ = kill_process(self.leader, Signal::KILL);
        }
    }

    /// Waits for the program's main process (the group leader) to exit, and then kills the rest of its
    /// process group. While waiting, reaps the orphaned processes that it has inherited, as init would.
    pub(super) fn wait(&self) -> io::Result<ExitStatus> {
        self.reap_leader(true)
    }

    /// Like [`wait`](Self::wait), but leaves the other processes to [`sweep`].
    pub(super) fn wait_for_leader(&self) -> io::Result<ExitStatus> {
        self.reap_leader(false)
    }

    fn reap_leader(&self, kills_group: bool) -> io::Result<ExitStatus> {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        loop {
            retry_on_intr(|| waitid(WaitId::All, peek))?;
            let mut gone = self.is_reaped.lock().unwrap_or_else(PoisonError::into_inner);
            if kills_group && waitid(WaitId::Pid(self.leader), peek | WaitIdOptions::NOHANG)?.is_some() {
                let _ = kill_process_group(self.leader, Signal::KILL);
            }
            // If the leader ends just between these two calls, `sweep` kills its group.
            if let Some((pid, status)) = wait(WaitOptions::NOHANG)?
                && pid == self.leader
            {
                *gone = true;
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}

/// Kills and reaps this process's children until none is left. As a subreaper it inherits every process that
/// has left the group. Returns whether all are gone.
pub(super) fn sweep() -> bool {
    for _ in 0..SWEEPS_MAX {
        for child in children("self").into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            let _ = kill_process(child, Signal::KILL);
        }
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(Errno::INTR) => {}
                Err(_) => return true,
            }
        }
        sleep(SWEEP_INTERVAL);
    }
    false
}
