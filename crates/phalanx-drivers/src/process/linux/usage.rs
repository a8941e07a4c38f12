//! Reads the CPU time and memory of a program and its descendants from `/proc`.
//!
//! The supervisor is a subreaper, so its descendants are exactly the program's processes, including daemons.
//! A cgroup would be cheaper to read, but only a program with limits has one.

use std::fs;
use std::time::Duration;

use rustix::param::{clock_ticks_per_second, page_size};

use crate::usage::Sample;

/// The maximum number of processes that are read for one sample. The usage of a larger tree is unknown.
const PROCESSES_MAX: usize = 4_096;

/// The memory beside the largest process that an item's sample may count twice.
const SHARED_BYTES_MIN: u64 = 8 << 20;

/// The fields of `/proc/PID/stat` that a sample needs. See proc_pid_stat(5).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    parent: u64,
    own_ticks: u64,
    /// The CPU time of the children that the process has waited for.
    reaped_ticks: u64,
    threads: u64,
    resident_pages: u64,
}

impl Stat {
    fn read(pid: u64) -> Option<Self> {
        Self::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?))
    }

    fn parse(text: &str) -> Option<Self> {
        // Field 2 is the process name in parentheses, which may contain any character.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            parent: field(4)?,
            own_ticks: field(14)? + field(15)?,
            reaped_ticks: field(16)? + field(17)?,
            threads: field(20)?,
            resident_pages: field(24)?,
        })
    }
}

/// Returns the resident memory of this process.
pub(super) fn own_memory() -> Option<u64> {
    Some(Stat::read(std::process::id().into())?.resident_pages * page_size() as u64)
}

/// Measures the program whose main process is `leader`. Returns `None` if `/proc` does not show it. Blocks.
pub(super) fn sample(leader: u64) -> Option<Sample> {
    let supervisor = Stat::read(leader)?.parent;
    children(supervisor).contains(&leader).then(|| Some(sample_below(supervisor)?.0))?
}

/// Like [`sample_below`], but counts the pages that forked processes share only once. The kernel walks their page tables
/// for that, so it is skipped if one process has nearly all the memory.
pub(super) fn sample_item(supervisor: u64) -> Option<Sample> {
    let (mut sample, sizes) = sample_below(supervisor)?;
    let largest = sizes.iter().map(|(_, bytes)| *bytes).max()?;
    if sample.memory_bytes - largest > SHARED_BYTES_MIN.max(largest / 10) {
        let shares = sizes.into_iter().map(|(pid, bytes)| proportional_size(pid).unwrap_or(bytes));
        sample.memory_bytes = largest.max(shares.sum());
    }
    Some(sample)
}

/// Returns a process's share of its resident memory, which is 0 once it has exited. See proc_pid_smaps(5).
fn proportional_size(pid: u64) -> Option<u64> {
    let Ok(text) = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) else {
        return Stat::read(pid).is_none_or(|stat| stat.resident_pages == 0).then_some(0);
    };
    size_field(&text, "Pss:")
}

fn size_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Returns the total threads and resident bytes of processes.
pub(super) fn footprint(processes: &[u64]) -> (u64, u64) {
    let stats = processes.iter().filter_map(|pid| Stat::read(*pid));
    stats.fold((0, 0), |sum, it| (sum.0 + it.threads, sum.1 + it.resident_pages * page_size() as u64))
}

/// Returns the memory of processes without mapped files, which can be evicted. Counting shared pages only once is
/// costly, so a result up to `exact_above` may be too high.
pub(super) fn anonymous_memory(processes: &[u64], exact_above: u64) -> u64 {
    let size = |pid: u64, file: &str, name: &str| {
        size_field(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).ok()?), name)
    };
    let sizes: Vec<_> = processes.iter().filter_map(|pid| size(*pid, "status", "RssAnon:")).collect();
    let (total, largest) = (sizes.iter().sum(), sizes.iter().copied().max().unwrap_or_default());
    if total <= exact_above {
        return total;
    }
    // A fork or an exit during the scan, and a child between `vfork` and `exec`, make pages count twice.
    let shares = || processes.iter().filter_map(|pid| size(*pid, "smaps_rollup", "Pss_Anon:")).sum::<u64>();
    let first = shares();
    largest.max(if first > exact_above { first.min(shares()) } else { first })
}

/// Measures the descendants of a supervisor, and lists each with its resident bytes. The CPU time includes the
/// supervisor's earlier programs. Blocks.
fn sample_below(supervisor: u64) -> Option<(Sample, Vec<(u64, u64)>)> {
    let (mut ticks, mut sizes) = (Stat::read(supervisor)?.reaped_ticks, Vec::new());
    let mut waiting = Some(children(supervisor)).filter(|children| !children.is_empty())?;
    for _ in 0..=PROCESSES_MAX {
        let Some(pid) = waiting.pop() else {
            let cpu = Duration::from_millis((ticks * 1_000).checked_div(clock_ticks_per_second())?);
            return Some((Sample { cpu, memory_bytes: sizes.iter().map(|(_, bytes)| bytes).sum() }, sizes));
        };
        // A parent is read before its children, so a process that is reaped meanwhile never counts twice.
        if let Some(stat) = Stat::read(pid) {
            ticks += stat.own_ticks + stat.reaped_ticks;
            sizes.push((pid, stat.resident_pages * page_size() as u64));
            waiting.extend(children(pid));
        }
    }
    None
}

/// Returns the descendants of a process, parents first. The list of a very large tree is incomplete.
pub(super) fn descendants(pid: impl std::fmt::Display) -> Vec<u64> {
    let mut found = children(pid);
    for position in 0..PROCESSES_MAX {
        let Some(pid) = found.get(position) else { break };
        found.extend(children(pid));
    }
    found
}

/// Returns the children of all threads of a process.
pub(super) fn children(pid: impl std::fmt::Display) -> Vec<u64> {
    let mut children = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let text = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(text.split_whitespace().filter_map(|pid| pid.parse::<u64>().ok()));
    }
    children
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_does_not_shift_the_fields() {
        let text = "9 (a) R 1 (b) S 7 9 9 0 -1 4194304 90 0 0 0 11 12 13 14 20 0 1 0 555 8192 33 1844";
        let stat = Stat { parent: 7, own_ticks: 23, reaped_ticks: 27, threads: 1, resident_pages: 33 };
        assert_eq!(Stat::parse(text), Some(stat));
        assert_eq!(Stat::parse("9 (a) S 7"), None);
    }
}
