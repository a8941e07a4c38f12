//! Detects that the kernel has killed a process for lack of memory. The exit code of a pipeline does not show it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::process::linux::cgroup::{Cgroups, oom_kills};

/// The number of kills in the smallest cgroup around a slot, or else on the whole machine.
#[derive(Default)]
pub(super) struct MemoryKills {
    /// Kept open, because it is read for each item.
    file: Option<File>,
    count: u64,
}

impl MemoryKills {
    pub(super) fn open(groups: &Cgroups) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let inherited = own.lines().filter_map(|line| {
            let (controller, path) = line.split_once(':')?.1.split_once(":/")?;
            matches!(controller, "" | "memory")
                .then(|| Path::new("/sys/fs/cgroup").join(controller).join(path))
        });
        let names = ["memory.events.local", "memory.events", "memory.oom_control"];
        let directories = groups.directories.iter().cloned().chain(inherited);
        let paths = directories.flat_map(|directory| names.map(|name| directory.join(name)));
        let mut files = paths.chain([PathBuf::from("/proc/vmstat")]).flat_map(File::open);
        files.find_map(|file| Some(Self { count: read(&file)?, file: Some(file) })).unwrap_or_default()
    }

    /// Returns whether a process was killed since the last call.
    pub(super) fn has_risen(&mut self) -> bool {
        let count = self.file.as_ref().and_then(read).unwrap_or(self.count);
        std::mem::replace(&mut self.count, count) < count
    }
}

fn read(file: &File) -> Option<u64> {
    let mut text = [0; 4 << 10];
    let len = file.read_at(&mut text, 0).ok()?;
    oom_kills(str::from_utf8(&text[..len]).ok()?)
}
