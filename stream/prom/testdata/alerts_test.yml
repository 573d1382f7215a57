# For promtool test rules, which .ci/run promtool runs. Each alert has its labels and its text.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'runnel_group_lag_seconds{group="stalled",topic="t"}', values: 0+60x20}
      - {series: 'runnel_group_lag_records{group="stalled",topic="t"}', values: 7x20}
      - {series: 'runnel_group_members{group="stalled"}', values: 0x20}
      - {series: 'runnel_group_lag_seconds{group="well",topic="t"}', values: 2x20}
      - {series: 'runnel_group_lag_records{group="well",topic="t"}', values: 7x20}
      - {series: 'runnel_group_members{group="well"}', values: 1x20}
      - {series: 'runnel_queue_oldest_ready_seconds{queue="q"}', values: 3600x20}
      - {series: 'runnel_queue_dead_records{queue="q"}', values: 3x20}
      - {series: 'runnel_queue_overrunning_records{queue="q"}', values: 2x20}
      - {series: 'runnel_queue_removed_total{queue="q"}', values: 0x10 4x10}
      - {series: 'runnel_producer_failed_records_total{producer="p"}', values: 0+1x20}
      - {series: 'runnel_producer_failed_records_total{producer="once"}', values: 0x17 1x3}
      - {series: 'runnel_partitions_by_state{state="ok"}', values: 8x20}
      - {series: 'runnel_partitions_by_state{state="failed"}', values: 2x20}
      - {series: 'runnel_disk_free_bytes', values: 5x20}
      - {series: 'runnel_disk_capacity_bytes', values: 100x20}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="1"}', values: 0x20}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="+Inf"}', values: 0+10x20}
      - {series: 'runnel_metrics_incomplete', values: 1x20}
      - {series: 'runnel_disk_stalled_seconds_total{instance="between scrapes"}', values: 0x17 8x3}
      - {series: 'runnel_disk_stalled_seconds_total{instance="long ago"}', values: 0x5 8x15}
      - {series: 'runnel_disk_stall_seconds{instance="since the first scrape"}', values: _x19 30}
      - {series: 'runnel_remote_lag_seconds', values: 0+60x20}
      - {series: 'runnel_remote_failing', values: 1x20}
    alert_rule_test:
      - alertname: RunnelRemoteLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: 'The remote copy is up to 20m 0s behind'}
      - alertname: RunnelRemoteFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: 'The remote copy keeps failing'}
      - alertname: RunnelGroupLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: stalled, topic: t}
            exp_annotations: {summary: 'Group stalled is 20m 0s behind in t'}
      - alertname: RunnelGroupWithoutMembers
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: stalled}
            exp_annotations: {summary: 'Group stalled has 7 unread records and no member'}
      - alertname: RunnelQueueBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: 'A job of q has waited for a worker for 1h 0m 0s'}
      - alertname: RunnelJobsDead
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: 'Queue q has 3 dead jobs'}
      - alertname: RunnelJobsStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, queue: q}
            exp_annotations: {summary: '2 handlers of q run beyond MaxRunTime'}
      - alertname: RunnelJobsRemoved
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, queue: q}
            exp_annotations: {summary: 'Unfinished jobs of q have left the log'}
      - alertname: RunnelProduceFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, producer: p}
            exp_annotations: {summary: 'Records of producer "p" keep failing'}
      - alertname: RunnelPartitionsUnhealthy
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, state: failed}
            exp_annotations: {summary: '2 partitions are in the state failed'}
      - alertname: RunnelDiskLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: 'Only 5% of the disk is free'}
      - alertname: RunnelDiskStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: between scrapes}
            exp_annotations: {summary: 'The disk has not answered for 5 seconds or more'}
          - exp_labels: {severity: warning, instance: since the first scrape}
            exp_annotations: {summary: 'The disk has not answered for 5 seconds or more'}
      - alertname: RunnelSyncsSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: 'One sync in 100 takes longer than 1s'}
      - alertname: RunnelMetricsIncomplete
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: 'The engine is closed or cannot read its metadata, so other alerts may be silent'}
