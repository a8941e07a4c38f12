//! How a worker enforces the limits of a program, and what it reports when it cannot.

use std::sync::atomic::Ordering;

use phalanx_jobs::TaskContext;

use super::cgroup::Cgroups;
use super::class::{InForce, Means, Process};
use super::handler::Shared;
use super::policy::Permit;
use super::protocol::Resources;

/// The warning, logged once, that memory limits are enforced as address space limits.
const NO_MEMORY_LIMIT: &str = "no cgroup enforces the memory limits of programs, so the address space of each process is limited \
     instead; Node, Java and Go reserve far more than they use; set drivers.process.cgroup to a cgroup \
     that this worker may modify, such as \"./programs\"";

impl Shared {
    /// Returns the rlimits for the limits that the cgroups do not enforce, and a summary of how each limit is
    /// enforced.
    pub(super) fn plan_limits(&self, permit: &Permit, groups: &Cgroups) -> (Resources, InForce) {
        let limits = permit.limits;
        let uid = self.policy.user.map_or(rustix::process::getuid().as_raw(), |(user, _)| user);
        // The kernel does not apply the process limit to root.
        let counts = uid != 0;
        let resources = Resources {
            memory_bytes: limits.memory_bytes.filter(|_| !groups.limits_memory),
            processes: limits.processes.filter(|_| !groups.limits_processes && counts),
            cpu_seconds: limits.cpu_seconds,
            open_files: limits.open_files,
        };
        let means = |in_group: bool, in_resources: bool| match (in_group, in_resources) {
            (true, _) => Means::Cgroup,
            (false, true) => Means::Rlimit,
            (false, false) => Means::Nothing,
        };
        let others = resources.cpu_seconds.is_some() || resources.open_files.is_some();
        let in_force = InForce {
            limits,
            memory: means(groups.limits_memory, resources.memory_bytes.is_some()),
            processes: means(groups.limits_processes, resources.processes.is_some()),
            cpu_percent: means(groups.limits_cpu, false),
            others: means(false, others),
        };
        (resources, in_force)
    }

    /// Reports each limit that is not enforced as requested, in the logs of the worker and of the task.
    pub(super) async fn report_limits(&self, cx: &TaskContext<Process>, in_force: &InForce) {
        if in_force.memory == Means::Rlimit && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{NO_MEMORY_LIMIT}");
        }
        let InForce { limits, processes, cpu_percent, .. } = *in_force;
        let requested = [
            ("processes", limits.processes, processes),
            ("cpu-percent", limits.cpu_percent.map(u64::from), cpu_percent),
        ];
        for (name, value, means) in requested {
            if let (Some(value), Means::Nothing) = (value, means) {
                let warning = format!(
                    "the limit {name} = {value} is not enforced: it needs a cgroup that this worker may \
                     modify; set drivers.process.cgroup"
                );
                tracing::warn!(task = %cx.id(), "{warning}");
                cx.log(warning).await;
            }
        }
    }
}
