# For promtool test rules, which .ci/run promtool runs. Each rule meets a restart, a new instance and healthy
# cases, as series with one sample a minute. A test counts the minutes for which the alert fires for each instance, so an
# alert that is late or interrupted fails it, as does one for an instance that is not listed.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - name: RunnelGroupLagging
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_group_lag_seconds{instance="restart"}', values: 600x19 stale _ 600x18}
      # The program restarts every 4 minutes.
      - {series: 'runnel_group_lag_seconds{instance="crash-loop"}', values: 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600x2 stale 600}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_group_lag_seconds{instance="new"}', values: _x20 600x20}
      - {series: 'runnel_group_lag_seconds{instance="healthy"}', values: 2x19 stale _ 2x18}
      # The group catches up after an outage.
      - {series: 'runnel_group_lag_seconds{instance="healthy-outage"}', values: 2x9 stale _x19 1200 800 400 2x7}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelGroupLagging",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 36}
          - {labels: '{instance="crash-loop"}', value: 36}
          - {labels: '{instance="new"}', value: 16}

  - name: RunnelGroupWithoutMembers
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_group_lag_records{group="g",topic="t",instance="restart"}', values: 7x19 stale _ 7x18}
      - {series: 'runnel_group_lag_seconds{group="g",topic="t",instance="restart"}', values: 600x19 stale _ 600x18}
      - {series: 'runnel_group_members{group="g",instance="restart"}', values: 0x19 stale _ 0x18}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_group_lag_records{group="g",topic="t",instance="new"}', values: _x20 7x20}
      - {series: 'runnel_group_lag_seconds{group="g",topic="t",instance="new"}', values: _x20 600x20}
      - {series: 'runnel_group_members{group="g",instance="new"}', values: _x20 0x20}
      # The member joins a minute after the restart.
      - {series: 'runnel_group_lag_records{group="g",topic="t",instance="healthy"}', values: 7x19 stale _ 7x18}
      - {series: 'runnel_group_lag_seconds{group="g",topic="t",instance="healthy"}', values: 90x19 stale _ 90x18}
      - {series: 'runnel_group_members{group="g",instance="healthy"}', values: 1x19 stale _ 0 1x17}
      # A consumer keeps up without being a member.
      - {series: 'runnel_group_lag_records{group="g",topic="t",instance="healthy-assigned"}', values: 7x40}
      - {series: 'runnel_group_lag_seconds{group="g",topic="t",instance="healthy-assigned"}', values: 2x40}
      - {series: 'runnel_group_members{group="g",instance="healthy-assigned"}', values: 0x40}
      - {series: 'runnel_group_lag_records{group="g",topic="t",instance="healthy-done"}', values: 0x40}
      - {series: 'runnel_group_lag_seconds{group="g",topic="t",instance="healthy-done"}', values: 0x40}
      - {series: 'runnel_group_members{group="g",instance="healthy-done"}', values: 0x40}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelGroupWithoutMembers",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 26}
          - {labels: '{instance="new"}', value: 6}

  - name: RunnelQueueBehind
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_queue_oldest_ready_seconds{instance="restart"}', values: 1000x19 stale _ 1000x18}
      # The program restarts every 4 minutes.
      - {series: 'runnel_queue_oldest_ready_seconds{instance="crash-loop"}', values: 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000x2 stale 1000}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_queue_oldest_ready_seconds{instance="new"}', values: _x20 1000x20}
      - {series: 'runnel_queue_oldest_ready_seconds{instance="healthy"}', values: 3x19 stale _ 3x18}
      # A job is snoozed, or runs for long.
      - {series: 'runnel_queue_oldest_ready_seconds{instance="healthy-long-job"}', values: 0x40}
      - {series: 'runnel_queue_oldest_seconds{instance="healthy-long-job"}', values: 0+60x40}
      - {series: 'runnel_queue_paused{instance="healthy-long-job"}', values: 0x40}
      # The workers catch up after an outage.
      - {series: 'runnel_queue_oldest_ready_seconds{instance="healthy-outage"}', values: 0x9 stale _x19 1200 950 400 0x7}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelQueueBehind",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 36}
          - {labels: '{instance="crash-loop"}', value: 36}
          - {labels: '{instance="new"}', value: 16}

  - name: RunnelJobsDead
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_queue_dead_records{instance="restart"}', values: 3x19 stale _ 3x18}
      # The program restarts every 4 minutes.
      - {series: 'runnel_queue_dead_records{instance="crash-loop"}', values: 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3x2 stale 3}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_queue_dead_records{instance="new"}', values: _x20 3x20}
      - {series: 'runnel_queue_dead_records{instance="healthy"}', values: 0x19 stale _ 0x18}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelJobsDead",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 41}
          - {labels: '{instance="crash-loop"}', value: 41}
          - {labels: '{instance="new"}', value: 21}

  - name: RunnelJobsStuck
    interval: 1m
    input_series:
      # A restart at minute 20 ends the handler.
      - {series: 'runnel_queue_overrunning_records{instance="restart"}', values: 1x19 stale _ 0x18}
      # A new instance has such a handler from minute 20.
      - {series: 'runnel_queue_overrunning_records{instance="new"}', values: _x20 1x20}
      # A handler returns a little late.
      - {series: 'runnel_queue_overrunning_records{instance="healthy"}', values: 0x9 1x2 0x6 stale _ 0x18}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelJobsStuck",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 15}
          - {labels: '{instance="new"}', value: 16}

  - name: RunnelJobsRemoved
    interval: 1m
    input_series:
      # Each alert lasts about an hour.
      - {series: 'runnel_queue_removed_total{instance="running"}', values: 0x99 100x200}
      # Jobs are removed before the first scrape of a new instance, or after a short or a long outage.
      - {series: 'runnel_queue_removed_total{instance="new"}', values: _x100 100x200}
      - {series: 'runnel_queue_removed_total{instance="restart"}', values: 0x89 stale _x9 100x200}
      - {series: 'runnel_queue_removed_total{instance="restart-after-50m"}', values: 0x49 stale _x49 100x200}
      - {series: 'runnel_queue_removed_total{instance="restart-after-90m"}', values: 0x9 stale _x89 100x200}
      # The first loss is at minute 10, and as large as the second.
      - {series: 'runnel_queue_removed_total{instance="restart-same-count"}', values: 0x9 100x87 stale _ 100x200}
      - {series: 'runnel_queue_delivered_total{instance="restart-same-count"}', values: 0+5x97 stale _ 0+5x200}
      # The alert outlasts a restart, which resets the counter.
      - {series: 'runnel_queue_removed_total{instance="restart-after-loss"}', values: 0x99 100x4 stale _ 0x193}
      # Neither a failed scrape nor a restart brings back the alert of minute 10.
      - {series: 'runnel_queue_removed_total{instance="old-loss"}', values: 0x9 4x89 stale 4x98 stale _ 0x98}
      - {series: 'runnel_queue_delivered_total{instance="old-loss"}', values: 0+5x99 stale 500+5x98 stale _ 0+5x98}
      - {series: 'runnel_queue_removed_total{instance="healthy"}', values: _x20 0x79 stale _ 0x198}
      - {series: 'runnel_queue_delivered_total{instance="healthy"}', values: _x20 0+5x79 stale _ 0+5x198}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelJobsRemoved",alertstate="firing"}[1d]))
        eval_time: 300m
        exp_samples:
          - {labels: '{instance="running"}', value: 60}
          - {labels: '{instance="new"}', value: 55}
          - {labels: '{instance="restart"}', value: 55}
          - {labels: '{instance="restart-after-50m"}', value: 55}
          - {labels: '{instance="restart-after-90m"}', value: 55}
          - {labels: '{instance="restart-same-count"}', value: 118}
          - {labels: '{instance="restart-after-loss"}', value: 60}
          - {labels: '{instance="old-loss"}', value: 60}

  - name: RunnelProduceFailing
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 50.
      - {series: 'runnel_producer_failed_records_total{instance="restart"}', values: 0+5x49 stale _ 0+5x48}
      - {series: 'runnel_producer_records_total{instance="restart"}', values: 0+5x49 stale _ 0+5x48}
      # An instance has the fault from its first scrape, at minute 50.
      - {series: 'runnel_producer_failed_records_total{instance="new"}', values: _x50 9+5x50}
      # Every record fails, one in 20 minutes.
      - {series: 'runnel_producer_failed_records_total{instance="seldom"}', values: 0x19 1x19 2x19 3x19 4x20}
      - {series: 'runnel_producer_records_total{instance="seldom"}', values: 0x100}
      # A few records fail among many, one of them before the first scrape.
      - {series: 'runnel_producer_failed_records_total{instance="healthy"}', values: 1x19 2x29 stale _ 0x9 1x38}
      - {series: 'runnel_producer_records_total{instance="healthy"}', values: 0+50x49 stale _ 0+50x48}
      # One record fails before a restart, and no other is sent.
      - {series: 'runnel_producer_failed_records_total{instance="healthy-idle"}', values: 0x19 1x29 stale _ 0x48}
      - {series: 'runnel_producer_records_total{instance="healthy-idle"}', values: 0x49 stale _ 0x48}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelProduceFailing",alertstate="firing"}[1d]))
        eval_time: 100m
        exp_samples:
          - {labels: '{instance="restart"}', value: 90}
          - {labels: '{instance="new"}', value: 40}
          - {labels: '{instance="seldom"}', value: 51}

  - name: RunnelPartitionsUnhealthy
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_partitions_by_state{state="failed",instance="restart"}', values: 2x19 stale _ 2x18}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_partitions_by_state{state="failed",instance="new"}', values: _x20 2x20}
      - {series: 'runnel_partitions_by_state{state="failed",instance="healthy"}', values: 0x19 stale _ 0x18}
      - {series: 'runnel_partitions_by_state{state="ok",instance="healthy-ok"}', values: 8x40}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelPartitionsUnhealthy",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 40}
          - {labels: '{instance="new"}', value: 20}

  - name: RunnelDiskLow
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_disk_free_bytes{instance="restart"}', values: 5x19 stale _ 5x18}
      - {series: 'runnel_disk_capacity_bytes{instance="restart"}', values: 100x19 stale _ 100x18}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_disk_free_bytes{instance="new"}', values: _x20 5x20}
      - {series: 'runnel_disk_capacity_bytes{instance="new"}', values: _x20 100x20}
      - {series: 'runnel_disk_free_bytes{instance="healthy"}', values: 50x19 stale _ 50x18}
      - {series: 'runnel_disk_capacity_bytes{instance="healthy"}', values: 100x19 stale _ 100x18}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelDiskLow",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 36}
          - {labels: '{instance="new"}', value: 16}

  - name: RunnelSyncsSlow
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="0.5",instance="restart"}', values: 0x19 stale _ 0x18}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="1",instance="restart"}', values: 0+10x19 stale _ 0+10x18}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="+Inf",instance="restart"}', values: 0+10x19 stale _ 0+10x18}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="0.5",instance="new"}', values: _x20 0x20}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="1",instance="new"}', values: _x20 5+10x20}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="+Inf",instance="new"}', values: _x20 5+10x20}
      # Only the syncs right after a restart are slow.
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="0.5",instance="healthy"}', values: 0+10x19 stale _ 0 0+10x17}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="1",instance="healthy"}', values: 0+10x19 stale _ 5 15+10x17}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="+Inf",instance="healthy"}', values: 0+10x19 stale _ 5 15+10x17}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="0.5",instance="healthy-idle"}', values: 3x40}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="1",instance="healthy-idle"}', values: 9x40}
      - {series: 'runnel_log_sync_duration_seconds_bucket{le="+Inf",instance="healthy-idle"}', values: 9x40}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelSyncsSlow",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 30}
          - {labels: '{instance="new"}', value: 10}

  - name: RunnelMetricsIncomplete
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_metrics_incomplete{instance="restart"}', values: 1x19 stale _ 1x18}
      # The program restarts every 4 minutes.
      - {series: 'runnel_metrics_incomplete{instance="crash-loop"}', values: 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1x2 stale 1}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_metrics_incomplete{instance="new"}', values: _x20 1x20}
      - {series: 'runnel_metrics_incomplete{instance="healthy"}', values: 0x19 stale _ 0x18}
      # The last scrape meets the closed engine.
      - {series: 'runnel_metrics_incomplete{instance="healthy-stop"}', values: 0x18 1 stale}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelMetricsIncomplete",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 36}
          - {labels: '{instance="crash-loop"}', value: 36}
          - {labels: '{instance="new"}', value: 16}

  - name: RunnelRemoteLagging
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_remote_lag_seconds{instance="restart"}', values: 600+60x19 stale _ 10+60x18}
      # The program restarts every 4 minutes.
      - {series: 'runnel_remote_lag_seconds{instance="crash-loop"}', values: 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10+60x2 stale 10}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_remote_lag_seconds{instance="new"}', values: _x20 70+60x20}
      - {series: 'runnel_remote_lag_seconds{instance="healthy"}', values: 1x19 stale _ 1x18}
      # The store is down for little more than a minute.
      - {series: 'runnel_remote_lag_seconds{instance="healthy-outage"}', values: 1x9 10 70 1x28}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelRemoteLagging",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 35}
          - {labels: '{instance="crash-loop"}', value: 34}
          - {labels: '{instance="new"}', value: 15}

  - name: RunnelRemoteFailing
    interval: 1m
    input_series:
      # The fault outlasts a restart at minute 20.
      - {series: 'runnel_remote_failing{instance="restart"}', values: 1x19 stale _ 0 1x17}
      # The program restarts every 4 minutes.
      - {series: 'runnel_remote_failing{instance="crash-loop"}', values: 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0 1 1 stale 0}
      # An instance has the fault from its first scrape, at minute 20.
      - {series: 'runnel_remote_failing{instance="new"}', values: _x20 1x20}
      - {series: 'runnel_remote_failing{instance="healthy"}', values: 0x19 stale _ 0x18}
      # A scrape meets a failed request now and then.
      - {series: 'runnel_remote_failing{instance="healthy-retries"}', values: 0x9 1 0x9 1 0x18}
    promql_expr_test:
      - expr: sum by (instance) (count_over_time(ALERTS{alertname="RunnelRemoteFailing",alertstate="firing"}[1d]))
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restart"}', value: 26}
          - {labels: '{instance="crash-loop"}', value: 25}
          - {labels: '{instance="new"}', value: 6}
