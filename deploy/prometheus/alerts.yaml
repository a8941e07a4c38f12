# Prometheus alerting rules for Phalanx. Add this file to `rule_files`. docs/reference/metrics.md explains how to scrape
# a cluster.
#
# The rules assume one scrape job per cluster, with a name that starts with `phalanx`. Under another name,
# PhalanxClusterUnreachable then resolves after a day without metrics.
groups:
  - name: phalanx
    rules:
      # The other rules need metrics, and so resolve when scraping fails. These three fire instead. Only control nodes
      # export phalanx_majority. Its history identifies a cluster whose targets have vanished from service discovery.
      - alert: PhalanxClusterUnreachable
        expr: >-
          (group by (job) (up{job=~"phalanx.*"}) or group by (job) (last_over_time(phalanx_majority[1d])))
          unless on (job) phalanx_majority
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.job }}: no control node can be scraped, so the other alerts cannot fire."
          remedy: "Run `phalanx status`. If the cluster is healthy, check the `probe` address on the targets page of Prometheus."

      - alert: PhalanxMetricsAbsent
        expr: absent(up{job=~"phalanx.*"}) unless on () last_over_time(phalanx_majority[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no targets for any Phalanx cluster."
          remedy: "Check that the scrape job exists, and that the control node in its `http_sd_configs` is running."

      - alert: PhalanxNodeUnreachable
        expr: up == 0 and on (job) phalanx_majority
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, so its alerts cannot fire."
          remedy: "Run `phalanx node describe {{ $labels.instance }}`. Restart the node, or remove it from the cluster."

      - alert: PhalanxNoMajority
        expr: phalanx_majority == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of the control nodes."
          remedy: "Run `phalanx status` on that node and check the network between the control nodes. Remove permanently lost control nodes with `phalanx remove`."

      - alert: PhalanxNotReady
        expr: phalanx_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          remedy: "Run `phalanx status` on that node to see the cause and the fix."

      - alert: PhalanxControlNodeDown
        expr: max by (job) (phalanx_members{liveness="down"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} control node(s) down."
          remedy: "Run `phalanx status` to list them. Restart them, or remove them with `phalanx remove`."

      - alert: PhalanxStateNoLeader
        expr: phalanx_state_has_leader == 0 unless ignoring (mode) phalanx_state_mode{mode="unformed"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster state has no leader on {{ $labels.instance }}, so applications cannot change it there."
          remedy: "Run `phalanx state` to list the unreachable voters, and bring them back. If most voters are lost for good, run `phalanx recover`."

      - alert: PhalanxStateVoterUnreachable
        expr: max by (job, peer) (phalanx_state_voter_unreachable) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: the voter {{ $labels.peer }} of the cluster state is unreachable."
          remedy: "Restart it with its data directory, or add a control node with a data directory to replace it."

      - alert: PhalanxStateStorageFailing
        expr: phalanx_state_storage_failing > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot use its replica of the cluster state."
          remedy: "Run `phalanx state` on that node to see the error. Free space on its disk, or repair it."

      - alert: PhalanxStateRivals
        expr: max by (job) (phalanx_state_rivals) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.job }}: the control nodes are split into groups with separate cluster states."
          remedy: "Run `phalanx state` to see the groups. If they belong together, run `phalanx state keep` or `phalanx state merge` on a node that has the right state."

      - alert: PhalanxStateBlocked
        expr: phalanx_state_blocked{reason!="rivals"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not serve the cluster state ({{ $labels.reason }})."
          remedy: "Start the other control nodes, or repair the network. Run `phalanx state` on that node for details."

      - alert: PhalanxStateConflicts
        expr: max by (job) (phalanx_state_conflicts) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} value(s) of the cluster state lost a merge."
          remedy: "Review them with `phalanx state conflicts`, then delete them with `phalanx state conflicts --clear`."

      - alert: PhalanxStateNearlyFull
        expr: max by (job) (phalanx_state_bytes / (phalanx_state_quota_bytes > 0)) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: the cluster state uses {{ $value | humanizePercentage }} of its quota."
          remedy: "Have the applications delete keys that they no longer need, or raise `state-quota` on every control node."

      - alert: PhalanxWorkersMissing
        expr: >
          max by (job) (phalanx_workers_missing)
            > 0.05 * (sum by (job) (phalanx_workers) + max by (job) (phalanx_workers_missing))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} worker(s) disconnected unexpectedly and did not return."
          remedy: "Run `phalanx node ls` to list them. Restart them, or remove them with `phalanx node forget`."

      - alert: PhalanxCallsUnknown
        expr: >
          sum by (job) (rate(phalanx_calls_total{outcome="unknown"}[5m]))
            > 0.01 * sum by (job) (rate(phalanx_calls_total[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: more than 1% of calls have an unknown outcome, so the caller cannot tell whether they ran."
          remedy: "Check for lost connections (phalanx_links_lost_total) and for workers that crash or are killed."

      # The two-minute window keeps the brief runs of a crashing job from restarting the ten minutes. Two control nodes
      # can report the same job during a takeover.
      - alert: PhalanxJobShort
        expr: >
          max_over_time((
            max by (job, name) (
              phalanx_job_tasks_wanted
                - on (job, instance, name) sum by (job, instance, name) (phalanx_job_tasks{state=~"running|succeeded"})
            )
          )[2m:15s]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.name }} lacks {{ $value }} instance(s)."
          remedy: "Run `phalanx job describe {{ $labels.name }}` to see what the job is waiting for."

      # Restarts can be too quick for a scrape to see an instance missing.
      - alert: PhalanxJobCrashLooping
        expr: >-
          sum by (job, name) (increase(phalanx_job_failures_total[30m])) >= 3
          and sum by (job, name) (increase(phalanx_job_failures_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.name }} keeps failing: about {{ $value | printf \"%.0f\" }} times in 30 minutes."
          remedy: "Run `phalanx job describe {{ $labels.name }}` to see why its attempts ended."

      - alert: PhalanxJobNeedsOperator
        expr: sum by (job, status) (phalanx_jobs{status=~"failed|paused"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} job(s) {{ $labels.status }}."
          remedy: "Run `phalanx job ls` to see the reason. Apply a corrected job file, or retry with `phalanx job start`."

      - alert: PhalanxDataUnavailable
        expr: sum by (job, set) (phalanx_data_shards_unavailable) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Data set {{ $labels.set }}: {{ $value }} shard(s) without a read quorum."
          remedy: "Run `phalanx data show {{ $labels.set }}` to list the unreachable workers, and bring them back online."

      - alert: PhalanxDataDamaged
        expr: phalanx_data_damaged_objects > 0 or phalanx_data_index_lost > 0 or phalanx_data_store_unavailable > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The data store of {{ $labels.instance }} has unrepaired objects, has lost its index, or is unavailable."
          remedy: "Run `phalanx doctor` to see which applies. Check the disk, then run `phalanx data scrub`."

      - alert: PhalanxDataShort
        expr: sum by (job, set) (phalanx_data_parts_short) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Data set {{ $labels.set }}: {{ $value }} under-replicated shard(s)."
          remedy: "Run `phalanx data show {{ $labels.set }}` for details. Bring the missing workers back online, or add workers that store data."

      - alert: PhalanxBatchFilesLost
        expr: max by (job) (phalanx_batch_files_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} batch(es) have lost files."
          remedy: "`phalanx doctor` names the batches. Run `phalanx batch retry NAME`, or restore a backup, and check the disks."

      - alert: PhalanxBatchFilesShort
        expr: sum by (job) (phalanx_batch_files_short) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: the files of {{ $value }} batch(es) have too few replicas."
          remedy: "Run `phalanx doctor`. Bring the missing control nodes and storage workers back online, or free space on their disks."

      - alert: PhalanxTopicMessagesLost
        expr: sum by (job, reason) (increase(phalanx_topic_messages_lost_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: published messages were lost ({{ $labels.reason }})."
          remedy: "Check for a failed control node (not_forwarded), a slow subscriber (slow_subscriber), or the limits on retained messages (not_retained)."

      # The excluded reasons are intended: QoS 0 for an offline client, message expiry and access rules.
      - alert: PhalanxMqttMessagesDropped
        expr: sum by (job, reason) (increase(phalanx_mqtt_messages_dropped_total{reason!~"away|expired|denied"}[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: MQTT messages were dropped ({{ $labels.reason }})."
          remedy: "Run `phalanx mqtt ls` to find clients that are offline or slow, and check the sizes of the messages."

      - alert: PhalanxMqttCannotPersist
        expr: phalanx_mqtt_cannot_persist > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses MQTT messages for persistent sessions, because it cannot store them."
          remedy: "Run `phalanx state` to check that the cluster state has a leader and capacity."

      - alert: PhalanxMqttLogNearlyFull
        expr: max by (job) (phalanx_mqtt_log_bytes / (phalanx_mqtt_log_capacity_bytes > 0)) > 0.75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: stored MQTT messages use {{ $value | humanizePercentage }} of their capacity."
          remedy: "Run `phalanx mqtt ls` to find persistent sessions that are offline or slow."

      - alert: PhalanxBatchFilesNearlyFull
        expr: sum without (user) (phalanx_batch_files_bytes) / phalanx_batch_files_capacity_bytes > 0.75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The files of batches take {{ $value | humanizePercentage }} of their disk space on {{ $labels.instance }}."
          remedy: "Run `phalanx doctor` to see the largest users. Remove old batches, or free disk space."

      - alert: PhalanxBatchStateNearlyFull
        expr: max by (job) (phalanx_batch_state_bytes / phalanx_batch_state_capacity_bytes) > 0.75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: batches take {{ $value | humanizePercentage }} of their share of the cluster state."
          remedy: "Remove old batches, or raise `state-quota` on every control node."

      - alert: PhalanxDiskReserveInUse
        expr: phalanx_disk_reserve_in_use > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, except for the reserve for elections and deletions."
          remedy: "Free space on the disk of its data directory, or remove old batches."

      - alert: PhalanxDiskFull
        expr: phalanx_usage_ratio{resource="disk"} >= 0.95
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          remedy: "Free disk space. On a full disk, the node cannot persist its state, and task logs lose output."

      - alert: PhalanxClocksApart
        expr: abs(phalanx_clock_ahead_seconds) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other control nodes by {{ $value | humanizeDuration }}."
          remedy: "Correct the wrong clock, and keep it synchronized with a time service such as NTP."

      - alert: PhalanxCertificateExpiring
        expr: 0 < phalanx_tls_certificate_expiry_time_seconds - time() < 7 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.listener }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: "Replace its files and send the agent SIGHUP. The agent's log shows whether it has accepted them."

      - alert: PhalanxCertificateExpired
        expr: phalanx_tls_certificate_expiry_time_seconds <= time()
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.listener }} certificate of {{ $labels.instance }} has expired, so clients cannot connect."
          remedy: "Replace its files and send the agent SIGHUP. The agent's log shows whether it has accepted them."

      - alert: PhalanxOpenFilesNearLimit
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) phalanx_ready
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit on open files."
          remedy: "Raise LimitNOFILE in the systemd unit, and restart the agent."

      - alert: PhalanxEventsLost
        expr: increase(phalanx_events_lost_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} dropped task events because its event buffer was full."
          remedy: "Check for slow event handlers (phalanx_event_handler_duration_seconds), or make the tasks emit fewer events."

      - alert: PhalanxBatchStalled
        expr: sum by (job) (phalanx_batches_stalled) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.job }}: {{ $value }} batch(es) have items left, but run none."
          remedy: "Run `phalanx doctor` to see the batches, the cause and its remedy."

      - alert: PhalanxBatchItemsFailed
        expr: increase(phalanx_batch_results_total{result="failed"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} recorded batch items that failed after all their retries."
          remedy: "Find the batch with `phalanx batch ls`. `phalanx batch describe NAME` groups its failures by cause."

      # The second condition catches a failure that a later run has cleared between two scrapes. The counts move
      # between control nodes with their schedule, so `increase` would not work.
      - alert: PhalanxScheduledRunFailed
        expr: >-
          max by (job, name) (phalanx_schedule_problem{kind="failed"}) > 0
          or max by (job, name) (phalanx_schedule_runs_total{outcome="failed"})
          > max by (job, name) (phalanx_schedule_runs_total{outcome="failed"} offset 10m)
        labels:
          severity: warning
        annotations:
          summary: "A run of schedule {{ $labels.name }} has failed."
          remedy: "See `phalanx schedule describe {{ $labels.name }}`. A successful run or `phalanx schedule resume` clears the failure."

      - alert: PhalanxScheduleMissed
        expr: max by (job, name) (phalanx_schedule_problem{kind="missed"}) > 0
        labels:
          severity: warning
        annotations:
          summary: "Schedule {{ $labels.name }} has missed ticks."
          remedy: "See which ones with `phalanx schedule describe {{ $labels.name }}`. Catch up with `phalanx schedule run`."

      - alert: PhalanxScheduleStopped
        expr: max by (job, name, kind) (phalanx_schedule_problem{kind=~"revoked|stalled"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Schedule {{ $labels.name }} starts no runs ({{ $labels.kind }})."
          remedy: "`phalanx schedule describe {{ $labels.name }}` gives the reason, and what to do."

      - alert: PhalanxHandlersBlock
        expr: phalanx_user_threads_spare > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Handlers are blocking all application threads on {{ $labels.instance }}."
          remedy: "Move blocking code in handlers into `cx.blocking`."

      - alert: PhalanxWrongSecret
        expr: increase(phalanx_handshakes_refused_total{reason="wrong_secret"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejected a connection from a node with the wrong cluster secret."
          remedy: "Find the peer's address in the log of that control node. Give the peer this cluster's secret, or block it."

      - alert: PhalanxAuditLogFailing
        expr: phalanx_audit_log_failing > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log."
          remedy: "Find the cause in the log of that node. The most common cause is a full disk."

      - alert: PhalanxStoreErrors
        expr: increase(phalanx_store_errors_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its store."
          remedy: "Run `phalanx status` on that node to see the cause. The most common cause is a full disk."
