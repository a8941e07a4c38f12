//! The rows that a run measures.

/// The rows of a run without `--row` or `--all`.
const DEFAULT: &[&str] = &[
    // Calls from ordinary tokio tasks
    "calls_cluster/tonic_rate",
    "calls_cluster/tonic_p50",
    "calls_cluster/nats_rate",
    "calls_cluster/nats_p50",
    "calls_direct/tonic_rate",
    "calls_forwarded/tonic_rate",
    "calls_client/tonic_rate",
    "calls_client_direct/tonic_rate",
    // Tasks with 1,000 workers
    "sessions_run",
    "sessions_run_1",
    // Transfers and storage
    "bulk_1gib/tls",
    "data_10k",
    // Cluster state
    "state_64",
    "state_1",
    "state_failover",
    // Batches and Python
    "batch_values",
    "batch_files",
    "batch_small",
    "batch_rerun",
    "batch_gap",
    "batch_cpu/hyperqueue",
    "batch_pool/dask",
    "batch_first",
    "batch_failover",
    "python_map/dask",
    "python_submit/dask",
    "python_array/dask",
    // Commands and jobs
    "exec_true/socket",
    "cp_50mb/upload",
    "supervise_tasks/cpu",
    "supervise_tasks/growth",
    "supervise_idle",
    // Large clusters
    "workers_10k/ready",
    "workers_10k/memory",
    "workers_10k/rest",
    "items_10k/busy",
    "items_10k/cpu",
    "kill_control/served",
    "kill_control/any_worker",
    // MQTT
    "mqtt_64/qos1/mosquitto",
    "mqtt_durable/qos1/mosquitto",
    "mqtt_durable/qos1_p50/mosquitto",
];

/// Returns the name prefixes of the rows to measure, given the values of `--row` and `--all`. An empty list
/// selects every row.
pub(crate) fn prefixes(rows: Vec<String>, all: bool) -> Vec<String> {
    match (all, rows.is_empty()) {
        (true, _) => Vec::new(),
        (false, true) => DEFAULT.iter().map(|&row| row.to_owned()).collect(),
        (false, false) => rows,
    }
}

/// Returns the first of `prefixes` with which none of `names` starts.
pub(crate) fn unmatched<'a>(prefixes: &'a [String], names: &[&str]) -> Option<&'a String> {
    prefixes.iter().find(|prefix| !names.iter().any(|name| name.starts_with(prefix.as_str())))
}
