//! Reads from `/proc` whether a pooled process waits for its next item.
//!
//! A line has no item number. If the process keeps working after a line, that line may be a message, and the result
//! may still follow.

use std::fs;
use std::path::Path;

use crate::process::linux::usage::descendants;

/// The state of a thread. The state of a pooled process is the greatest one among its threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    /// Blocked on a timer, a lock, a child or another file.
    Blocked,
    /// Blocked in an event loop, which may or may not include the input, or in a place that the kernel hides.
    Polling,
    Running,
    /// Blocked in a read of the input.
    Reading,
}

/// Returns the state of a supervisor's program, whose input is `fifo`, or `None` if it has exited.
pub(super) fn activity(supervisor: u32, fifo: &Path) -> Option<Activity> {
    let threads =
        descendants(supervisor).into_iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
    let output = fs::read_link(format!("/proc/{supervisor}/fd/1")).ok();
    let mut greatest = None;
    for thread in threads.flatten().flatten() {
        greatest = greatest.max(Some(thread_activity(&thread.path(), fifo, output.as_deref())));
        if greatest == Some(Activity::Reading) {
            break;
        }
    }
    greatest
}

fn thread_activity(thread: &Path, fifo: &Path, output: Option<&Path>) -> Activity {
    let read = |name: &str| fs::read_to_string(thread.join(name)).unwrap_or_default();
    let (function, call) = (read("wchan"), read("syscall"));
    // The number of the system call precedes its first argument. See proc_pid_syscall(5).
    let descriptor = call.split(" 0x").nth(1).and_then(|digits| u32::from_str_radix(digits, 16).ok());
    let file = descriptor.and_then(|descriptor| fs::read_link(thread.join(format!("fd/{descriptor}"))).ok());
    if function.contains("pipe") && file.is_some_and(|file| file.file_name() == fifo.file_name()) {
        // The first process of a shell pipeline reads on while the others work.
        let mut files = fs::read_dir(thread.join("fd")).into_iter().flatten().flatten();
        let has_output = files.any(|file| fs::read_link(file.path()).ok().as_deref() == output);
        return if has_output { Activity::Reading } else { Activity::Polling };
    }
    let is_running = read("stat").rsplit_once(") ").is_none_or(|(_, state)| !state.starts_with('S'));
    if is_running || function != read("wchan") {
        Activity::Running
    } else if call.is_empty()
        || function.len() <= 1
        || function.contains("poll")
        || function.contains("select")
    {
        Activity::Polling
    } else {
        Activity::Blocked
    }
}
