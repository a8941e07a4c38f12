//! Collects the standard `process_*` metrics from `/proc`. A value that cannot be read has no series.

use std::fs;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use super::families::Families;
use super::names;

/// Adds the metrics of the process in which the node runs.
pub(super) fn collect(families: &mut Families) {
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let (own, system) = (read("/proc/self/stat"), read("/proc/stat"));
    // The numbers are those of proc_pid_stat(5). Field 2 is a name in parentheses, which may contain spaces.
    let fields: Vec<&str> = own.rsplit_once(')').unwrap_or_default().1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let seconds = |number| Some(field(number)? / clock_ticks_per_second() as f64);
    let booted = system.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<f64>().ok());
    for (name, value) in [
        (names::PROCESS_CPU, seconds(14).zip(seconds(15)).map(|(user, system)| user + system)),
        (names::PROCESS_THREADS, field(20)),
        (names::PROCESS_START_TIME, booted.zip(seconds(22)).map(|(booted, since)| booted + since)),
        (names::PROCESS_VIRTUAL_MEMORY, field(23)),
        (names::PROCESS_RESIDENT_MEMORY, field(24).map(|pages| pages * page_size() as f64)),
        (names::PROCESS_OPEN_FDS, open_files().map(|count| count as f64)),
        (names::PROCESS_MAX_FDS, getrlimit(Resource::Nofile).current.map(|count| count as f64)),
    ] {
        if let Some(value) = value {
            families.number(name, &[], value);
        }
    }
}

fn open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2, the directory's size is the count, which saves listing one entry per MQTT client.
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}
