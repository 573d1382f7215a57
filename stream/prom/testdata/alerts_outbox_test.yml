# The alerts of an outbox, for promtool test rules. Those that fire do so at minute 20, just after a restart.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'runnel_outbox_failed_rows{outbox="stuck"}', values: 2x18 stale _}
      - {series: 'runnel_outbox_failed_rows{outbox="deploy"}', values: 0x17 2x2}
      - {series: 'runnel_outbox_failed_rows{outbox="well"}', values: 0x20}
      - {series: 'runnel_outbox_oldest_seconds{outbox="stuck"}', values: 0+60x17 stale 0 60}
      - {series: 'runnel_outbox_pending_rows{outbox="stuck"}', values: 7x17 stale 7 7}
      - {series: 'runnel_outbox_oldest_seconds{outbox="drained"}', values: 0+60x17 0x2}
      - {series: 'runnel_outbox_pending_rows{outbox="drained"}', values: 7x17 0x2}
      - {series: 'runnel_outbox_oldest_seconds{outbox="well"}', values: 2x20}
      - {series: 'runnel_outbox_pending_rows{outbox="well"}', values: 900x20}
      - {series: 'runnel_outbox_failing{outbox="stuck"}', values: 1x18 stale 0}
      - {series: 'runnel_outbox_failing{outbox="failover"}', values: 0x16 1 0x2}
      - {series: 'runnel_outbox_failing{outbox="well"}', values: 0x20}
    alert_rule_test:
      - alertname: RunnelOutboxRowsFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, outbox: stuck}
            exp_annotations: {summary: '2 rows of outbox stuck cannot be produced'}
      - alertname: RunnelOutboxBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, outbox: stuck}
            exp_annotations: {summary: 'A row of outbox stuck has waited for 17m 0s'}
      - alertname: RunnelOutboxFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, outbox: stuck}
            exp_annotations: {summary: 'The relay of outbox stuck keeps failing'}
