//! Creates cgroups that apply limits to a program and all its descendants together, if the worker has
//! permission.
//!
//! Supports cgroup v1 and v2 through their file interface. A limit that cannot be set here falls back to
//! per-process resource limits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::parent::ParentCgroup;
use crate::process::class::Limits;

/// The period of the CPU quota in microseconds: the kernel's default.
const CPU_PERIOD: u64 = 100_000;

/// The smallest CPU quota that the kernel accepts, in microseconds. The kernel rejects a smaller value, which
/// would leave the program unlimited.
const CPU_QUOTA_MIN: u64 = 1_000;

/// The file that lists a cgroup's processes.
const PROCESSES: &str = "cgroup.procs";

/// The cgroup v1 controllers in use, each of which has its own hierarchy.
const CONTROLLERS: [&str; 3] = ["memory", "pids", "cpu"];

/// The number of attempts to remove a cgroup that is not empty yet.
const REMOVE_ATTEMPTS: usize = 100;
const REMOVE_INTERVAL: Duration = Duration::from_millis(10);

/// The cgroups of one task and the limits that they enforce.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cgroups {
    /// The cgroup directories, which are removed when the task ends.
    pub(super) directories: Vec<PathBuf>,
    pub(super) limits_memory: bool,
    pub(super) limits_processes: bool,
    pub(super) limits_cpu: bool,
}

impl Cgroups {
    /// Creates the cgroups that enforce `limits`, under `parent`. Skips any cgroup that this process has no
    /// permission to create.
    pub(super) fn create(parent: &ParentCgroup, name: &str, limits: &Limits) -> Self {
        let mut groups = Self::default();
        if parent.is_unified() {
            groups.create_unified(&parent.top(None), &parent.directory(None), name, limits);
        } else {
            groups.create_each(parent, name, limits);
        }
        groups
    }

    /// Returns the `cgroup.procs` files to which a process writes to join the cgroups.
    pub(super) fn procs_files(&self) -> Vec<PathBuf> {
        self.directories.iter().map(|directory| directory.join(PROCESSES)).collect()
    }

    /// Finds the existing cgroups of the task `name` under `parent`.
    pub(super) fn find(parent: &ParentCgroup, name: &str) -> Self {
        let unified = [parent.directory(None).join(name)];
        let each = CONTROLLERS.map(|controller| parent.directory(Some(controller)).join(name));
        let directories =
            unified.into_iter().chain(each).filter(|directory| directory.join(PROCESSES).exists());
        Self { directories: directories.collect(), ..Self::default() }
    }

    /// Kills all processes in the cgroups and removes them, waiting briefly for the processes to exit. A
    /// cgroup that is still occupied remains.
    pub(super) fn clear(&self) {
        for directory in &self.directories {
            for _ in 0..REMOVE_ATTEMPTS {
                match fs::remove_dir(directory) {
                    Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                        kill_all(directory);
                        sleep(REMOVE_INTERVAL);
                    }
                    _ => break,
                }
            }
        }
    }

    /// Removes the cgroups that are empty.
    pub(super) fn remove(&self) {
        for directory in &self.directories {
            let _ = fs::remove_dir(directory);
        }
    }

    /// Creates a single cgroup v2 group with all controllers.
    fn create_unified(&mut self, top: &Path, parent: &Path, name: &str, limits: &Limits) {
        let directory = parent.join(name);
        if *limits == Limits::default() || fs::create_dir_all(parent).is_err() {
            return;
        }
        // A cgroup has only the controllers that its parent enables, so enable them from the top down.
        let mut above: Vec<&Path> = parent.ancestors().take_while(|group| group.starts_with(top)).collect();
        above.reverse();
        for group in above {
            for controller in ["+memory", "+pids", "+cpu"] {
                // If this is not permitted, the limit files below will be missing.
                let _ = fs::write(group.join("cgroup.subtree_control"), controller);
            }
        }
        if fs::create_dir(&directory).is_err() {
            return;
        }
        let [memory, processes, cpu] = unified_settings(limits);
        let apply = |setting: Option<(&str, String)>| {
            setting.is_some_and(|(file, value)| set(&directory, file, &value).is_ok())
        };
        (self.limits_memory, self.limits_processes, self.limits_cpu) =
            (apply(memory), apply(processes), apply(cpu));
        if self.limits_memory {
            // Disable swap, which would bypass the memory limit. The file is absent if there is no swap.
            let _ = set(&directory, "memory.swap.max", "0");
        }
        if self.limits_memory || self.limits_processes || self.limits_cpu {
            self.directories.push(directory);
        } else {
            let _ = fs::remove_dir(directory);
        }
    }

    /// Creates one cgroup v1 group per controller.
    fn create_each(&mut self, parent: &ParentCgroup, name: &str, limits: &Limits) {
        let mut create = |controller: &str, settings: &[(&str, String)]| -> bool {
            let directory = parent.directory(Some(controller)).join(name);
            if !parent.hierarchy(Some(controller)).join(PROCESSES).exists()
                || fs::create_dir_all(&directory).is_err()
            {
                return false;
            }
            if settings.iter().all(|(file, value)| set(&directory, file, value).is_ok()) {
                if controller == "memory" {
                    // Count swap toward the memory limit. The file is absent if swap accounting is off.
                    for (_, value) in settings {
                        let _ = set(&directory, "memory.memsw.limit_in_bytes", value);
                    }
                }
                self.directories.push(directory);
                return true;
            }
            let _ = fs::remove_dir(directory);
            false
        };
        let memory = limits
            .memory_bytes
            .is_some_and(|bytes| create("memory", &[("memory.limit_in_bytes", bytes.to_string())]));
        let processes =
            limits.processes.is_some_and(|processes| create("pids", &[("pids.max", processes.to_string())]));
        let cpu = quota(limits).is_some_and(|quota| {
            let period = ("cpu.cfs_period_us", CPU_PERIOD.to_string());
            create("cpu", &[period, ("cpu.cfs_quota_us", quota.to_string())])
        });
        (self.limits_memory, self.limits_processes, self.limits_cpu) = (memory, processes, cpu);
    }
}

/// Returns the cgroup v2 file and value for the memory, process and CPU limits.
fn unified_settings(limits: &Limits) -> [Option<(&'static str, String)>; 3] {
    [
        limits.memory_bytes.map(|bytes| ("memory.max", bytes.to_string())),
        limits.processes.map(|processes| ("pids.max", processes.to_string())),
        quota(limits).map(|quota| ("cpu.max", format!("{quota} {CPU_PERIOD}"))),
    ]
}

/// Returns whether the kernel has OOM-killed a process in one of these cgroups.
pub(super) fn was_out_of_memory(groups: &[PathBuf]) -> bool {
    groups.iter().any(|group| {
        let files = ["memory.events", "memory.oom_control"].map(|file| fs::read_to_string(group.join(file)));
        files.into_iter().flatten().any(|text| oom_kills(&text) > Some(0))
    })
}

/// Returns the number of OOM kills in the `key value` lines of a cgroup or of `/proc/vmstat`.
pub(super) fn oom_kills(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

/// Kills all processes in a cgroup.
fn kill_all(group: &Path) {
    for pid in fs::read_to_string(group.join(PROCESSES)).unwrap_or_default().lines() {
        if let Some(pid) = pid.parse().ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn quota(limits: &Limits) -> Option<u64> {
    limits.cpu_percent.map(|percent| (u64::from(percent) * CPU_PERIOD / 100).max(CPU_QUOTA_MIN))
}

/// Writes a cgroup setting. The file exists only if its controller is enabled.
fn set(directory: &Path, file: &str, value: &str) -> io::Result<()> {
    use std::io::Write;
    fs::OpenOptions::new().write(true).open(directory.join(file))?.write_all(value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Limits = Limits {
        memory_bytes: Some(64 << 20),
        processes: Some(9),
        cpu_percent: Some(150),
        cpu_seconds: None,
        open_files: None,
    };

    fn create(mount: &Path, parent: &str, name: &str, limits: &Limits) -> Cgroups {
        let own = || Ok("0::/service\n".to_owned());
        Cgroups::create(&ParentCgroup::find(mount, parent.as_ref(), own).unwrap(), name, limits)
    }

    #[test]
    fn limits_map_to_v2_files() {
        let expected = [("memory.max", "67108864"), ("pids.max", "9"), ("cpu.max", "150000 100000")];
        assert_eq!(unified_settings(&ALL), expected.map(|(file, value)| Some((file, value.to_owned()))));
        assert_eq!(unified_settings(&Limits::default()), [None, None, None]);
        let nothing = Limits { cpu_percent: Some(0), ..Limits::default() };
        assert_eq!(unified_settings(&nothing)[2], Some(("cpu.max", "1000 100000".to_owned())));
    }

    #[test]
    fn missing_v2_files_leave_no_limit_and_no_cgroup() {
        let mount = tempfile::tempdir().unwrap();
        fs::write(mount.path().join("cgroup.controllers"), "memory pids").unwrap();
        let parent = mount.path().join("phalanx");
        fs::create_dir(&parent).unwrap();
        let subtree_control = parent.join("cgroup.subtree_control");
        let groups = create(mount.path(), "phalanx", "task-a", &ALL);
        assert_eq!(groups, Cgroups::default());
        assert_eq!(
            fs::read_to_string(subtree_control).unwrap(),
            "+cpu",
            "the last controller that was enabled"
        );
        assert!(!parent.join("task-a").exists());
        assert_eq!(create(mount.path(), "phalanx", "task-b", &Limits::default()), Cgroups::default());
    }

    #[test]
    fn controllers_are_enabled_in_each_ancestor() {
        let mount = tempfile::tempdir().unwrap();
        fs::write(mount.path().join("cgroup.controllers"), "memory pids").unwrap();
        create(mount.path(), "phalanx/programs", "task-a", &ALL);
        let subtree_control =
            |group: &str| fs::read_to_string(mount.path().join(group).join("cgroup.subtree_control"));
        for group in ["", "phalanx", "phalanx/programs"] {
            assert_eq!(subtree_control(group).unwrap(), "+cpu", "{group:?}");
        }
        fs::remove_file(mount.path().join("cgroup.subtree_control")).unwrap();
        create(mount.path(), "./programs", "task-a", &ALL);
        assert_eq!(
            (subtree_control("service").unwrap(), subtree_control("service/programs").unwrap()),
            ("+cpu".into(), "+cpu".into())
        );
        assert!(subtree_control("").is_err(), "cgroups above the worker's own are not modified");
    }

    #[test]
    fn oom_kill_is_detected_in_v1_and_v2() {
        let group = tempfile::tempdir().unwrap();
        let groups = [group.path().to_owned()];
        assert!(!was_out_of_memory(&groups), "a group without memory");
        for (file, quiet, killed) in [
            ("memory.events", "low 0\nmax 71\noom 0\noom_kill 0\noom_group_kill 3\n", "oom 1\noom_kill 1\n"),
            (
                "memory.oom_control",
                "oom_kill_disable 0\nunder_oom 0\noom_kill 0\n",
                "under_oom 0\noom_kill 2\n",
            ),
        ] {
            fs::write(group.path().join(file), quiet).unwrap();
            assert!(!was_out_of_memory(&groups), "{file}");
            fs::write(group.path().join(file), killed).unwrap();
            assert!(was_out_of_memory(&groups), "{file}");
            fs::remove_file(group.path().join(file)).unwrap();
        }
    }
}
