//! The definitions of the kernel's metrics. Each service defines its own in the same way. The families that
//! nodes export and the reference in `docs/reference/metrics.md` derive from these definitions.
//!
//! To add a metric, add a line here and one where it is collected.

crate::metric_definitions! {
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

    // The standard metrics of a process, under the names that all Prometheus client libraries use.
    PROCESS_CPU "process_cpu_seconds_total" Counter All [] "The user and system CPU time of the node's process."
    PROCESS_RESIDENT_MEMORY "process_resident_memory_bytes" Gauge All [] "The resident memory of the node's process."
    PROCESS_VIRTUAL_MEMORY "process_virtual_memory_bytes" Gauge All [] "The virtual memory of the node's process."
    PROCESS_OPEN_FDS "process_open_fds" Gauge All [] "Open file descriptors."
    PROCESS_MAX_FDS "process_max_fds" Gauge All [] "The limit on open file descriptors."
    PROCESS_THREADS "process_threads" Gauge All [] "Threads in the node's process."
    PROCESS_START_TIME "process_start_time_seconds" Gauge All [] "The start time of the node's process, in seconds since the Unix epoch."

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

    // Workers.
    WORKERS "phalanx_workers" Gauge Control ["status"] "Workers that this control node hosts, including its local worker."
    HANDOVERS "phalanx_handovers_total" Counter Control ["result"] "Handovers of workers to another control node, by result."
    HANDOVER_DURATIONS "phalanx_handover_duration_seconds" Histogram Control [] "The duration of successful worker handovers."
    HANDOVERS_WAITING "phalanx_handovers_waiting" Gauge Control [] "Workers that are waiting for a handover to another control node."
    PARTITIONS "phalanx_partitions_owned" Gauge Control []
        "Ring partitions that this control node owns, out of 65,536."

    // Control nodes.
    MEMBERS "phalanx_members" Gauge Control ["liveness"] "Control nodes by liveness, as this node sees them."
    MAJORITY "phalanx_majority" Gauge Control [] "1 while this control node sees a majority of the control nodes."
    SELF_DOUBT "phalanx_self_doubt" Gauge Control []
        "How much this control node distrusts its own failure detection, from 0 (healthy) to 7."
    METADATA_RECORDS "phalanx_metadata_records" Gauge Control [] "Records in the metadata that all control nodes share."
    METADATA_BYTES "phalanx_metadata_bytes" Gauge Control [] "The memory used by the shared metadata."
    METADATA_REFUSED "phalanx_metadata_refused_total" Counter Control []
        "Metadata records from other control nodes that this node rejected."
    CLOCK_AHEAD "phalanx_clock_ahead_seconds" Gauge Control []
        "How far this node's clock is ahead of the other control nodes' clocks, or 0 if that is less \
         than ten minutes."

    // The cluster state.
    STATE_MODE "phalanx_state_mode" Gauge Control ["mode"]
        "1 for the mode of the cluster state on this node (unformed, single-voter or quorum), and 0 for the others."
    STATE_HAS_LEADER "phalanx_state_has_leader" Gauge Control []
        "1 while this node is in contact with a leader of the cluster state. An unformed state has none."
    STATE_IS_LEADER "phalanx_state_is_leader" Gauge Control [] "1 while this node is the leader of the cluster state."
    STATE_VOTERS "phalanx_state_voters" Gauge Control [] "Voters in this node's group."
    STATE_VOTER_UNREACHABLE "phalanx_state_voter_unreachable" Gauge Control ["peer"]
        "For each voter, 1 while this node cannot reach it."
    STATE_BYTES "phalanx_state_bytes" Gauge Control []
        "The size of this node's replica of the cluster state, as counted toward the quota."
    STATE_QUOTA "phalanx_state_quota_bytes" Gauge Control []
        "The quota of the cluster state that applies while this node is the leader."
    DISK_RESERVE "phalanx_disk_reserve_in_use" Gauge Control []
        "1 while the disk of the data directory is full, except for the reserve for elections and deletions."
    STATE_CONFLICTS "phalanx_state_conflicts" Gauge Control []
        "Values that lost a merge of the cluster state, and are kept for review."
    STATE_STORAGE_FAILING "phalanx_state_storage_failing" Gauge Control []
        "1 while this node cannot use its replica of the cluster state."
    STATE_RIVALS "phalanx_state_rivals" Gauge Control []
        "Live control nodes that belong to a rival group, with a cluster state of its own."
    STATE_STRICT "phalanx_state_strict" Gauge Control [] "1 if this node belongs to a strict cluster."
    STATE_BLOCKED "phalanx_state_blocked" Gauge Control ["reason"]
        "1 while this node serves no reads and writes for this reason (no-state, rivals or too-few-voters)."
    STATE_ROUND_TRIP "phalanx_state_slow_round_trip_seconds" Gauge Control []
        "The round-trip time to a majority of the voters when it was last measured, or 0 if that was below 0.4 seconds."

    // Operators.
    OPERATORS "phalanx_operators" Gauge All [] "Connected operators."
    OPERATOR_ACTIONS "phalanx_operator_actions_total" Counter All ["action" "result"] "Changes requested by operators, by action and result."
    SHARED_LIMIT "phalanx_shared_limit_ratio" Gauge All ["limit" "user"]
        "The usage of each limit that users share and that is at least half used. `user` holds the largest part."
    AUDIT_WRITE_ERRORS "phalanx_audit_write_errors_total" Counter All [] "Entries that could not be written to the audit log."
    AUDIT_LOG_FAILING "phalanx_audit_log_failing" Gauge All [] "1 if the latest write to the audit log has failed."
    TLS_EXPIRY "phalanx_tls_certificate_expiry_time_seconds" Gauge Control ["listener"]
        "The Unix time at which the certificate of an agent's `http` or `mqtt` listeners expires."
}
