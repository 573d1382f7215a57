# Prometheus's alert rules for Runnel. monitoring.md explains them; adjust the limits to your workload.
#
# A series has a gap while its program restarts. last_over_time bridges a gap of up to 3 minutes, which would otherwise
# end an alert and begin its "for" again.
#
# These rules are imprecise in rare cases:
# - RunnelJobsRemoved can fire again for an old loss if the scrapes were interrupted for over 5 minutes.
# - RunnelProcessorDeadLetters misses dead letters that were made just before an instance's first scrape. It does catch them if
#   the processor itself is new, or if the instance has the same labels as an earlier instance. RunnelProcessorLateRecords is the
#   same. With shards, both miss only what comes around a split, up to a minute after the next scrape.
# - While one shard waits within MaxDelay, RunnelGroupLagging judges the others by their clocks. So it fires for a busy shard
#   whose events are over 5 minutes old when they arrive.
groups:
  - name: runnel
    rules:
      # A processor leaves records unread on purpose while it waits within an input's MaxDelay. Its group's lag may come from
      # a server, so only the name is matched. If several deployments share a name, add the label that tells them apart to "on".
      # A shard that waits does not excuse another, which has a lasting lag and a clock that is 5 minutes behind.
      - alert: RunnelGroupLagging
        expr: |
          last_over_time(runnel_group_lag_seconds[3m]) > 300
          unless on (group) label_replace(
            max_over_time(runnel_processor_awaited_partitions[3m]) > 0 unless last_over_time(runnel_processor_holding_partitions[3m]) > 0
            unless on (job, processor) (
              min_over_time(runnel_processor_shard_lag_offsets[3m]) > 0
              unless on (job, processor, shard) max_over_time(runnel_processor_shard_waiting[3m]) == 1
              unless on (job, processor, shard) time() - last_over_time(runnel_processor_shard_clock_seconds[3m]) < 300),
            "group", "$1", "processor", "(.+)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}'

      # A consumer that assigns its partitions itself is no member, but keeps the lag of its group young.
      - alert: RunnelGroupWithoutMembers
        expr: |
          sum without (topic) (last_over_time(runnel_group_lag_records[3m])) > 0
          and last_over_time(runnel_group_members[3m]) == 0
          unless max without (topic) (last_over_time(runnel_group_lag_seconds[3m])) < 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} has {{ $value }} unread records and no member'

      # The series begins with the first skip, where increase does not see it.
      - alert: RunnelRecordsSkipped
        expr: |
          increase(runnel_group_skipped_records_total{group!=""}[1h]) > 0
          or (max_over_time(runnel_group_skipped_records_total{group!=""}[55m]) > 0
            unless last_over_time(runnel_group_skipped_records_total[5m] offset 55m))
        labels: {severity: critical}
        annotations:
          summary: 'Group {{ $labels.group }} has skipped records; its log says which, and why'

      - alert: RunnelQueueBehind
        expr: last_over_time(runnel_queue_oldest_ready_seconds[3m]) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A job of {{ $labels.queue }} has waited for a worker for {{ $value | humanizeDuration }}'

      # Short refusals are what a bound is for. These rules fire when producers have been refused or blocked for 10 minutes.
      - alert: RunnelTopicFull
        expr: rate(runnel_topic_refused_records_total[5m]) > 0 or max_over_time(runnel_topic_blocked_calls[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Topic {{ $labels.topic }} keeps being full; runnel_group_lag_bytes shows the group that is behind'

      - alert: RunnelQueueFull
        expr: rate(runnel_queue_refused_records_total[5m]) > 0 or max_over_time(runnel_queue_blocked_calls[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Queue {{ $labels.queue }} keeps being full'

      - alert: RunnelRecordsDropped
        expr: increase(runnel_topic_dropped_records_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Records with acks=0 were lost because {{ $labels.topic }} or its queue was full'

      - alert: RunnelJobsDead
        expr: last_over_time(runnel_queue_dead_records[3m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Queue {{ $labels.queue }} has {{ $value }} dead jobs'

      # Dead jobs count towards no bound, and keep their records on the disk. A number that KeepDead holds level raises no alert.
      - alert: RunnelDeadJobsGrowing
        expr: last_over_time(runnel_queue_dead_records[3m]) - min_over_time(runnel_queue_dead_records[1d]) > 10000
        labels: {severity: warning}
        annotations:
          summary: 'The dead jobs of {{ $labels.queue }} have grown by {{ $value }} within a day; set KeepDead, or cancel them'

      # A restart ends all handlers, so this rule bridges no gap.
      - alert: RunnelJobsStuck
        expr: runnel_queue_overrunning_records > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} handlers of {{ $labels.queue }} run beyond MaxRunTime'

      # Retention often removes jobs right after a start, before the first scrape, where increase does not see it. So the
      # second line takes a series that is new, and the third one whose program has restarted and counted as many again.
      - alert: RunnelJobsRemoved
        expr: |
          increase(runnel_queue_removed_total[1h]) > 0
          or (max_over_time(runnel_queue_removed_total[55m]) > 0
            unless last_over_time(runnel_queue_removed_total[5m] offset 55m))
          or (runnel_queue_removed_total > 0 and resets(runnel_queue_delivered_total[1h]) > 0)
        labels: {severity: critical}
        annotations:
          summary: 'Unfinished jobs of {{ $labels.queue }} have left the log'

      # A row whose topic is missing has an error too, until a deploy has created the topic.
      - alert: RunnelOutboxRowsFailed
        expr: last_over_time(runnel_outbox_failed_rows[3m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} rows of outbox {{ $labels.outbox }} cannot be produced'

      # A restarted relay sees each row anew, so this takes the highest value of the last minutes.
      - alert: RunnelOutboxBehind
        expr: max_over_time(runnel_outbox_oldest_seconds[10m]) > 300 and last_over_time(runnel_outbox_pending_rows[3m]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'A row of outbox {{ $labels.outbox }} has waited for {{ $value | humanizeDuration }}'

      - alert: RunnelOutboxFailing
        expr: max_over_time(runnel_outbox_failing[3m]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The relay of outbox {{ $labels.outbox }} keeps failing'

      - alert: RunnelForwarderBlocked
        expr: max_over_time(runnel_forwarder_blocked[3m]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Forwarder {{ $labels.forwarder }} waits for a correction, such as a missing right or topic'

      # Outages are what a forwarder is for. Set "for" above those that are usual on your link.
      - alert: RunnelForwarderOffline
        expr: |
          max_over_time(runnel_forwarder_failing[3m]) == 1
          unless max_over_time(runnel_forwarder_blocked[3m]) == 1
          unless increase(runnel_forwarder_sent_records_total[3m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'Forwarder {{ $labels.forwarder }} has not reached its cluster for an hour'

      # The later parts take a count that rose while it could not be scraped, or just after a restart.
      - alert: RunnelForwarderDropped
        expr: |
          increase(runnel_forwarder_dropped_records_total[1h]) > 0
          or (max_over_time(runnel_forwarder_dropped_records_total[55m]) > 0
            unless last_over_time(runnel_forwarder_dropped_records_total[5m] offset 55m))
          or (runnel_forwarder_dropped_records_total > 0 and resets(runnel_forwarder_sent_records_total[1h]) > 0)
        labels: {severity: critical}
        annotations:
          summary: 'Records were deleted before forwarder {{ $labels.forwarder }} had sent them'

      - alert: RunnelForwarderDeadLetters
        expr: runnel_forwarder_dead_records > 0
        labels: {severity: warning}
        annotations:
          summary: 'The cluster has refused records of forwarder {{ $labels.forwarder }} for good'

      # The count is part of the state, so it survives a restart, and a new instance begins with it. The parts with "offset" take a
      # processor that is new as a whole, and has made dead letters before its first scrape. A shard's count is followed from one
      # instance to the next, and the processor gets one alert.
      - alert: RunnelProcessorDeadLetters
        expr: |
          (
            increase(runnel_processor_dead_letters_total[1h]) > 0
            or (last_over_time(runnel_processor_dead_letters_total[3m]) > 0
              unless on (job, processor) last_over_time(runnel_processor_dead_letters_total[1d] offset 55m))
          ) unless on (job, processor) last_over_time(runnel_processor_shard_dead_letters_total[1h])
          or sum by (job, processor) (
            increase((max by (job, processor, shard) (last_over_time(runnel_processor_shard_dead_letters_total[3m])))[1h:1m])) > 0
          or (max by (job, processor) (last_over_time(runnel_processor_shard_dead_letters_total[3m])) > 0
            unless on (job, processor) last_over_time(runnel_processor_shard_dead_letters_total[1d] offset 55m)
            unless on (job, processor) last_over_time(runnel_processor_dead_letters_total[1d] offset 55m))
        labels: {severity: warning}
        annotations:
          summary: 'Processor {{ $labels.processor }} has new dead letters in the topic {{ $labels.processor }}.dead'

      # This count is part of the state too.
      - alert: RunnelProcessorLateRecords
        expr: |
          (
            increase(runnel_processor_late_records_total[1h]) > 0
            or (last_over_time(runnel_processor_late_records_total[3m]) > 0
              unless on (job, processor) last_over_time(runnel_processor_late_records_total[1d] offset 55m))
          ) unless on (job, processor) last_over_time(runnel_processor_shard_late_records_total[1h])
          or sum by (job, processor) (
            increase((max by (job, processor, shard) (last_over_time(runnel_processor_shard_late_records_total[3m])))[1h:1m])) > 0
          or (max by (job, processor) (last_over_time(runnel_processor_shard_late_records_total[3m])) > 0
            unless on (job, processor) last_over_time(runnel_processor_shard_late_records_total[1d] offset 55m)
            unless on (job, processor) last_over_time(runnel_processor_late_records_total[1d] offset 55m))
        labels: {severity: warning}
        annotations:
          summary: 'Windows of processor {{ $labels.processor }} lack records that came late; see the topic {{ $labels.processor }}.late'

      # A restarted processor is not stuck until it has loaded its state, so this takes the highest value of the last minutes.
      # The alert of a shard has no label of an instance, so it lasts when the shard moves.
      - alert: RunnelProcessorStuck
        expr: |
          max_over_time(runnel_processor_stuck[3m]) == 1 unless on (job, processor) last_over_time(runnel_processor_shard_stuck[3m])
          or max by (job, processor, shard) (max_over_time(runnel_processor_shard_stuck[3m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Processor {{ $labels.processor }} is stuck on a record, a window or a timer; the page and its log name it'

      - alert: RunnelProcessorFailing
        expr: max_over_time(runnel_processor_failing[3m]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Processor {{ $labels.processor }} keeps failing, or has ended with an error'

      # The second part is for a producer that writes seldom, and in the last hour has failed twice and never succeeded.
      - alert: RunnelProduceFailing
        expr: |
          rate(runnel_producer_failed_records_total[5m]) > 0
          or (changes(runnel_producer_failed_records_total[1h]) - resets(runnel_producer_failed_records_total[1h]) > 1
            unless increase(runnel_producer_records_total[1h]) > 0)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Records of producer "{{ $labels.producer }}" keep failing'

      # A failed metadata store counts as one failed partition.
      - alert: RunnelPartitionsUnhealthy
        expr: last_over_time(runnel_partitions_by_state{state!="ok"}[3m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} partitions are in the state {{ $labels.state }}'

      - alert: RunnelDiskLow
        expr: last_over_time(runnel_disk_free_bytes[3m]) / last_over_time(runnel_disk_capacity_bytes[3m]) < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the disk is free'

      # The counter also shows a stall that has begun and ended between two scrapes.
      - alert: RunnelDiskStalled
        expr: increase(runnel_disk_stalled_seconds_total[5m]) > 0 or last_over_time(runnel_disk_stall_seconds[3m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The disk has not answered for 5 seconds or more'

      - alert: RunnelSyncsSlow
        expr: histogram_quantile(0.99, rate(runnel_log_sync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'One sync in 100 takes longer than {{ $value | humanizeDuration }}'

      # A restarted program begins without lag or error, so the next two rules take the highest value of the last minutes.
      - alert: RunnelRemoteLagging
        expr: max_over_time(runnel_remote_lag_seconds[5m]) > 60
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: 'The remote copy is up to {{ $value | humanizeDuration }} behind'

      # This also covers a copy that advances, but cannot remove its old objects, or continues without its KMS key.
      - alert: RunnelRemoteFailing
        expr: max_over_time(runnel_remote_failing[5m]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The remote copy keeps failing'

      # The writer mends its copy within seconds, also right after a start, where increase does not see the count.
      - alert: RunnelRemoteDamaged
        expr: |
          increase(runnel_remote_damaged_objects_total[1h]) > 0
          or (max_over_time(runnel_remote_damaged_objects_total[55m]) > 0
            unless last_over_time(runnel_remote_damaged_objects_total[5m] offset 55m))
        labels: {severity: critical}
        annotations:
          summary: 'Objects of the remote copy have been deleted, archived or damaged'

      - alert: RunnelStandbyBehind
        expr: runnel_standby_lag_seconds > 120
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The standby has not had the whole copy for {{ $value | humanizeDuration }}'

      - alert: RunnelStandbySilent
        expr: runnel_remote_silent_standbys > 0 and runnel_remote_standbys == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'No standby follows the remote copy any more'

      - alert: RunnelMetricsIncomplete
        expr: last_over_time(runnel_metrics_incomplete[3m]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The engine is closed or cannot read its metadata, so other alerts may be silent'
