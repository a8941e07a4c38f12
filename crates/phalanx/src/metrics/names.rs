//! The single list of metric definitions. The families that nodes export, the reference in
//! `docs/reference/metrics.md` and the tests all derive from it.
//!
//! To add a metric, add a line here and one where it is collected.

use super::families::MetricKind;

/// The definition of a metric family.
#[derive(Debug)]
pub(super) struct Definition {
    pub(super) name: &'static str,
    pub(super) kind: MetricKind,
    pub(super) labels: &'static [&'static str],
    pub(super) nodes: Nodes,
    pub(super) help: &'static str,
}

/// The kinds of node that export a metric: all nodes, or only control nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nodes {
    All,
    Control,
}

macro_rules! definitions {
    ($($constant:ident $name:literal $kind:ident $nodes:ident [$($label:literal)*] $help:literal)*) => {
        $(pub(super) const $constant: &str = $name;)*

        /// The definitions of all metrics.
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
    // All nodes.
    BUILD_INFO "phalanx_build_info" Gauge All ["version" "role"] "Always 1, labelled with the node's version and role."
    READY "phalanx_ready" Gauge All [] "1 while the node is ready to serve."
    START_TIME "phalanx_start_time_seconds" Gauge All [] "The node's start time, in seconds since the Unix epoch."
    USAGE "phalanx_usage_ratio" Gauge All ["resource"] "The machine's resource utilization, from 0 to 1."
    STORE_ERRORS "phalanx_store_errors_total" Counter All [] "Failed writes to the node's store."
    RELIEFS "phalanx_reliefs_total" Counter All []
        "Times a handler blocked the framework's thread and a relief thread took over."
    THREADS_SPARE "phalanx_user_threads_spare" Gauge All [] "Extra threads that are running because handlers block the regular ones."
    WORK_WAITING "phalanx_user_work_waiting" Gauge All [] "Handler invocations that are waiting for a thread."

    // Requests and tasks.
    HANDLERS "phalanx_handler_duration_seconds" Histogram All ["class"] "The duration of request handlers."
    TASKS "phalanx_tasks" Gauge All ["state"] "Tasks on this node that have not ended."
    TASK_DURATIONS "phalanx_task_duration_seconds" Histogram All ["class" "end"] "The run time of tasks that have ended."
    EVENTS_EMITTED "phalanx_events_emitted_total" Counter All [] "Events emitted by tasks."
    EVENTS_LOST "phalanx_events_lost_total" Counter All []
        "Task events dropped because the outbox filled up before a control node received them."
    OUTBOX_BYTES "phalanx_outbox_bytes" Gauge All [] "The size of the task events that no control node has acknowledged yet."
    TRANSFERS "phalanx_transfers_total" Counter All ["direction" "result"] "Transfers to and from tasks."
    TRANSFER_BYTES "phalanx_transfer_bytes_total" Counter All ["direction"] "Bytes of completed transfers."

    // Links.
    LINKS "phalanx_links" Gauge All ["transport" "role"] "Open links to other nodes, by transport and the peer's role."
    LINKS_LOST "phalanx_links_lost_total" Counter All ["reason"] "Links that have ended."
    DIALS "phalanx_dials_total" Counter All ["result"] "Dials of other nodes, by result."
    ROUND_TRIP "phalanx_peer_round_trip_seconds" Gauge All ["peer"]
        "The round-trip time to each linked control node."
    DISCOVERY_FOUND "phalanx_discovery_found" Gauge All ["strategy"] "Addresses found by each discovery strategy's last successful lookup."
    DISCOVERY_FAILED "phalanx_discovery_failed" Gauge All ["strategy"] "1 while a discovery strategy is failing."
    HANDSHAKES_REFUSED "phalanx_handshakes_refused_total" Counter Control ["reason"]
        "Incoming handshakes from nodes and operators that failed or were refused."
    HANDSHAKES_WAITING "phalanx_handshakes_waiting" Gauge Control [] "Incoming handshakes in progress."

    // Calls.
    CALLS "phalanx_calls_total" Counter Control ["class" "kind" "outcome"]
        "Calls to the workers that this control node hosts. Each call is counted once in the cluster."
    CALL_DURATIONS "phalanx_call_duration_seconds" Histogram Control ["class" "kind"]
        "The round-trip time of calls from this control node to the workers that it hosts."
    CALLS_IN_FLIGHT "phalanx_calls_in_flight" Gauge Control [] "Calls in flight to the workers that this control node hosts."
    CALL_FAILURES "phalanx_call_failures_total" Counter Control ["reason"]
        "Calls made at this control node that got no response."
    CALL_REPEATS "phalanx_call_repeats_total" Counter Control [] "Retries of calls made at this control node."
    LOOKUPS "phalanx_worker_lookups_total" Counter Control []
        "Queries to other control nodes about whether they host a worker."
    EVENT_HANDLERS "phalanx_event_handler_duration_seconds" Histogram Control ["class"]
        "The duration of event handlers, per batch of events."
    REDELIVERED "phalanx_events_redelivered_total" Counter Control []
        "Duplicate task events that were dropped after a lost link or a worker's move."

    // Workers.
    WORKERS "phalanx_workers" Gauge Control ["status"] "Workers that this control node hosts, including its local worker."
    WORKERS_MISSING "phalanx_workers_missing" Gauge Control []
        "Workers in the cluster that disconnected unexpectedly and have not returned. Every control \
         node reports the same number."
    HANDOVERS "phalanx_handovers_total" Counter Control ["result"] "Handovers of workers to another control node, by result."
    HANDOVER_DURATIONS "phalanx_handover_duration_seconds" Histogram Control [] "The duration of successful worker handovers."
    HANDOVERS_WAITING "phalanx_handovers_waiting" Gauge Control [] "Workers that are waiting for a handover to another control node."
    PARTITIONS "phalanx_partitions_owned" Gauge Control []
        "Ring partitions that this control node owns, out of 65,536."

    // Control nodes.
    MEMBERS "phalanx_members" Gauge Control ["liveness"] "Control nodes by liveness, as this node sees them."
    MAJORITY "phalanx_majority" Gauge Control [] "1 while this control node sees a majority of the control nodes."
    SUSPICIONS "phalanx_suspicions_total" Counter Control [] "Times this node suspected another control node of failure."
    SELF_DOUBT "phalanx_self_doubt" Gauge Control []
        "How much this control node distrusts its own failure detection, from 0 (healthy) to 7."
    METADATA_RECORDS "phalanx_metadata_records" Gauge Control [] "Records in the metadata that all control nodes share."
    METADATA_BYTES "phalanx_metadata_bytes" Gauge Control [] "The memory used by the shared metadata."
    METADATA_REFUSED "phalanx_metadata_refused_total" Counter Control []
        "Metadata records from other control nodes that this node rejected."
    CLOCK_AHEAD "phalanx_clock_ahead_seconds" Gauge Control []
        "How far this node's clock is ahead of the other control nodes' clocks, or 0 if that is less \
         than ten minutes."

    // Jobs.
    JOBS "phalanx_jobs" Gauge Control ["status"] "Jobs that this control node supervises."
    JOB_TASKS "phalanx_job_tasks" Gauge Control ["name" "state"] "Instances of each job that this control node supervises, by state."
    JOB_TASKS_WANTED "phalanx_job_tasks_wanted" Gauge Control ["name"]
        "The desired number of instances of each supervised job. For a per-node job, this is the number \
         of matching nodes."
    JOB_ATTEMPTS "phalanx_job_attempts_total" Counter Control [] "Attempts started for job instances."

    // Topics and MQTT clients.
    TOPIC_FILTERS "phalanx_topic_filters" Gauge Control [] "Topic filters with subscribers at this control node."
    TOPIC_RETAINED "phalanx_topic_retained_messages" Gauge Control [] "Retained messages that this control node holds."
    TOPIC_RETAINED_BYTES "phalanx_topic_retained_bytes" Gauge Control [] "The memory used by retained messages."
    TOPIC_OUTBOX_BYTES "phalanx_topic_outbox_bytes" Gauge Control [] "The size of the messages that are queued for other control nodes."
    TOPIC_MESSAGES "phalanx_topic_messages_total" Counter Control ["way"]
        "Messages published at this control node, forwarded to other control nodes, or received from them."
    TOPIC_LOST "phalanx_topic_messages_lost_total" Counter Control ["reason"]
        "Messages that did not reach a subscriber or could not be retained."
    MQTT_CLIENTS "phalanx_mqtt_clients" Gauge Control ["state"] "MQTT clients of this control node."
    MQTT_MESSAGES "phalanx_mqtt_messages_total" Counter Control ["direction"] "Messages received from and sent to MQTT clients."
    MQTT_DROPPED "phalanx_mqtt_messages_dropped_total" Counter Control ["reason"]
        "Messages to or from MQTT clients that were dropped or rejected."
    MQTT_CLOSED "phalanx_mqtt_connections_closed_total" Counter Control ["reason"]
        "MQTT connections that this control node closed."
    MQTT_MOVED "phalanx_mqtt_sessions_moved_total" Counter Control []
        "MQTT sessions that moved here from other control nodes."

    // Replicated object storage.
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
        "Entries, including tombstones, in each set that this control node coordinates."
    DATA_BYTES "phalanx_data_bytes" Gauge Control ["set"] "The disk space used by all replicas of each set that this control node coordinates."
    DATA_PARTS_SHORT "phalanx_data_parts_short" Gauge Control ["set"]
        "Shards of each set, out of 64, with fewer replicas than configured, because a worker is \
         unreachable or a replica is still filling."
    DATA_PARTS_WITHOUT_ROOM "phalanx_data_parts_without_room" Gauge Control ["set"]
        "Under-replicated shards for which no other worker has capacity."
    DATA_SHARDS_UNAVAILABLE "phalanx_data_shards_unavailable" Gauge Control ["set"]
        "Shards without a read quorum, because too many of their replicas are unreachable or filling."
    DATA_REPLICAS_FILLING "phalanx_data_replicas_filling" Gauge Control ["set"]
        "Replicas that are new or have lost their data, and do not count for a read quorum yet."
    DATA_REPAIRED "phalanx_data_entries_repaired_total" Counter Control []
        "Entries copied between replicas, to repair missed writes or fill new replicas."

    // Operators.
    OPERATORS "phalanx_operators" Gauge All [] "Connected operators."
    OPERATOR_ACTIONS "phalanx_operator_actions_total" Counter All ["action" "result"] "Changes requested by operators, by action and result."
}
