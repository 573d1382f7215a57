# The alerts of a processor, for promtool test rules.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  # Those that fire do so at minute 20, just after a restart.
  - interval: 1m
    input_series:
      - {series: 'runnel_processor_stuck{processor="stuck"}', values: 1x18 stale 0}
      - {series: 'runnel_processor_stuck{processor="retried"}', values: 0x16 1 0x2}
      - {series: 'runnel_processor_stuck{processor="well"}', values: 0x20}
      - {series: 'runnel_processor_failing{processor="down"}', values: 1x18 stale 0}
      - {series: 'runnel_processor_failing{processor="failover"}', values: 0x16 1 0x2}
      - {series: 'runnel_processor_failing{processor="well"}', values: 0x20}
    alert_rule_test:
      - alertname: RunnelProcessorStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, processor: stuck}
            exp_annotations: {summary: 'Processor stuck is stuck on a record, a window or a timer; the page and its log name it'}
      - alertname: RunnelProcessorFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, processor: down}
            exp_annotations: {summary: 'Processor down keeps failing, or has ended with an error'}

  # Old dead letters raise no alert after a restart, or on a new instance. New ones do, also those from before a scrape.
  - interval: 1m
    input_series:
      - {series: 'runnel_processor_dead_letters_total{processor="bad"}', values: 7x109 stale _x2 8x70}
      - {series: 'runnel_processor_dead_letters_total{processor="new"}', values: _x115 3x70}
      - {series: 'runnel_processor_dead_letters_total{processor="restarted"}', values: 7x109 stale _x2 7x70}
      - {series: 'runnel_processor_dead_letters_total{processor="moved", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_dead_letters_total{processor="moved", instance="b"}', values: _x112 7x70}
      - {series: 'runnel_processor_dead_letters_total{processor="well"}', values: _x115 0x70}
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
      - {series: 'runnel_processor_late_records_total{processor="bad"}', values: 7x109 stale _x2 8x70}
      - {series: 'runnel_processor_late_records_total{processor="new"}', values: _x115 3x70}
      - {series: 'runnel_processor_late_records_total{processor="restarted"}', values: 7x109 stale _x2 7x70}
      - {series: 'runnel_processor_late_records_total{processor="moved", instance="a"}', values: 7x109 stale}
      - {series: 'runnel_processor_late_records_total{processor="moved", instance="b"}', values: _x112 7x70}
      - {series: 'runnel_processor_late_records_total{processor="well"}', values: _x115 0x70}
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

  # A wait within MaxDelay is no lag, but hides neither an outage nor the lag that stays after it.
  - interval: 1m
    input_series:
      - {series: 'runnel_group_lag_seconds{group="waits", topic="t", job="server"}', values: 600x20}
      - {series: 'runnel_processor_awaited_partitions{processor="waits", job="app"}', values: 1x18 stale 0}
      - {series: 'runnel_processor_holding_partitions{processor="waits", job="app"}', values: 0x20}
      - {series: 'runnel_group_lag_seconds{group="held", topic="t"}', values: 600x20}
      - {series: 'runnel_processor_awaited_partitions{processor="held"}', values: 1x20}
      - {series: 'runnel_processor_holding_partitions{processor="held"}', values: 1x20}
      - {series: 'runnel_group_lag_seconds{group="slow", topic="t"}', values: 600x20}
      - {series: 'runnel_processor_awaited_partitions{processor="slow"}', values: 1x5 0x14}
    alert_rule_test:
      - alertname: RunnelGroupLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: held, topic: t}
            exp_annotations: {summary: 'Group held is 10m 0s behind in t'}
          - exp_labels: {severity: warning, group: slow, topic: t}
            exp_annotations: {summary: 'Group slow is 10m 0s behind in t'}
