//! Periodically measures and smooths the machine's resource usage, for scheduling.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx_base::Usage;
use phalanx_jobs::{Spawn, WorkerService};
use phalanx_placement::Metrics;
use sysinfo::System;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// The interval between measurements, which equals the interval between usage reports.
const INTERVAL: Duration = Duration::from_secs(5);

/// The `memory.stat` file of the container's cgroup, for cgroup v1 and v2, with the keys that count
/// reclaimable memory.
const MEMORY_STATS: [(&str, &[&str]); 2] = [
    ("/sys/fs/cgroup/memory/memory.stat", &["total_active_file", "total_inactive_file"]),
    ("/sys/fs/cgroup/memory.stat", &["active_file", "inactive_file", "slab_reclaimable"]),
];

/// Measures a machine's resource usage.
pub trait Meter: Send + Sync + 'static {
    /// Takes a measurement, with `None` for any value that is not available. It is called on a thread that
    /// may block, but should take only a few milliseconds.
    fn measure(&self) -> Metrics;

    /// Returns the memory in bytes that the node may give to tasks, if it is known. Called once, at startup.
    fn memory_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the IDs of the machine's GPUs, as `CUDA_VISIBLE_DEVICES` names them. Called once, at startup.
    fn gpus(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Measures the machine that the process runs on. In a container, memory is measured against the cgroup's limit. Page cache does not
/// count as used. A value that the operating system does not report is `None`.
pub struct SystemMeter(Mutex<MeterState>);

phalanx_base::opaque_debug!(SystemMeter);

struct MeterState {
    system: Option<System>,
    /// A path on the file system that is measured.
    directory: PathBuf,
    /// Whether a CPU sample exists. CPU usage is known only from the second measurement on.
    has_cpu_sample: bool,
}

impl SystemMeter {
    /// Creates a meter that reports the root file system as the disk.
    #[must_use]
    pub fn new() -> Self {
        Self::for_directory("/")
    }

    /// Creates a meter that reports the file system of `directory` as the disk, with the same percentage as
    /// `df`.
    #[must_use]
    pub fn for_directory(directory: impl Into<PathBuf>) -> Self {
        Self(Mutex::new(MeterState {
            system: System::new().ok(),
            directory: directory.into(),
            has_cpu_sample: false,
        }))
    }
}

impl Default for SystemMeter {
    fn default() -> Self {
        Self::new()
    }
}

impl Meter for SystemMeter {
    fn measure(&self) -> Metrics {
        let mut measured = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let MeterState { system, directory, has_cpu_sample } = &mut *measured;
        let mut metrics = Metrics::default();
        if let Some(system) = system {
            system.refresh_cpu_usage();
            system.refresh_memory();
            metrics.cpu = has_cpu_sample.then(|| f64::from(system.global_cpu_usage()) / 100.0);
            (metrics.memory, metrics.load) = (memory(system), load(system));
            *has_cpu_sample = true;
        }
        metrics.disk = disk(directory);
        metrics
    }

    fn memory_bytes(&self) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let system = state.system.as_mut()?;
        system.refresh_memory();
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let limit = cgroup_memory_limit(Path::new("/sys/fs/cgroup"), &own);
        let bytes =
            limit.into_iter().chain(slurm_memory(number_variable)).fold(system.total_memory(), u64::min);
        Some(bytes >> 20 << 20).filter(|bytes| *bytes > 0)
    }

    fn gpus(&self) -> Vec<String> {
        detect_gpus(Path::new("/"), |name| std::env::var(name).ok())
    }
}

/// Returns the value of an environment variable, if it is a positive integer.
pub(super) fn number_variable(name: &str) -> Option<NonZeroUsize> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the bytes that Slurm has allocated on this machine. Slurm counts in MiB, and 0 means all memory.
fn slurm_memory(variable: impl Fn(&str) -> Option<NonZeroUsize>) -> Option<u64> {
    let by_cpu = || variable("SLURM_MEM_PER_CPU")?.checked_mul(variable("SLURM_CPUS_ON_NODE")?);
    let by_gpu = || variable("SLURM_MEM_PER_GPU")?.checked_mul(variable("SLURM_GPUS_ON_NODE")?);
    (variable("SLURM_MEM_PER_NODE").or_else(by_gpu).or_else(by_cpu)?.get() as u64).checked_mul(1 << 20)
}

/// Returns the IDs of the usable GPUs in the file system at `root`. CUDA and ROCm number only the devices that
/// they can open, and both obey `CUDA_VISIBLE_DEVICES`.
fn detect_gpus(root: &Path, variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let list = |directory| std::fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
    let opens = |name: &str| {
        std::fs::File::options().read(true).write(true).open(root.join("dev").join(name)).is_ok()
    };
    let names = list("dev").filter_map(|file| file.file_name().into_string().ok());
    let mut count =
        names.filter(|name| name.strip_prefix("nvidia").is_some_and(is_number) && opens(name)).count();
    // WSL 2 has one device file for all adapters of any vendor.
    if count == 0 && root.join("usr/lib/wsl/lib/libcuda.so.1").exists() && opens("dxg") {
        count = 1;
    }
    // An inherited `HIP_VISIBLE_DEVICES` would override the devices that are reserved for a task.
    if count == 0 && variable("HIP_VISIBLE_DEVICES").is_none() && opens("kfd") {
        let usable = list("sys/class/kfd/kfd/topology/nodes")
            .filter_map(|node| std::fs::read_to_string(node.path().join("properties")).ok())
            .filter(|properties| opens(&format!("dri/renderD{}", sum_of(properties, &["drm_render_minor"]))));
        count = visible_gpus(usable.count(), variable("ROCR_VISIBLE_DEVICES").as_deref()).len();
    }
    visible_gpus(count, variable("CUDA_VISIBLE_DEVICES").as_deref())
}

fn is_number(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

/// Returns the IDs of `count` GPUs, restricted to the list `visible`. As in CUDA, an invalid ID ends the list.
fn visible_gpus(count: usize, visible: Option<&str>) -> Vec<String> {
    let all: Vec<String> = (0..count).map(|id| id.to_string()).collect();
    let Some(visible) = visible.filter(|_| count > 0) else { return all };
    let mut ids: Vec<String> = Vec::new();
    for id in visible.split(',').map(|id| id.trim().to_owned()) {
        if ids.contains(&id) || !(all.contains(&id) || id.starts_with("GPU-") || id.starts_with("MIG-")) {
            break;
        }
        ids.push(id);
    }
    ids
}

/// Returns the lowest memory limit of a process's cgroup and its ancestors. `own` is `/proc/self/cgroup`.
fn cgroup_memory_limit(root: &Path, own: &str) -> Option<u64> {
    let limits = own.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => return None,
        };
        let read = |file: PathBuf| std::fs::read_to_string(mount.join(file)).ok();
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        let files = groups.flat_map(|group| files.iter().map(|file| group.join(file)));
        files.filter_map(|file| read(file)?.trim().parse::<u64>().ok()).min()
    });
    limits.min()
}

/// Returns `used / total`, clamped to the range 0 to 1, or `None` if `total` is not positive.
fn share(used: f64, total: f64) -> Option<f64> {
    (total > 0.0).then(|| (used / total).clamp(0.0, 1.0))
}

fn memory(system: &System) -> Option<f64> {
    match system.cgroup_limits().filter(|limits| limits.total_memory > 0) {
        Some(limits) => {
            let charged = limits.total_memory.saturating_sub(limits.free_memory);
            let cache = MEMORY_STATS
                .iter()
                .find_map(|(path, keys)| Some(sum_of(&std::fs::read_to_string(path).ok()?, keys)));
            let used = cache.map_or(limits.rss, |cache| charged.saturating_sub(cache));
            share(used as f64, limits.total_memory as f64)
        }
        None => share(system.used_memory() as f64, system.total_memory() as f64),
    }
}

/// Adds up the values of `keys` in lines of the form `KEY VALUE`.
fn sum_of(stat: &str, keys: &[&str]) -> u64 {
    let entries = stat.lines().filter_map(|line| line.split_once(' '));
    entries.filter(|(key, _)| keys.contains(key)).filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum()
}

fn load(system: &System) -> Option<f64> {
    share(System::load_average().ok()?.one, system.cpus().len() as f64)
}

/// As in `df`, the blocks that are reserved for root count as neither used nor available.
#[cfg(unix)]
fn disk(directory: &Path) -> Option<f64> {
    let stat = rustix::fs::statvfs(directory).ok()?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree) as f64;
    share(used, used + stat.f_bavail as f64)
}

/// Returns the usage of the innermost mount that contains the directory.
#[cfg(not(unix))]
fn disk(directory: &Path) -> Option<f64> {
    let (directory, mut disks) = (std::path::absolute(directory).ok()?, sysinfo::Disks::new().ok()?);
    disks.refresh(true);
    let mounts = (&disks).into_iter().filter(|disk| directory.starts_with(disk.mount_point()));
    let disk = mounts.max_by_key(|disk| disk.mount_point().as_os_str().len())?;
    share(disk.total_space().saturating_sub(disk.available_space()) as f64, disk.total_space() as f64)
}

/// Periodically measures resource usage and passes the smoothed values to `worker`, until the node stops.
pub(crate) async fn report(worker: WorkerService, meter: Arc<dyn Meter>, spawn: Arc<dyn Spawn>) {
    let mut smoothed = Metrics::default();
    loop {
        let (sender, measured) = oneshot::channel();
        let meter = meter.clone();
        spawn.spawn_blocking(Box::new(move || {
            // The receiver is gone if the node has stopped meanwhile.
            let _ = sender.send(meter.measure());
        }));
        // A meter that panics is not called again.
        let Ok(metrics) = measured.await else { return };
        // Disk usage has no spikes to smooth, and a full disk must show at once.
        smoothed.disk = None;
        smoothed.follow(&metrics, INTERVAL);
        worker.set_usage(Usage::from(&smoothed)).await;
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_of_this_machine_are_between_0_and_1() {
        let meter = SystemMeter::new();
        assert_eq!(meter.measure().cpu, None, "the first measurement has no earlier CPU sample");
        let Metrics { memory, cpu, load, disk } = meter.measure();
        for share in [memory, cpu, load] {
            assert!(share.is_some_and(|share| (0.0..=1.0).contains(&share)), "{memory:?} {cpu:?} {load:?}");
        }
        assert!(disk.is_none_or(|share| (0.0..=1.0).contains(&share)), "{disk:?}");
    }

    #[test]
    fn only_visible_gpus_are_offered() {
        assert_eq!(visible_gpus(2, None), ["0", "1"]);
        assert_eq!(visible_gpus(4, Some("3, GPU-ab,-1,0")), ["3", "GPU-ab"]);
        assert!(visible_gpus(4, Some("")).is_empty() && visible_gpus(0, Some("0")).is_empty());
    }

    #[test]
    fn the_lowest_limit_of_the_enclosing_cgroups_applies() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b/c")).unwrap();
        for (group, limit) in [("a", "2048\n"), ("a/b", "1024\n"), ("a/b/c", "max\n")] {
            std::fs::write(root.path().join(group).join("memory.max"), limit).unwrap();
        }
        assert_eq!(cgroup_memory_limit(root.path(), "3:cpu:/a\n0::/a/b/c\n"), Some(1024));
        assert_eq!(cgroup_memory_limit(root.path(), "0::/other\n"), None);
        std::fs::write(root.path().join("a/memory.high"), "512\n").unwrap();
        assert_eq!(cgroup_memory_limit(root.path(), "0::/a/b/c\n"), Some(512));
    }

    #[test]
    fn slurm_allocates_memory_per_node_cpu_or_gpu() {
        let memory = |variables: &[(&str, usize)]| {
            slurm_memory(|name| {
                let (_, value) = variables.iter().find(|(variable, _)| *variable == name)?;
                NonZeroUsize::new(*value)
            })
        };
        let per_cpu = [("SLURM_MEM_PER_CPU", 4), ("SLURM_CPUS_ON_NODE", 5)];
        let per_gpu = [("SLURM_MEM_PER_GPU", 3), ("SLURM_GPUS_ON_NODE", 2)];
        let all = [&per_cpu[..], &per_gpu, &[("SLURM_MEM_PER_NODE", 7)]].concat();

        assert_eq!(memory(&per_cpu), Some(20 << 20));
        assert_eq!(memory(&per_gpu), Some(6 << 20));
        assert_eq!(memory(&all), Some(7 << 20));
        assert_eq!(memory(&[]), None);
    }

    #[test]
    fn only_gpus_that_can_be_opened_are_detected() {
        let amd = "dev/kfd dev/dri/renderD128 sys/class/kfd/kfd/topology/nodes/1/properties";
        for (files, empty_variable, count) in [
            ("dev/nvidia0/unusable dev/nvidia1 dev/nvidia2 dev/nvidiactl", "", 2),
            ("dev/dxg", "", 0),
            ("dev/dxg usr/lib/wsl/lib/libcuda.so.1", "", 1),
            (amd, "", 1),
            (amd, "ROCR_VISIBLE_DEVICES", 0),
            (amd, "HIP_VISIBLE_DEVICES", 0),
            (&amd.replace("128", "129"), "", 0),
        ] {
            let root = tempfile::tempdir().unwrap();
            for path in files.split(' ').map(|file| root.path().join(file)) {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "drm_render_minor 128\n").unwrap();
            }
            let gpus = detect_gpus(root.path(), |name| (name == empty_variable).then(String::new));
            assert_eq!(gpus.len(), count, "{files} {empty_variable}");
        }
    }

    #[test]
    fn page_cache_is_reclaimable_and_shared_memory_is_not() {
        let [(_, version_1), (_, version_2)] = MEMORY_STATS;
        let stat = "cache 9\nactive_file 1\ntotal_rss 20\ntotal_shmem 5\ntotal_inactive_file 200\ntotal_active_file 30\n";
        assert_eq!(sum_of(stat, version_1), 230);
        let stat = "anon 20\nfile 235\nshmem 5\ninactive_file 200\nactive_file 30\nslab_reclaimable 2\n";
        assert_eq!(sum_of(stat, version_2), 232);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn disk_usage_matches_df() {
        for directory in [std::env::temp_dir(), PathBuf::from("/dev")] {
            let df = std::process::Command::new("df").arg("-P").arg(&directory).output().unwrap();
            let table = String::from_utf8(df.stdout).unwrap();
            let percent = table.split_whitespace().rev().find_map(|field| field.strip_suffix('%'));
            let Some(percent) = percent else { continue };
            let ours = SystemMeter::for_directory(&directory).measure().disk.unwrap() * 100.0;
            // `df` rounds up, and other tests write meanwhile.
            assert!((ours - percent.parse::<f64>().unwrap()).abs() < 2.0, "{ours}: {table}");
        }
        assert_eq!(SystemMeter::for_directory("/no/such/directory").measure().disk, None);
    }
}
