# Alerts for clusters of Phalanx. Name this file in `rule_files` of Prometheus. docs/reference/metrics.md says how to scrape a cluster.
#
# Each scrape job is taken for one cluster.
groups:
  - name: phalanx
    rules:
      - alert: PhalanxNoMajority
        expr: phalanx_majority == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} sees no more than half of the control nodes."
          remedy: "See `phalanx status` there, and the network between the control nodes. Remove those that will not come back by `phalanx remove`."

      - alert: PhalanxNotReady
        expr: phalanx_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not serve."
          remedy: "`phalanx status` there says why, and what to do."

      - alert: PhalanxControlNodeDown
        expr: max by (job) (phalanx_members{liveness="down"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} control nodes of {{ $labels.job }} are down."
          remedy: "`phalanx status` names them. Start them again, or remove them by `phalanx remove`."

      - alert: PhalanxWorkersMissing
        expr: >
          max by (job) (phalanx_workers_missing)
            > 0.05 * (sum by (job) (phalanx_workers) + max by (job) (phalanx_workers_missing))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} workers of {{ $labels.job }} went without a word."
          remedy: "`phalanx node ls` names them. Start them again, or forget them by `phalanx node forget`."

      - alert: PhalanxCallsUnknown
        expr: >
          sum by (job) (rate(phalanx_calls_total{outcome="unknown"}[5m]))
            > 0.01 * sum by (job) (rate(phalanx_calls_total[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than one call of a hundred in {{ $labels.job }} ends without its caller knowing whether it ran."
          remedy: "See which links end (phalanx_links_lost_total), and whether workers are killed."

      - alert: PhalanxJobShort
        expr: >
          sum by (job, name) (phalanx_job_tasks{state=~"running|succeeded"})
            < sum by (job, name) (phalanx_job_tasks_wanted)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} instances of the job {{ $labels.name }} run, fewer than it is to have."
          remedy: "`phalanx job describe {{ $labels.name }}` says what it waits for."

      - alert: PhalanxJobNeedsOperator
        expr: sum by (job, status) (phalanx_jobs{status=~"failed|paused"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} jobs of {{ $labels.job }} are {{ $labels.status }}."
          remedy: "`phalanx job ls` gives the reason. Apply a corrected job file, or retry with `phalanx job start`."

      - alert: PhalanxDataUnavailable
        expr: sum by (job, set) (phalanx_data_shards_unavailable) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards of the set {{ $labels.set }} have no read quorum."
          remedy: "`phalanx data show {{ $labels.set }}` names the unreachable workers. Bring them back."

      - alert: PhalanxDataDamaged
        expr: phalanx_data_damaged_objects > 0 or phalanx_data_index_lost > 0 or phalanx_data_store_unavailable > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The data store of {{ $labels.instance }} has unrepaired objects, has lost its index, or does not answer."
          remedy: "`phalanx doctor` says which. Check the disk, and run `phalanx data scrub`."

      - alert: PhalanxDataShort
        expr: sum by (job, set) (phalanx_data_parts_short) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} parts of the set {{ $labels.set }} lack copies."
          remedy: "`phalanx data show {{ $labels.set }}` has them. Bring the missing workers back, or start others with data."

      - alert: PhalanxEventsLost
        expr: increase(phalanx_events_lost_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Tasks on {{ $labels.instance }} told more events than there was room for."
          remedy: "See how long handlers of events take (phalanx_event_handler_duration_seconds), or let the tasks tell less."

      - alert: PhalanxHandlersBlock
        expr: phalanx_user_threads_spare > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Handlers block all threads for the user's code on {{ $labels.instance }}."
          remedy: "Wrap what blocks in `cx.blocking`."

      - alert: PhalanxWrongSecret
        expr: increase(phalanx_handshakes_refused_total{reason="wrong_secret"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A node with a wrong secret dials {{ $labels.instance }}."
          remedy: "The log of that control node says where it comes from. Give it the secret of this cluster, or keep it out."

      - alert: PhalanxStoreErrors
        expr: increase(phalanx_store_errors_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its store."
          remedy: "`phalanx status` there says why: mostly the disk is full."
