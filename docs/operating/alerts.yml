# Prometheus's alert rules for Runnel. monitoring.md explains them; adjust the limits to your workload.
groups:
  - name: runnel
    rules:
      - alert: RunnelGroupLagging
        expr: runnel_group_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}'

      - alert: RunnelGroupWithoutMembers
        expr: sum without (topic) (runnel_group_lag_records) > 0 and runnel_group_members == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} has {{ $value }} unread records and no member'

      - alert: RunnelQueueBehind
        expr: runnel_queue_oldest_seconds > 900 and runnel_queue_paused == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A job of {{ $labels.queue }} has been due for {{ $value | humanizeDuration }}'

      - alert: RunnelJobsDead
        expr: runnel_queue_dead_records > 0
        labels: {severity: warning}
        annotations:
          summary: 'Queue {{ $labels.queue }} has {{ $value }} dead jobs'

      - alert: RunnelJobsStuck
        expr: runnel_queue_overrunning_records > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} handlers of {{ $labels.queue }} run beyond MaxRunTime'

      - alert: RunnelJobsRemoved
        expr: increase(runnel_queue_removed_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Unfinished jobs of {{ $labels.queue }} have left the log'

      - alert: RunnelProduceFailing
        expr: rate(runnel_producer_failed_records_total[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Records of producer "{{ $labels.producer }}" keep failing'

      - alert: RunnelPartitionsUnhealthy
        expr: runnel_partitions_by_state{state!="ok"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} partitions are in the state {{ $labels.state }}'

      - alert: RunnelDiskLow
        expr: runnel_disk_free_bytes / runnel_disk_capacity_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the disk is free'

      - alert: RunnelSyncsSlow
        expr: histogram_quantile(0.99, rate(runnel_log_sync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'One sync in 100 takes longer than {{ $value | humanizeDuration }}'

      - alert: RunnelMetricsIncomplete
        expr: runnel_metrics_incomplete == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The engine is closed or cannot read its metadata, so other alerts may be silent'
