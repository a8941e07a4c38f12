# `promtool test rules` cases for deploy/prometheus/alerts.yaml. Alerts must fire on their conditions, and no earlier.
rule_files:
  - ../../deploy/prometheus/alerts.yaml
evaluation_interval: 1m

tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_ready{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_members{job="p",instance="c1",liveness="down"}', values: 0x30 }
      - { series: 'phalanx_workers{job="p",instance="c1",status="ready"}', values: 100x30 }
      - { series: 'phalanx_workers_missing{job="p",instance="c1"}', values: 5x30 }
      - { series: 'phalanx_calls_total{job="p",instance="c1",outcome="done"}', values: 0+1000x30 }
      - { series: 'phalanx_calls_total{job="p",instance="c1",outcome="unknown"}', values: 0+9x30 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="running"}', values: 3x30 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="pending"}', values: 0x30 }
      - { series: 'phalanx_job_tasks_wanted{job="p",instance="c1",name="web"}', values: 3x30 }
      - { series: 'phalanx_data_parts_short{job="p",instance="c1",set="photos"}', values: 0x30 }
      - { series: 'phalanx_data_shards_unavailable{job="p",instance="c1",set="photos"}', values: 0x30 }
      - { series: 'phalanx_data_damaged_objects{job="p",instance="w1"}', values: 0x30 }
      - { series: 'phalanx_events_lost_total{job="p",instance="w1"}', values: 7x30 }
      - { series: 'phalanx_user_threads_spare{job="p",instance="w1"}', values: 0x30 }
      - { series: 'phalanx_handshakes_refused_total{job="p",instance="c1",reason="wrong_secret"}', values: 2x30 }
      - { series: 'phalanx_store_errors_total{job="p",instance="c1"}', values: 1x30 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 25m, exp_samples: [] }

  - name: a cluster with failures after ten minutes
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x10 0x20 }
      - { series: 'phalanx_ready{job="p",instance="c1"}', values: 1x10 0x20 }
      - { series: 'phalanx_members{job="p",instance="c1",liveness="down"}', values: 0x10 2x20 }
      - { series: 'phalanx_members{job="p",instance="c2",liveness="down"}', values: 0x10 1x20 }
      - { series: 'phalanx_workers{job="p",instance="c1",status="ready"}', values: 60x10 57x20 }
      - { series: 'phalanx_workers{job="p",instance="c2",status="ready"}', values: 40x10 37x20 }
      - { series: 'phalanx_workers_missing{job="p",instance="c1"}', values: 0x10 6x20 }
      - { series: 'phalanx_workers_missing{job="p",instance="c2"}', values: 0x10 6x20 }
      - { series: 'phalanx_calls_total{job="p",instance="c1",outcome="done"}', values: 0+1000x30 }
      - { series: 'phalanx_calls_total{job="p",instance="c1",outcome="unknown"}', values: 0x10 0+20x20 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="running"}', values: 3x10 1x20 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="pending"}', values: 0x10 2x20 }
      - { series: 'phalanx_job_tasks_wanted{job="p",instance="c1",name="web"}', values: 3x30 }
      - { series: 'phalanx_data_parts_short{job="p",instance="c1",set="photos"}', values: 0x10 5x20 }
      - { series: 'phalanx_data_shards_unavailable{job="p",instance="c1",set="photos"}', values: 0x10 5x20 }
      - { series: 'phalanx_data_damaged_objects{job="p",instance="w1"}', values: 0x10 5x20 }
      - { series: 'phalanx_events_lost_total{job="p",instance="w1"}', values: 0x10 5x20 }
      - { series: 'phalanx_user_threads_spare{job="p",instance="w1"}', values: 0x10 1x20 }
      - { series: 'phalanx_handshakes_refused_total{job="p",instance="c1",reason="wrong_secret"}', values: 0x10 1x20 }
      - { series: 'phalanx_store_errors_total{job="p",instance="c1"}', values: 0x10 1x20 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="PhalanxControlNodeDown"}', value: 1 }
          - { labels: '{alertname="PhalanxEventsLost"}', value: 1 }
          - { labels: '{alertname="PhalanxHandlersBlock"}', value: 1 }
          - { labels: '{alertname="PhalanxNoMajority"}', value: 1 }
          - { labels: '{alertname="PhalanxStoreErrors"}', value: 1 }
          - { labels: '{alertname="PhalanxWorkersMissing"}', value: 1 }
          - { labels: '{alertname="PhalanxWrongSecret"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 22m
        exp_samples:
          - { labels: '{alertname="PhalanxCallsUnknown"}', value: 1 }
          - { labels: '{alertname="PhalanxControlNodeDown"}', value: 1 }
          - { labels: '{alertname="PhalanxDataDamaged"}', value: 1 }
          - { labels: '{alertname="PhalanxDataShort"}', value: 1 }
          - { labels: '{alertname="PhalanxDataUnavailable"}', value: 1 }
          - { labels: '{alertname="PhalanxHandlersBlock"}', value: 1 }
          - { labels: '{alertname="PhalanxJobShort"}', value: 1 }
          - { labels: '{alertname="PhalanxNoMajority"}', value: 1 }
          - { labels: '{alertname="PhalanxNotReady"}', value: 1 }
          - { labels: '{alertname="PhalanxWorkersMissing"}', value: 1 }
      - expr: 'ALERTS{alertname="PhalanxJobShort"}'
        eval_time: 20m
        exp_samples:
          - { labels: 'ALERTS{alertname="PhalanxJobShort",alertstate="pending",job="p",name="web",severity="warning"}', value: 1 }

  - name: the cluster state fails after ten minutes
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_state_mode{job="p",instance="c1",mode="unformed"}', values: 0x30 }
      - { series: 'phalanx_state_has_leader{job="p",instance="c1"}', values: 1x10 0x20 }
      - { series: 'phalanx_state_mode{job="q",instance="c1",mode="unformed"}', values: 1x30 }
      - { series: 'phalanx_state_has_leader{job="q",instance="c1"}', values: 0x30 }
      - { series: 'phalanx_state_voter_unreachable{job="p",instance="c1",peer="c2"}', values: 0x10 1x20 }
      - { series: 'phalanx_state_storage_failing{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_state_rivals{job="p",instance="c1"}', values: 0x10 3x20 }
      - { series: 'phalanx_state_blocked{job="p",instance="c1",reason="no-state"}', values: 0x10 1x20 }
      - { series: 'phalanx_state_conflicts{job="p",instance="c1"}', values: 0x10 2x20 }
      - { series: 'phalanx_state_bytes{job="p",instance="c1"}', values: 90x10 91x20 }
      - { series: 'phalanx_state_quota_bytes{job="p",instance="c1"}', values: 100x30 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="PhalanxStateBlocked"}', value: 1 }
          - { labels: '{alertname="PhalanxStateConflicts"}', value: 1 }
          - { labels: '{alertname="PhalanxStateNearlyFull"}', value: 1 }
          - { labels: '{alertname="PhalanxStateNoLeader"}', value: 1 }
          - { labels: '{alertname="PhalanxStateRivals"}', value: 1 }
          - { labels: '{alertname="PhalanxStateStorageFailing"}', value: 1 }
          - { labels: '{alertname="PhalanxStateVoterUnreachable"}', value: 1 }

  - name: a batch item fails after ten minutes
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_batch_results_total{job="p",instance="c1",result="succeeded"}', values: 0+100x30 }
      - { series: 'phalanx_batch_results_total{job="p",instance="c1",result="failed"}', values: 0x10 1x20 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="PhalanxBatchItemsFailed"}', value: 1 }

  - name: schedules fail after ten minutes, and one moves to another node
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_schedule_runs_total{job="p",instance="c1",name="moved",outcome="failed"}', values: 3x10 stale }
      - { series: 'phalanx_schedule_runs_total{job="p",instance="c2",name="moved",outcome="failed"}', values: _x11 3x20 }
      - { series: 'phalanx_schedule_runs_total{job="p",instance="c1",name="brief",outcome="failed"}', values: 0x10 1x20 }
      - { series: 'phalanx_schedule_problem{job="p",instance="c1",name="a",kind="failed"}', values: _x11 1x20 }
      - { series: 'phalanx_schedule_problem{job="p",instance="c1",name="a",kind="missed"}', values: _x11 1x20 }
      - { series: 'phalanx_schedule_problem{job="p",instance="c1",name="b",kind="revoked"}', values: _x11 1x20 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (alertname, name) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="PhalanxScheduledRunFailed",name="a"}', value: 1 }
          - { labels: '{alertname="PhalanxScheduledRunFailed",name="brief"}', value: 1 }
          - { labels: '{alertname="PhalanxScheduleMissed",name="a"}', value: 1 }
          - { labels: '{alertname="PhalanxScheduleStopped",name="b"}', value: 1 }

  - name: the scraped control node dies after ten minutes
    interval: 1m
    input_series:
      - { series: 'up{job="phalanx",instance="c1"}', values: 1x10 0x20 }
      - { series: 'up{job="phalanx",instance="w1"}', values: 1x10 0x20 }
      - { series: 'phalanx_majority{job="phalanx",instance="c1"}', values: 1x10 stale }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="PhalanxClusterUnreachable"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="PhalanxClusterUnreachable"}', value: 1 }

  - name: one of two clusters vanishes from service discovery
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'phalanx_majority{job="q",instance="c1"}', values: 1x10 stale }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="PhalanxClusterUnreachable"}', value: 1 }

  - name: nothing was ever discovered, and other exporters are ignored
    interval: 1m
    input_series:
      - { series: 'up{job="node",instance="a"}', values: 0x10 }
      - { series: 'process_open_fds{job="node",instance="b"}', values: 99x10 }
      - { series: 'process_max_fds{job="node",instance="b"}', values: 100x10 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="PhalanxMetricsAbsent"}', value: 1 }

  - name: a worker cannot be scraped
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'up{job="p",instance="c1"}', values: 1x30 }
      - { series: 'up{job="p",instance="w1"}', values: 1x10 0x20 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="PhalanxNodeUnreachable"}', value: 1 }

  - name: a job runs for 30 seconds, and then backs off for five minutes
    interval: 30s
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'phalanx_job_tasks_wanted{job="p",instance="c1",name="web"}', values: 1x60 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="running"}', values: 1 0x9 1 0x9 1 0x9 1x27 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="PhalanxJobShort"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="PhalanxJobShort"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 19m
        exp_samples: []

  - name: a job crashes twice a minute and restarts at once, and another fails twice
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'phalanx_job_failures_total{job="p",instance="c1",name="web"}', values: 0x9 0+2x10 20x20 }
      - { series: 'phalanx_job_failures_total{job="p",instance="c1",name="twice"}', values: 0x10 1 2x30 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="PhalanxJobCrashLooping"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples: []

  - name: a job fails for good, batch files lack replicas, and the node runs out of disk space and files
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'phalanx_jobs{job="p",instance="c1",status="failed"}', values: 0x10 1x20 }
      - { series: 'phalanx_audit_log_failing{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_mqtt_cannot_persist{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_disk_reserve_in_use{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_batch_files_bytes{job="p",instance="c1",user="ben"}', values: 75x10 76x20 }
      - { series: 'phalanx_batch_files_capacity_bytes{job="p",instance="c1"}', values: 100x30 }
      - { series: 'phalanx_batch_state_bytes{job="p",instance="c1"}', values: 75x10 76x20 }
      - { series: 'phalanx_batch_state_capacity_bytes{job="p",instance="c1"}', values: 100x30 }
      - { series: 'phalanx_mqtt_log_bytes{job="p",instance="c1"}', values: 75x10 76x20 }
      - { series: 'phalanx_mqtt_log_capacity_bytes{job="p",instance="c1"}', values: 100x30 }
      - { series: 'phalanx_batch_files_lost{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_batch_files_short{job="p",instance="c1"}', values: 0x10 1x20 }
      - { series: 'phalanx_ready{job="p",instance="c1"}', values: 1x30 }
      - { series: 'process_open_fds{job="p",instance="c1"}', values: 90x10 91x20 }
      - { series: 'process_max_fds{job="p",instance="c1"}', values: 100x30 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 21m
        exp_samples:
          - { labels: '{alertname="PhalanxAuditLogFailing"}', value: 1 }
          - { labels: '{alertname="PhalanxBatchFilesLost"}', value: 1 }
          - { labels: '{alertname="PhalanxBatchFilesNearlyFull"}', value: 1 }
          - { labels: '{alertname="PhalanxBatchFilesShort"}', value: 1 }
          - { labels: '{alertname="PhalanxBatchStateNearlyFull"}', value: 1 }
          - { labels: '{alertname="PhalanxDiskReserveInUse"}', value: 1 }
          - { labels: '{alertname="PhalanxJobNeedsOperator"}', value: 1 }
          - { labels: '{alertname="PhalanxMqttCannotPersist"}', value: 1 }
          - { labels: '{alertname="PhalanxMqttLogNearlyFull"}', value: 1 }
          - { labels: '{alertname="PhalanxOpenFilesNearLimit"}', value: 1 }

  - name: messages are lost after ten minutes
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x60 }
      - { series: 'phalanx_topic_messages_lost_total{job="p",instance="c1",reason="not_forwarded"}', values: 4x10 5x20 }
      - { series: 'phalanx_mqtt_messages_dropped_total{job="p",instance="c1",reason="queue_full"}', values: 0x10 1x20 }
      - { series: 'phalanx_mqtt_messages_dropped_total{job="p",instance="c1",reason="away"}', values: 0+9x30 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="PhalanxMqttMessagesDropped"}', value: 1 }
          - { labels: '{alertname="PhalanxTopicMessagesLost"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 22m
        exp_samples: []

  - name: a disk fills, a clock jumps and a batch stalls after ten minutes
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_usage_ratio{job="p",instance="w1",resource="disk"}', values: 0.94x10 0.95x20 }
      - { series: 'phalanx_usage_ratio{job="p",instance="w1",resource="cpu"}', values: 1x30 }
      - { series: 'phalanx_clock_ahead_seconds{job="p",instance="c1"}', values: 0x10 -7200x20 }
      - { series: 'phalanx_batches_stalled{job="p",instance="c1"}', values: 0x10 1x20 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 21m
        exp_samples:
          - { labels: '{alertname="PhalanxBatchStalled"}', value: 1 }
          - { labels: '{alertname="PhalanxClocksApart"}', value: 1 }
          - { labels: '{alertname="PhalanxDiskFull"}', value: 1 }

  - name: one certificate expires after ten minutes and is renewed after twenty, and another lasts eight days
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_tls_certificate_expiry_time_seconds{job="p",instance="c1",listener="http"}', values: 600x20 691200x10 }
      - { series: 'phalanx_tls_certificate_expiry_time_seconds{job="p",instance="c1",listener="mqtt"}', values: 691200x30 }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="PhalanxCertificateExpiring"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="PhalanxCertificateExpired"}', value: 1 }
      - { expr: 'ALERTS', eval_time: 22m, exp_samples: [] }

  - name: two control nodes report a job that lacks one instance
    interval: 1m
    input_series:
      - { series: 'phalanx_majority{job="p",instance="c1"}', values: 1x30 }
      - { series: 'phalanx_job_tasks_wanted{job="p",instance="c1",name="web"}', values: 1x30 }
      - { series: 'phalanx_job_tasks_wanted{job="p",instance="c2",name="web"}', values: 1x30 }
      - { series: 'phalanx_job_tasks{job="p",instance="c1",name="web",state="running"}', values: 0x30 }
      - { series: 'phalanx_job_tasks{job="p",instance="c2",name="web",state="running"}', values: 0x30 }
    alert_rule_test:
      - alertname: PhalanxJobShort
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: p, name: web, severity: warning }
            exp_annotations:
              summary: "Job web lacks 1 instance(s)."
              remedy: "Run `phalanx job describe web` to see what the job is waiting for."
