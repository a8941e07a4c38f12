//! Resets the state that a program would inherit from the worker's parent: open file descriptors, the
//! controlling terminal, and signals that `nohup` or a shell has ignored or blocked.

use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nix::sys::signal::SigSet;
use nix::unistd::{Pid, getpgid, setpgid, setsid};
use signal_hook::consts::FORBIDDEN;

/// The highest file descriptor of the standard streams.
const STANDARD_ERROR: RawFd = 2;

/// The `/proc/self/status` line that lists ignored signals (proc(5)).
const IGNORED: &str = "SigIgn:";

/// Closes every file descriptor except the standard streams. Call this first, before the process opens its
/// own files.
pub(super) fn close_files() {
    let Ok(open) = fs::read_dir("/proc/self/fd") else { return };
    let open: Vec<RawFd> =
        open.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for file in open.into_iter().filter(|file| *file > STANDARD_ERROR) {
        // The descriptor used for the listing is already closed.
        let _ = nix::unistd::close(file);
    }
}

/// Detaches from the worker's controlling terminal, if possible. Otherwise a program that prompts for a
/// password there would be stopped by SIGTTIN and never finish.
pub(super) fn leave_terminal() {
    if fs::File::open("/dev/tty").is_ok() {
        // A process group leader cannot start a session, so join the worker's group first.
        let joined = getpgid(Some(Pid::parent())).and_then(|group| setpgid(Pid::this(), group));
        let _ = joined.and_then(|()| setsid());
    }
}

/// Ensures that every signal is unblocked and has its default action after `exec`.
pub(super) fn reset_signals() -> io::Result<()> {
    let status = fs::read_to_string("/proc/self/status")?;
    let is_caught = Arc::new(AtomicBool::default());
    for signal in ignored(&status).filter(|signal| !FORBIDDEN.contains(signal)) {
        // Ignored signals stay ignored across execve(2), while caught ones are reset to the default.
        // Registration fails for signals that the C library reserves.
        let _ = signal_hook::flag::register(signal, is_caught.clone());
    }
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Returns the ignored signal numbers from the content of `/proc/PID/status`.
fn ignored(status: &str) -> impl Iterator<Item = i32> {
    let mask = status.lines().find_map(|line| line.strip_prefix(IGNORED));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    (1..=64).filter(move |signal| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_kernels_mask() {
        let status =
            "Name:\tx\nSigBlk:\t0000000000000200\nSigIgn:\t8000000000001003\nSigCgt:\t0000000000000004\n";
        assert_eq!(ignored(status).collect::<Vec<_>>(), [1, 2, 13, 64]);
        assert_eq!(ignored("Name:\tx\n").count(), 0);
    }
}
