//! Collects the metrics that every node has: its machine, its tasks and its links.

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Role, TransportKind, Usage};
use phalanx_jobs::{Spawn, TaskState};

use super::families::Families;
use super::names;
use crate::peering::discovery::DiscoveryView;
use crate::peering::node::Node;

/// Adds the node's version, readiness, store, thread and operator metrics.
pub(super) fn collect_node(families: &mut Families, node: &Node, is_ready: bool) {
    let role = if node.is_control() { "control" } else { "worker" };
    families.count(names::BUILD_INFO, &[env!("CARGO_PKG_VERSION"), role], 1);
    families.count(names::READY, &[], is_ready.into());
    families.number(names::START_TIME, &[], node.boot.generation.unix_ms() as f64 / 1_000.0);
    families.count(names::STORE_ERRORS, &[], node.storing.errors());
    let threads = node.spawn.threads();
    families.count(names::RELIEFS, &[], threads.reliefs);
    families.count(names::THREADS_SPARE, &[], threads.spare);
    families.count(names::WORK_WAITING, &[], threads.waiting);
    families.count(names::OPERATORS, &[], node.operator_counts.connected());
    for (name, budget) in node.operator_counts.budgets() {
        let (limit, holdings) = budget.holdings();
        families.shared_limit(name, limit, holdings.values().sum(), holdings.into_iter());
    }
    let (audit_errors, is_audit_failing) = node.operator_counts.audit_errors();
    families.count(names::AUDIT_WRITE_ERRORS, &[], audit_errors);
    families.count(names::AUDIT_LOG_FAILING, &[], is_audit_failing.into());
    for (listener, unix_seconds) in node.operator_counts.certificate_expiries() {
        families.count(names::TLS_EXPIRY, &[listener], unix_seconds);
    }
    for ((action, result), count) in node.operator_counts.actions() {
        families.count(names::OPERATOR_ACTIONS, &[action, result], count);
    }
}

/// Adds the metrics of the node's local worker.
pub(super) fn collect_worker(families: &mut Families) {
    let counts = families.worker.clone();
    for (class, durations) in &counts.handlers {
        families.durations(names::HANDLERS, &[class], durations);
    }
    for state in [TaskState::Starting, TaskState::Running, TaskState::Stopping] {
        let tasks = counts.tasks.get(&state).copied().unwrap_or_default();
        families.count(names::TASKS, &[state.as_str()], tasks);
    }
    for ((class, end), durations) in &counts.ended_tasks {
        families.durations(names::TASK_DURATIONS, &[class, end.as_str()], durations);
    }
    families.count(names::EVENTS_EMITTED, &[], counts.events_emitted);
    families.count(names::EVENTS_LOST, &[], counts.events_lost);
    families.count(names::OUTBOX_BYTES, &[], counts.outbox_bytes);
    for (direction, transfers) in [("in", counts.transfers_in), ("out", counts.transfers_out)] {
        families.count(names::TRANSFERS, &[direction, "done"], transfers.done);
        families.count(names::TRANSFERS, &[direction, "failed"], transfers.failed);
        families.count(names::TRANSFER_BYTES, &[direction], transfers.bytes);
    }
    let Usage { memory_percent, cpu_percent, load_percent, disk_percent } = counts.usage;
    for (resource, percent) in
        [("memory", memory_percent), ("cpu", cpu_percent), ("load", load_percent), ("disk", disk_percent)]
    {
        if let Some(percent) = percent {
            families.number(names::USAGE, &[resource], f64::from(percent) / 100.0);
        }
    }
}

/// Adds the metrics of the node's links and discovery.
pub(super) fn collect_links(families: &mut Families, node: &Node, discovery: &DiscoveryView) {
    let mut links: SortedMap<(TransportKind, Role), u64> = SortedMap::new();
    for transport in TransportKind::ALL {
        links.extend([Role::Control, Role::Worker].map(|role| ((transport, role), 0)));
    }
    for link in node.links.lock().iter().filter(|link| !link.is_closed()) {
        let peer = link.peer();
        if let Some(transport) = link.transport() {
            *links.entry((transport, peer.role)).or_default() += 1;
        }
        if peer.role == Role::Control {
            families.number(names::ROUND_TRIP, &[peer.boot.node.as_str()], link.round_trip().as_secs_f64());
        }
    }
    for ((transport, role), count) in links {
        families.count(names::LINKS, &[transport.as_str(), &role.to_string()], count);
    }
    families.count(names::HANDSHAKES_WAITING, &[], node.endpoint.handshakes() as u64);
    let counts = node.links.counts();
    let tallies = [
        (names::LINKS_LOST, &counts.lost),
        (names::DIALS, &counts.dialled),
        (names::HANDSHAKES_REFUSED, &counts.refused),
    ];
    for (name, tally) in tallies {
        for (label, count) in tally.read() {
            families.count(name, &[label], count);
        }
    }
    // Several strategies may have the same name, so their results are merged.
    let mut strategies: SortedMap<&str, (u64, bool)> = SortedMap::new();
    for strategy in &discovery.strategies {
        let (found, has_failed) = strategies.entry(strategy.name).or_default();
        *found += strategy.found as u64;
        *has_failed |= strategy.error.is_some();
    }
    for (strategy, (found, has_failed)) in strategies {
        families.count(names::DISCOVERY_FOUND, &[strategy], found);
        families.count(names::DISCOVERY_FAILED, &[strategy], has_failed.into());
    }
}
