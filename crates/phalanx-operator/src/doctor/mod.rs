//! Cluster diagnostics. The findings depend only on [`Facts`], so the CLI and the HTTP API report the same
//! ones.

mod cluster;
mod data;
mod facts;
mod nodes;
mod space;
mod state;
#[cfg(test)]
mod tests;
mod upkeep;
mod work;

use phalanx_base::sorted::SharedSort;

#[cfg(feature = "json")]
pub(crate) use cluster::build_version;
pub use facts::{Facts, JobFacts};
#[cfg(feature = "json")]
pub(crate) use state::{StateLosses, may_be_electing};

/// A problem that [`examine`] found in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The machine-readable name of the problem, such as `no-majority`. Future versions may add codes.
    pub code: String,
    /// The names of the affected nodes, jobs or data sets. Empty if the problem concerns the whole cluster.
    pub about: Vec<String>,
    /// Whether the problem might already be over. This is set if all that is known is that the problem
    /// occurred at some time since the affected nodes started.
    pub is_past: bool,
    /// A human-readable description of the problem.
    pub words: String,
    /// Advice on how to fix the problem.
    pub remedy: String,
}

impl Finding {
    fn new(code: &str, about: Vec<String>, description: String, remedy: &str) -> Self {
        Self { code: code.to_owned(), about, is_past: false, words: description, remedy: remedy.to_owned() }
    }

    fn past(self) -> Self {
        Self { is_past: true, ..self }
    }
}

/// A check for one kind of problem.
type Rule = fn(&Facts) -> Vec<Finding>;

/// All checks, with the problems that cause other problems first.
const RULES: &[Rule] = &[
    cluster::formation,
    cluster::majority,
    cluster::members,
    cluster::links,
    cluster::discovery,
    cluster::secrets,
    cluster::clocks,
    cluster::versions,
    #[cfg(feature = "json")]
    cluster::held_back,
    #[cfg(feature = "json")]
    cluster::without_services,
    nodes::notices,
    nodes::disconnected,
    nodes::unresponsive,
    space::reserve,
    nodes::full_disks,
    nodes::store_errors,
    nodes::audit_errors,
    state::storage,
    state::waiting,
    state::slow_links,
    state::leader,
    state::writes,
    state::voters,
    state::gossip_backend,
    state::rivals,
    state::histories,
    state::losses,
    state::conflicts,
    state::quota,
    space::batch_files,
    space::batch_state,
    space::shared_limits,
    space::mqtt_log,
    work::missing_workers,
    work::unreadable_secrets,
    work::unhealthy_jobs,
    work::orphaned_tasks,
    #[cfg(feature = "json")]
    work::stalled_batches,
    work::schedule_problems,
    upkeep::failing_notifications,
    #[cfg(feature = "json")]
    upkeep::expiring_logins,
    upkeep::overdue_backup,
    work::unchecked,
    work::batch_files,
    work::storage_workers,
    work::damaged_batch_files,
    data::unavailable,
    data::orphaned,
    data::damage,
    data::without_capacity,
    data::under_replicated,
    work::blocking_handlers,
    work::lost_events,
];

/// Returns the problems of a cluster, the most serious first. An empty list means that none was found.
#[must_use]
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(facts)).collect();
    findings.shared_sort_by_key(|finding| finding.is_past);
    findings
}

/// Joins the first five names with commas, and appends the number of the remaining ones.
pub(crate) fn name_list(names: &[String]) -> String {
    const NAMED_MAX: usize = 5;
    let some = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => some,
        more => format!("{some} and {more} more"),
    }
}
