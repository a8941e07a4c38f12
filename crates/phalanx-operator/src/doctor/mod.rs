//! What is wrong with a cluster, why, and what to do: decided by facts alone, so that each way to tell them says the same.

mod cluster;
mod data;
mod data_store;
mod facts;
mod nodes;
#[cfg(test)]
mod tests;
mod work;

pub use facts::{Facts, JobFacts};

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// What it is, in a word for programs, such as `no-majority`. Later versions have further words.
    pub code: String,
    /// Which nodes or jobs it is about; none where it is the cluster as a whole.
    pub about: Vec<String>,
    /// Whether it may be over: it has happened since the start of these nodes.
    pub is_past: bool,
    /// What is wrong, and why, for people.
    pub words: String,
    /// What to do.
    pub remedy: String,
}

impl Finding {
    fn new(code: &str, about: Vec<String>, words: String, remedy: &str) -> Self {
        Self { code: code.to_owned(), about, is_past: false, words, remedy: remedy.to_owned() }
    }

    fn past(self) -> Self {
        Self { is_past: true, ..self }
    }
}

/// Looks for one kind of fault.
type Rule = fn(&Facts) -> Vec<Finding>;

/// The faults that hold up others come first.
const RULES: &[Rule] = &[
    cluster::formation,
    cluster::majority,
    cluster::members,
    cluster::links,
    cluster::discovery,
    cluster::secrets,
    cluster::clocks,
    cluster::versions,
    nodes::notices,
    nodes::silent,
    nodes::full_disks,
    nodes::store_errors,
    work::missing_workers,
    work::short_jobs,
    data::unavailable,
    data::orphaned,
    data_store::damage,
    data::without_room,
    data::short,
    work::blocking_handlers,
    work::lost_events,
];

/// What is wrong with a cluster, the worst first. An empty list says that nothing was found.
#[must_use]
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(facts)).collect();
    findings.sort_by_key(|finding| finding.is_past);
    findings
}

/// Some names for people, and how many more there are.
fn named(names: &[String]) -> String {
    const NAMED_MAX: usize = 5;
    let some = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => some,
        more => format!("{some} and {more} more"),
    }
}
