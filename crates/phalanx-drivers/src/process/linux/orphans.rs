//! Finds and kills the processes of a task whose supervisor was killed, without the help of a cgroup.
//!
//! Such orphans have a new parent and may have changed their session, environment and open files. Process IDs
//! are reused, so they cannot identify them. Each process of a task therefore carries an inherited mark that
//! survives all of that: a huge soft limit on file locks, derived from the path of the task's directory.
//! Linux has not enforced `RLIMIT_LOCKS` since 2.4.25, and shows it in `/proc/PID/limits`.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use phalanx_base::sorted::SortedSet;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

/// The maximum number of `/proc` scans, which bounds the work against a fork bomb. A killed process cannot
/// fork, so two or three scans normally find all.
const SCANS_MAX: usize = 100;

/// Returns the number that marks the processes of the task with this directory. It is an FNV-1a hash of the
/// path, because later worker versions must compute the same number.
pub(super) fn mark_of(directory: &Path) -> u64 {
    let bytes = directory.as_os_str().as_bytes().iter();
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    // Far above any limit that a person would set, and below "unlimited".
    hash >> 2 | 1 << 62
}

/// Sets an inherited mark on this process. The mark identifies the process and its descendants as part of the
/// task whose directory is `directory`.
pub(super) fn mark(directory: &Path) {
    let limit = Rlimit { current: Some(mark_of(directory)), ..getrlimit(Resource::Locks) };
    // This fails if the hard limit is finite, in which case the program runs without a mark.
    let _ = setrlimit(Resource::Locks, limit);
}

/// Kills every process of the tasks that have these directories. A process is recognized by an inherited
/// marker that is derived from its task's directory. Blocks while it reads `/proc`.
pub(super) fn kill<'a>(directories: impl IntoIterator<Item = &'a Path>) {
    let marks: SortedSet<u64> = directories.into_iter().map(mark_of).collect();
    if marks.is_empty() {
        return;
    }
    let mut killed = SortedSet::new();
    for _ in 0..SCANS_MAX {
        let before = killed.len();
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        for number in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            if read_mark(number).is_some_and(|mark| marks.contains(&mark))
                && Pid::from_raw(number).is_some_and(|pid| kill_process(pid, Signal::KILL).is_ok())
            {
                killed.insert(number);
            }
        }
        if killed.len() == before {
            break;
        }
    }
    if !killed.is_empty() {
        tracing::warn!(
            processes = killed.len(),
            "killed the orphaned processes of tasks whose supervisor had died"
        );
    }
}

fn read_mark(pid: i32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    limits
        .lines()
        .find_map(|line| line.strip_prefix("Max file locks"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_pinned() {
        assert_eq!(mark_of("a".as_ref()), 0x6bd8_f713_2180_7b23);
    }
}
