# The alerts of a processor with shards, for promtool test rules.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  # Old dead letters raise no alert after a move or a split, or when one instance gets all shards. One during a move does.
  - interval: 1m
    input_series:
      - {series: 'runnel_processor_shard_dead_letters_total{processor="bad", shard="0", instance="a"}', values: 50x180}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="bad", shard="1", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="bad", shard="1", instance="b"}', values: _x112 8x70}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="moved", shard="0", instance="b"}', values: 2x180}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="moved", shard="1", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="moved", shard="1", instance="b"}', values: _x115 7x70}
      - {series: 'runnel_processor_dead_letters_total{processor="moved", instance="b"}', values: _x115 9x70}
      - {series: 'runnel_processor_dead_letters_total{processor="split", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="split", shard="0", instance="b"}', values: _x112 7x70}
      - {series: 'runnel_processor_shard_dead_letters_total{processor="new", shard="1", instance="a"}', values: _x115 3x70}
      - {series: 'runnel_processor_dead_letters_total{processor="new", instance="a"}', values: _x115 3x70}
    alert_rule_test:
      - alertname: RunnelProcessorDeadLetters
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: warning, processor: bad}
            exp_annotations: {summary: 'Processor bad has new dead letters in the topic bad.dead'}
          - exp_labels: {severity: warning, processor: new}
            exp_annotations: {summary: 'Processor new has new dead letters in the topic new.dead'}
      - alertname: RunnelProcessorDeadLetters
        eval_time: 180m
        exp_alerts: []

  # The same holds for late records.
  - interval: 1m
    input_series:
      - {series: 'runnel_processor_shard_late_records_total{processor="bad", shard="0", instance="a"}', values: 50x180}
      - {series: 'runnel_processor_shard_late_records_total{processor="bad", shard="1", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_late_records_total{processor="bad", shard="1", instance="b"}', values: _x112 8x70}
      - {series: 'runnel_processor_shard_late_records_total{processor="moved", shard="0", instance="b"}', values: 2x180}
      - {series: 'runnel_processor_shard_late_records_total{processor="moved", shard="1", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_late_records_total{processor="moved", shard="1", instance="b"}', values: _x115 7x70}
      - {series: 'runnel_processor_late_records_total{processor="moved", instance="b"}', values: _x115 9x70}
      - {series: 'runnel_processor_late_records_total{processor="split", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_shard_late_records_total{processor="split", shard="0", instance="b"}', values: _x112 7x70}
      - {series: 'runnel_processor_shard_late_records_total{processor="new", shard="1", instance="a"}', values: _x115 3x70}
      - {series: 'runnel_processor_late_records_total{processor="new", instance="a"}', values: _x115 3x70}
    alert_rule_test:
      - alertname: RunnelProcessorLateRecords
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: warning, processor: bad}
            exp_annotations: {summary: 'Windows of processor bad lack records that came late; see the topic bad.late'}
          - exp_labels: {severity: warning, processor: new}
            exp_annotations: {summary: 'Windows of processor new lack records that came late; see the topic new.late'}
      - alertname: RunnelProcessorLateRecords
        eval_time: 180m
        exp_alerts: []

  # A stuck shard keeps its alert when it moves. Short failures of different shards do not add up to one.
  - interval: 1m
    input_series:
      - {series: 'runnel_processor_shard_stuck{processor="moved", shard="1", instance="a"}', values: 1x15 stale}
      - {series: 'runnel_processor_stuck{processor="moved", instance="a"}', values: 1x15 0x4}
      - {series: 'runnel_processor_shard_stuck{processor="moved", shard="1", instance="b"}', values: 0x16 1x3}
      - {series: 'runnel_processor_stuck{processor="moved", instance="b"}', values: 0x16 1x3}
      - {series: 'runnel_processor_shard_stuck{processor="retried", shard="0", instance="a"}', values: 0x13 1 1 0x4}
      - {series: 'runnel_processor_shard_stuck{processor="retried", shard="1", instance="a"}', values: 0x16 1 1 0 0}
      - {series: 'runnel_processor_stuck{processor="retried", instance="a"}', values: 0x13 1 1 0 1 1 0 0}
    alert_rule_test:
      - alertname: RunnelProcessorStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, processor: moved, shard: '1'}
            exp_annotations: {summary: 'Processor moved is stuck on a record, a window or a timer; the page and its log name it'}

  # A shard that waits within MaxDelay does not hide one that is behind. One that is only busy raises no alert.
  - interval: 1m
    input_series:
      - {series: 'runnel_group_lag_seconds{group="hot", topic="t"}', values: 600x20}
      - {series: 'runnel_processor_awaited_partitions{processor="hot", instance="a"}', values: 1x20}
      - {series: 'runnel_processor_shard_waiting{processor="hot", shard="0", instance="a"}', values: 1x20}
      - {series: 'runnel_processor_shard_lag_offsets{processor="hot", shard="0", instance="b"}', values: 90x20}
      - {series: 'runnel_processor_shard_lag_offsets{processor="hot", shard="1", instance="b"}', values: 40x20}
      - {series: 'runnel_processor_shard_clock_seconds{processor="hot", shard="1", instance="b"}', values: 0+10x20}
      - {series: 'runnel_group_lag_seconds{group="busy", topic="t"}', values: 600x20}
      - {series: 'runnel_processor_awaited_partitions{processor="busy", instance="a"}', values: 1x20}
      - {series: 'runnel_processor_shard_waiting{processor="busy", shard="0", instance="a"}', values: 1x20}
      - {series: 'runnel_processor_shard_lag_offsets{processor="busy", shard="0", instance="b"}', values: 90x20}
      - {series: 'runnel_processor_shard_lag_offsets{processor="busy", shard="1", instance="b"}', values: 40x20}
      - {series: 'runnel_processor_shard_clock_seconds{processor="busy", shard="1", instance="b"}', values: 0+60x20}
    alert_rule_test:
      - alertname: RunnelGroupLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: hot, topic: t}
            exp_annotations: {summary: 'Group hot is 10m 0s behind in t'}
