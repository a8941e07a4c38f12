//! Collects the metrics that only control nodes have: calls, workers, membership, jobs, data sets and topics.

use std::collections::BTreeMap;

use phalanx_base::{NodeId, NodeStatus, Role};
use phalanx_jobs::ControlCounts;
use phalanx_membership::Liveness;
use phalanx_supervision::{InstanceState, JobState};

use super::families::Families;
use super::names;
use crate::control::Handles;
use crate::data::RepairStats;
use crate::jobs::{Job, is_supervised_by};
use crate::topics::TopicsStatus;

/// The maximum number of jobs with their own series. The rest are summed under the name `other`.
const JOBS_MAX: usize = 1_000;

/// Adds the metrics of the calls that pass through this node, and of the workers that it hosts.
pub(super) fn collect_calls(families: &mut Families, counts: &ControlCounts) {
    for ((kind, class), calls) in &counts.calls {
        for (outcome, count) in [
            ("done", calls.done),
            ("failed", calls.failed),
            ("aborted", calls.aborted),
            ("not_executed", calls.not_executed),
            ("unknown", calls.unknown),
        ] {
            families.count(names::CALLS, &[class, kind, outcome], count);
        }
        families.durations(names::CALL_DURATIONS, &[class, kind], &calls.durations);
    }
    families.count(names::CALLS_IN_FLIGHT, &[], counts.calls_in_flight);
    for (reason, count) in &counts.failures {
        families.count(names::CALL_FAILURES, &[reason], *count);
    }
    families.count(names::CALL_REPEATS, &[], counts.repeats);
    families.count(names::LOOKUPS, &[], counts.lookups);
    for (class, durations) in &counts.event_handlers {
        families.durations(names::EVENT_HANDLERS, &[class], durations);
    }
    for status in [NodeStatus::Ready, NodeStatus::Standby, NodeStatus::Stopping, NodeStatus::Stopped] {
        let workers = counts.workers.get(&status).copied().unwrap_or_default();
        families.count(names::WORKERS, &[&status.to_string()], workers);
    }
    families.count(names::HANDOVERS, &["given"], counts.handovers.given);
    families.count(names::HANDOVERS, &["failed"], counts.handovers.failed);
    families.count(names::HANDOVERS_WAITING, &[], counts.handovers.waiting);
    families.durations(names::HANDOVER_DURATIONS, &[], &counts.handovers.durations);
}

/// Adds the metrics of membership and of the shared metadata, as this node sees them.
pub(super) async fn collect_cluster(families: &mut Families, handles: &Handles, me: &NodeId) {
    let view = handles.membership.view().borrow().clone();
    for (label, liveness) in [
        ("alive", Liveness::Alive),
        ("suspect", Liveness::Suspect),
        ("down", Liveness::Down),
        ("left", Liveness::Left),
    ] {
        let has_liveness = |member: &&phalanx_membership::MemberView| {
            member.liveness == liveness && member.role == Role::Control
        };
        families.count(names::MEMBERS, &[label], view.members.iter().filter(has_liveness).count() as u64);
    }
    families.count(names::MAJORITY, &[], view.majority.into());
    families.count(names::SELF_DOUBT, &[], handles.membership.self_doubt().into());
    let events = handles.log.counts();
    families.count(names::SUSPICIONS, &[], events.suspicions);
    families.count(names::REDELIVERED, &[], events.redelivered);
    families.count(names::JOB_ATTEMPTS, &[], events.attempts);
    let share = handles.ownership.borrow().placement().share(me);
    families.count(names::PARTITIONS, &[], share as u64);
    families.count(names::WORKERS_MISSING, &[], handles.missing.table().list().len() as u64);
    let metadata = handles.metadata.status().await;
    families.count(names::METADATA_RECORDS, &[], metadata.records as u64);
    families.count(names::METADATA_BYTES, &[], metadata.bytes as u64);
    families.count(names::METADATA_REFUSED, &[], metadata.parts_refused + metadata.records_without_room);
    let ahead = handles.metadata.sync_state().borrow().clock_ahead_minutes.unwrap_or_default();
    families.number(names::CLOCK_AHEAD, &[], ahead as f64 * 60.0);
}

/// Adds the metrics of the jobs that this node supervises, so that each job is counted once in the cluster.
pub(super) async fn collect_jobs(families: &mut Families, handles: &Handles, me: &NodeId) {
    let ownership = handles.ownership.borrow().clone();
    let mut jobs = handles.jobs.list().await;
    jobs.retain(|job| is_supervised_by(&job.spec.name, &ownership, me));
    let mut states = Vec::new();
    for job in &jobs {
        states.push(handles.jobs.state(job).await);
    }
    for state in JOB_STATES {
        families.count(
            names::JOBS,
            &[state.as_str()],
            states.iter().filter(|own| **own == state).count() as u64,
        );
    }
    for (name, sums) in summed(&jobs) {
        families.count(names::JOB_TASKS_WANTED, &[name], sums.wanted);
        for (state, count) in sums.states {
            families.count(names::JOB_TASKS, &[name, &state.to_string()], count);
        }
    }
}

const JOB_STATES: [JobState; 11] = [
    JobState::Placing,
    JobState::Placed,
    JobState::Updating,
    JobState::Paused,
    JobState::Degraded,
    JobState::Failed,
    JobState::Complete,
    JobState::Stopping,
    JobState::Stopped,
    JobState::Removing,
    JobState::Unknown,
];

/// The instance counts of one job. Jobs that exceed the limit on metric series share one set of counts under
/// the name `other`.
struct Instances {
    wanted: u64,
    states: Vec<(InstanceState, u64)>,
}

/// The instance states that are reported as label values.
const STATES: [InstanceState; 9] = [
    InstanceState::Pending,
    InstanceState::Starting,
    InstanceState::Running,
    InstanceState::Stopping,
    InstanceState::Succeeded,
    InstanceState::Failed,
    InstanceState::Killed,
    InstanceState::Lost,
    InstanceState::Unknown,
];

fn summed(jobs: &[Job]) -> BTreeMap<&str, Instances> {
    let mut sums: BTreeMap<&str, Instances> = BTreeMap::new();
    for (number, job) in jobs.iter().enumerate() {
        let name = if number < JOBS_MAX { job.spec.name.as_str() } else { "other" };
        let none = || Instances { wanted: 0, states: STATES.map(|state| (state, 0)).to_vec() };
        let sum = sums.entry(name).or_insert_with(none);
        let per_node = || job.instances.iter().filter(|record| record.is_wanted(&job.spec)).count() as u64;
        sum.wanted += job.desired().map_or_else(per_node, u64::from);
        for (state, count) in &mut sum.states {
            *count += job.instances.iter().filter(|instance| instance.state == *state).count() as u64;
        }
    }
    sums
}

/// Adds the metrics of the sets that this node coordinates, so that each set is counted once in the cluster.
pub(super) fn collect_data(families: &mut Families, stats: &RepairStats) {
    for (set, tally) in &stats.sets {
        let set = [set.as_str()];
        families.count(names::DATA_ENTRIES, &set, tally.entries);
        families.count(names::DATA_BYTES, &set, tally.bytes);
        families.count(names::DATA_PARTS_SHORT, &set, tally.parts_short);
        families.count(names::DATA_PARTS_WITHOUT_ROOM, &set, tally.parts_without_room);
        families.count(names::DATA_SHARDS_UNAVAILABLE, &set, tally.shards_unavailable);
        families.count(names::DATA_REPLICAS_FILLING, &set, tally.replicas_filling);
    }
    families.count(names::DATA_REPAIRED, &[], stats.repaired);
}

/// Adds the metrics of topics and MQTT clients.
pub(super) fn collect_topics(families: &mut Families, status: &TopicsStatus) {
    let exchange = &status.exchange;
    families.count(names::TOPIC_FILTERS, &[], exchange.routes);
    families.count(names::TOPIC_RETAINED, &[], exchange.retained);
    families.count(names::TOPIC_RETAINED_BYTES, &[], exchange.retained_bytes);
    families.count(names::TOPIC_OUTBOX_BYTES, &[], exchange.outbox_bytes);
    for (direction, count) in [
        ("published", exchange.published),
        ("forwarded", exchange.forwarded),
        ("received", exchange.received),
    ] {
        families.count(names::TOPIC_MESSAGES, &[direction], count);
    }
    for (reason, count) in [
        ("not_forwarded", exchange.lost),
        ("slow_subscriber", status.missed),
        ("not_retained", exchange.not_retained),
    ] {
        families.count(names::TOPIC_LOST, &[reason], count);
    }
    let clients = &status.clients;
    let away = clients.clients.saturating_sub(clients.connected);
    families.count(names::MQTT_CLIENTS, &["connected"], clients.connected as u64);
    families.count(names::MQTT_CLIENTS, &["away"], away as u64);
    families.count(names::MQTT_MESSAGES, &["in"], clients.received);
    families.count(names::MQTT_MESSAGES, &["out"], clients.sent);
    for (reason, count) in [
        ("queue_full", clients.overflowed),
        ("away", clients.away),
        ("expired", clients.expired),
        ("too_large", clients.oversized),
        ("denied", clients.denied),
        ("refused", clients.refused),
    ] {
        families.count(names::MQTT_DROPPED, &[reason], count);
    }
    families.count(names::MQTT_CLOSED, &["taken_over"], clients.taken_over);
    families.count(names::MQTT_CLOSED, &["malformed"], clients.malformed);
    families.count(names::MQTT_MOVED, &[], clients.moved);
}
