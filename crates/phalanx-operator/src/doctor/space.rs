//! Checks the control nodes' disk budgets and shared limits, and names whatever is about to outgrow its share.

use std::collections::BTreeMap;

use phalanx_base::sorted::SharedSort;

use super::facts::number;
use super::{Facts, Finding, name_list};

/// The usage from which a share is reported. Nothing is refused below seven eighths.
const WARNING_RATIO: f64 = 0.75;

const FILES: &str = "phalanx_batch_files_bytes";

/// The shared limits by their names in the metrics, each with its subject and the way to free some of it.
const SHARED_LIMITS: [(&str, &str, &str); 7] = [
    ("operator-connections", "operator connections", "Have that user run fewer commands at once."),
    ("http-connections", "HTTP connections", "Have that user close some connections."),
    ("http-streams", "HTTP streams", "Have that user close some dashboard tabs or streams."),
    ("http-bodies", "memory for HTTP request bodies", "Have that user send fewer uploads at once."),
    ("batches", "batches", "Remove finished batches with `phalanx batch rm`."),
    ("schedules", "schedules", "Remove schedules with `phalanx schedule rm`."),
    ("jobs", "jobs", "Remove jobs with `phalanx job rm`, or add a control node."),
];

impl Facts {
    /// Returns the nodes on which the metric `used` is close to `capacity`, and the highest percentage, if there are any.
    fn nearly_full(&self, used: &str, capacity: &str) -> Option<(Vec<String>, f64)> {
        let (capacities, sizes) = (self.sums(capacity, &[]), self.sums(used, &[]).into_iter());
        let ratios =
            sizes.filter_map(|(node, bytes)| Some((node.to_string(), bytes / capacities.get(node)?)));
        let (nodes, ratios): (Vec<_>, Vec<_>) = ratios.filter(|(_, ratio)| *ratio > WARNING_RATIO).unzip();
        Some((nodes, ratios.into_iter().reduce(f64::max)?.min(1.0) * 100.0))
    }

    /// Returns the largest user of a shared limit and its usage, on the node where that is highest.
    fn shared_usage(&self, limit: &str) -> Option<(&str, f64)> {
        let families = self.metrics.values().flatten().filter(|it| it.name == "phalanx_shared_limit_ratio");
        let usages =
            families.flat_map(|family| &family.series).filter_map(|series| match &series.labels[..] {
                [name, user] if name == limit => Some((user.as_str(), number(&series.value))),
                _ => None,
            });
        usages.max_by(|one, other| one.1.total_cmp(&other.1))
    }

    /// Returns the percentage of the MQTT log that is in use, if it is nearly full.
    pub(crate) fn mqtt_log_usage(&self) -> Option<f64> {
        Some(self.nearly_full("phalanx_mqtt_log_bytes", "phalanx_mqtt_log_capacity_bytes")?.1)
    }
}

/// Returns the names of the five largest consumers, and a sentence with their sizes.
fn largest(sizes: &BTreeMap<String, u64>, subject: &str) -> (Vec<String>, String) {
    let mut sizes = Vec::from_iter(sizes.iter().filter(|(_, bytes)| **bytes > 0));
    sizes.shared_sort_by_key(|(_, bytes)| std::cmp::Reverse(**bytes));
    let describe =
        |(name, bytes): (&String, &u64)| (name.clone(), format!("{name} ({} MiB)", bytes.div_ceil(1 << 20)));
    let (names, list): (Vec<_>, Vec<_>) = sizes.into_iter().take(5).map(describe).unzip();
    (
        names,
        if list.is_empty() { String::new() } else { format!(" The largest {subject}: {}.", list.join(", ")) },
    )
}

pub(super) fn reserve(facts: &Facts) -> Vec<Finding> {
    let nodes = facts.nodes_where("phalanx_disk_reserve_in_use", &[], |value| value > 0.0);
    let description = format!(
        "The data directory's disk is full on {}, except for the reserve for elections, cancelling and deleting.",
        name_list(&nodes)
    );
    let remedy = "Free space on that disk, enlarge it, or remove batches with `phalanx batch rm`. No restart is needed.";
    Vec::from_iter(
        (!nodes.is_empty()).then(|| Finding::new("disk-reserve-in-use", nodes, description, remedy)),
    )
}

pub(super) fn batch_files(facts: &Facts) -> Vec<Finding> {
    let Some((nodes, percent)) = facts.nearly_full(FILES, "phalanx_batch_files_capacity_bytes") else {
        return Vec::new();
    };
    let (families, mut sizes) = (facts.metrics.values().flatten(), BTreeMap::<String, u64>::new());
    for series in families.filter(|family| family.name == FILES).flat_map(|family| &family.series) {
        let bytes = sizes.entry(series.labels.concat()).or_default();
        *bytes = (number(&series.value) as u64).max(*bytes);
    }
    let (_, users) = largest(&sizes, "users");
    let description = format!(
        "The files of batches take {percent:.0}% of the disk space that other files leave them on {}.{users}",
        name_list(&nodes)
    );
    let remedy = "Remove old batches with `phalanx batch rm`, free disk space, or add storage workers. The largest \
         user's batches are held back first.";
    vec![Finding::new("batch-files-nearly-full", nodes, description, remedy)]
}

pub(super) fn batch_state(facts: &Facts) -> Vec<Finding> {
    let finding = |(_, percent)| {
        let user = facts.shared_usage("batch-state").map(|(user, _)| format!(" The largest user is {user}."));
        let description = format!(
            "Batches take {percent:.0}% of their share of the cluster state. At 100%, new batches are refused.{}",
            user.unwrap_or_default()
        );
        let remedy =
            "Remove old batches with `phalanx batch rm`, or raise `state-quota` on every control node.";
        Finding::new("batch-state-nearly-full", Vec::new(), description, remedy)
    };
    Vec::from_iter(
        facts.nearly_full("phalanx_batch_state_bytes", "phalanx_batch_state_capacity_bytes").map(finding),
    )
}

pub(super) fn shared_limits(facts: &Facts) -> Vec<Finding> {
    let finding = |(limit, subject, remedy): (&str, &str, &str)| {
        let (user, ratio) = facts.shared_usage(limit).filter(|(_, ratio)| *ratio > WARNING_RATIO)?;
        let description = format!(
            "The limit on {subject} is {:.0}% used. The largest user is {user}, who is refused first at 100%.",
            ratio * 100.0
        );
        Some(Finding::new("shared-limit-nearly-reached", vec![limit.to_owned()], description, remedy))
    };
    SHARED_LIMITS.into_iter().filter_map(finding).collect()
}

pub(super) fn mqtt_log(facts: &Facts) -> Vec<Finding> {
    let Some(percent) = facts.mqtt_log_usage() else { return Vec::new() };
    let (clients, queues) = largest(&facts.mqtt_queues, "queues");
    let description = format!(
        "Messages for persistent MQTT sessions take {percent:.0}% of their space. From 88%, offline sessions with long \
         queues lose their oldest messages, and messages for slow clients are refused.{queues}"
    );
    let remedy = "Reconnect those clients, delete abandoned sessions with `phalanx mqtt kick`, or raise `state-quota`.";
    vec![Finding::new("mqtt-log-nearly-full", clients, description, remedy)]
}
