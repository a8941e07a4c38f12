//! The one list of metrics: from it come what nodes tell, the reference in `docs/reference/metrics.md` and the tests.
//!
//! A new metric is a line here, and one where it is told.

use super::families::MetricKind;

/// A family of metrics.
#[derive(Debug)]
pub(super) struct Definition {
    pub(super) name: &'static str,
    pub(super) kind: MetricKind,
    pub(super) labels: &'static [&'static str],
    pub(super) nodes: Nodes,
    pub(super) help: &'static str,
}

/// Which nodes tell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nodes {
    All,
    Control,
}

macro_rules! definitions {
    ($($constant:ident $name:literal $kind:ident $nodes:ident [$($label:literal)*] $help:literal)*) => {
        $(pub(super) const $constant: &str = $name;)*

        /// All of them.
        pub(super) const DEFINITIONS: &[Definition] = &[$(Definition {
            name: $constant,
            kind: MetricKind::$kind,
            labels: &[$($label),*],
            nodes: Nodes::$nodes,
            help: $help,
        }),*];
    };
}

definitions! {
    // Each node.
    BUILD_INFO "phalanx_build_info" Gauge All ["version" "role"] "1, with the version and the role of the node."
    READY "phalanx_ready" Gauge All [] "1 while the node serves."
    START_TIME "phalanx_start_time_seconds" Gauge All [] "When the node started, since the Unix epoch."
    USAGE "phalanx_usage_ratio" Gauge All ["resource"] "How full the machine is, from 0 to 1."
    STORE_ERRORS "phalanx_store_errors_total" Counter All [] "Writes to the store of the node that failed."
    RELIEFS "phalanx_reliefs_total" Counter All []
        "How often a handler held up the thread of the framework, so that another thread took its place."
    THREADS_SPARE "phalanx_user_threads_spare" Gauge All [] "Spare threads that run since handlers block the others."
    WORK_WAITING "phalanx_user_work_waiting" Gauge All [] "Calls of handlers that wait for a thread."

    // Work at a node.
    HANDLERS "phalanx_handler_duration_seconds" Histogram All ["class"] "How long handlers of requests took."
    TASKS "phalanx_tasks" Gauge All ["state"] "Tasks of the node that have not ended."
    TASK_DURATIONS "phalanx_task_duration_seconds" Histogram All ["class" "end"] "How long tasks ran that have ended."
    EVENTS_EMITTED "phalanx_events_emitted_total" Counter All [] "Events that tasks have told."
    EVENTS_LOST "phalanx_events_lost_total" Counter All []
        "Events of tasks that found no room before a control node had them."
    OUTBOX_BYTES "phalanx_outbox_bytes" Gauge All [] "What events take that no control node has acknowledged yet."
    TRANSFERS "phalanx_transfers_total" Counter All ["direction" "result"] "Transfers into tasks and from them."
    TRANSFER_BYTES "phalanx_transfer_bytes_total" Counter All ["direction"] "Bytes of the transfers that arrived whole."

    // Links.
    LINKS "phalanx_links" Gauge All ["transport" "role"] "Links to other nodes, by the role of these."
    LINKS_LOST "phalanx_links_lost_total" Counter All ["reason"] "Links that have ended."
    DIALS "phalanx_dials_total" Counter All ["result"] "What came of dialling other nodes."
    ROUND_TRIP "phalanx_peer_round_trip_seconds" Gauge All ["peer"]
        "How long a packet takes to a control node and back."
    DISCOVERY_FOUND "phalanx_discovery_found" Gauge All ["strategy"] "Addresses that a strategy of discovery found last."
    DISCOVERY_FAILED "phalanx_discovery_failed" Gauge All ["strategy"] "1 while a strategy of discovery fails."
    HANDSHAKES_REFUSED "phalanx_handshakes_refused_total" Counter Control ["reason"]
        "Nodes and operators that dialled this node and got no link."
    HANDSHAKES_WAITING "phalanx_handshakes_waiting" Gauge Control [] "Nodes that have dialled this one and have no link yet."

    // Calls.
    CALLS "phalanx_calls_total" Counter Control ["class" "kind" "outcome"]
        "Calls to the workers that this control node hosts: in the whole cluster each call counts once."
    CALL_DURATIONS "phalanx_call_duration_seconds" Histogram Control ["class" "kind"]
        "How long these calls took, from the control node to the worker and back."
    CALLS_IN_FLIGHT "phalanx_calls_in_flight" Gauge Control [] "Those of these calls that are under way."
    CALL_FAILURES "phalanx_call_failures_total" Counter Control ["reason"]
        "Calls that programs made at this control node and that got no answer."
    CALL_REPEATS "phalanx_call_repeats_total" Counter Control [] "How often this control node asked such a call again."
    LOOKUPS "phalanx_worker_lookups_total" Counter Control []
        "How often this control node asked another one whether it hosts a worker."
    EVENT_HANDLERS "phalanx_event_handler_duration_seconds" Histogram Control ["class"]
        "How long handlers took for the events that they were given together."
    REDELIVERED "phalanx_events_redelivered_total" Counter Control []
        "Events that came twice, after a lost link or a move, and were dropped."

    // Workers.
    WORKERS "phalanx_workers" Gauge Control ["status"] "Workers that this control node hosts, its own one among them."
    WORKERS_MISSING "phalanx_workers_missing" Gauge Control []
        "Workers of the whole cluster that went without a word and are not back: each control node tells the same."
    HANDOVERS "phalanx_handovers_total" Counter Control ["result"] "Workers that were to go to another control node."
    HANDOVER_DURATIONS "phalanx_handover_duration_seconds" Histogram Control [] "How long these took that went."
    HANDOVERS_WAITING "phalanx_handovers_waiting" Gauge Control [] "Workers that wait to go to another control node."
    PARTITIONS "phalanx_partitions_owned" Gauge Control []
        "The share of this control node, of 65,536 partitions of the workers."

    // Control nodes.
    MEMBERS "phalanx_members" Gauge Control ["liveness"] "Control nodes, as this one sees them."
    MAJORITY "phalanx_majority" Gauge Control [] "1 while this control node sees more than half of them."
    SUSPICIONS "phalanx_suspicions_total" Counter Control [] "How often a control node did not answer this one."
    SELF_DOUBT "phalanx_self_doubt" Gauge Control []
        "How far this control node doubts its own judgement of others: 0 while it is well, 7 at most."
    METADATA_RECORDS "phalanx_metadata_records" Gauge Control [] "Records of what all control nodes know."
    METADATA_BYTES "phalanx_metadata_bytes" Gauge Control [] "What they take in memory."
    METADATA_REFUSED "phalanx_metadata_refused_total" Counter Control []
        "Records of other control nodes that this one did not take."
    CLOCK_AHEAD "phalanx_clock_ahead_seconds" Gauge Control []
        "How far the clock is ahead of the other control nodes' clocks, where that is ten minutes or more; else 0."

    // Jobs.
    JOBS "phalanx_jobs" Gauge Control ["status"] "Jobs that this control node supervises."
    JOB_TASKS "phalanx_job_tasks" Gauge Control ["name" "state"] "Instances of each of these jobs."
    JOB_TASKS_WANTED "phalanx_job_tasks_wanted" Gauge Control ["name"]
        "How many instances each of these jobs is to have; a job on each node has as many as there are nodes for it."
    JOB_ATTEMPTS "phalanx_job_attempts_total" Counter Control [] "Starts of instances."

    // Topics and MQTT clients.
    TOPIC_FILTERS "phalanx_topic_filters" Gauge Control [] "Filters with subscribers at this control node."
    TOPIC_RETAINED "phalanx_topic_retained_messages" Gauge Control [] "Retained messages that this control node knows."
    TOPIC_RETAINED_BYTES "phalanx_topic_retained_bytes" Gauge Control [] "What they take in memory."
    TOPIC_OUTBOX_BYTES "phalanx_topic_outbox_bytes" Gauge Control [] "Messages that wait for other control nodes, in bytes."
    TOPIC_MESSAGES "phalanx_topic_messages_total" Counter Control ["way"]
        "Messages that were published here, given to other control nodes, or had from them."
    TOPIC_LOST "phalanx_topic_messages_lost_total" Counter Control ["reason"]
        "Messages that subscribers did not get, and messages that were to be retained and are not."
    MQTT_CLIENTS "phalanx_mqtt_clients" Gauge Control ["state"] "MQTT clients of this control node."
    MQTT_MESSAGES "phalanx_mqtt_messages_total" Counter Control ["direction"] "Messages from MQTT clients and to them."
    MQTT_DROPPED "phalanx_mqtt_messages_dropped_total" Counter Control ["reason"]
        "Messages that an MQTT client did not get, or could not publish."
    MQTT_CLOSED "phalanx_mqtt_connections_closed_total" Counter Control ["reason"]
        "Connections of MQTT clients that this control node has closed."
    MQTT_MOVED "phalanx_mqtt_sessions_moved_total" Counter Control []
        "Sessions of MQTT clients that came from other control nodes."

    // Data with copies.
    DATA_DAMAGED "phalanx_data_damaged_objects" Gauge All []
        "Objects whose replica on this node is damaged and waits for repair."
    DATA_DAMAGE_FOUND "phalanx_data_damage_found_total" Counter All []
        "Damaged replicas of objects that reads and scrubs have found on this node."
    DATA_INDEX_LOST "phalanx_data_index_lost" Gauge All []
        "1 from the loss of this node's data index until `data scrub --acknowledge`."
    DATA_STORE_FULL "phalanx_data_store_full" Gauge All []
        "1 while this node's data store has less than 5% of its capacity left."
    DATA_STORE_UNAVAILABLE "phalanx_data_store_unavailable" Gauge All []
        "1 while this node's data index is being checked, rebuilt or compacted, or cannot be opened."
    DATA_ENTRIES "phalanx_data_entries" Gauge Control ["set"]
        "Names that each set knows, removed ones among them, for the sets that this control node keeps."
    DATA_BYTES "phalanx_data_bytes" Gauge Control ["set"] "What all copies of each of these sets take on the disks of the workers."
    DATA_PARTS_SHORT "phalanx_data_parts_short" Gauge Control ["set"]
        "Parts of each of these sets, of 64, with fewer copies than were asked for: a worker is away, or its copy is not filled yet."
    DATA_PARTS_WITHOUT_ROOM "phalanx_data_parts_without_room" Gauge Control ["set"]
        "Those of these parts that no other worker can take."
    DATA_SHARDS_UNAVAILABLE "phalanx_data_shards_unavailable" Gauge Control ["set"]
        "Shards without a read quorum, because too many of their replicas are unreachable or filling."
    DATA_REPLICAS_FILLING "phalanx_data_replicas_filling" Gauge Control ["set"]
        "Replicas that are new or have lost their data, and do not count for a read quorum yet."
    DATA_REPAIRED "phalanx_data_entries_repaired_total" Counter Control []
        "Entries that copies have got from other ones: what they had missed, and all of a new copy."

    // Operators.
    OPERATORS "phalanx_operators" Gauge All [] "Operators that are connected."
    OPERATOR_ACTIONS "phalanx_operator_actions_total" Counter All ["action" "result"] "What operators have changed."
}
