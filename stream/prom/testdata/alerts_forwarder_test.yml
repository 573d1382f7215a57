# The alerts of a forwarder, for promtool test rules.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - name: a failure outlasts a restart, and a short one raises nothing
    interval: 1m
    input_series:
      - {series: 'runnel_forwarder_failing{forwarder="denied"}', values: 1x68 stale 0}
      - {series: 'runnel_forwarder_blocked{forwarder="denied"}', values: 1x68 stale 0}
      - {series: 'runnel_forwarder_failing{forwarder="away"}', values: 1x68 stale 0}
      - {series: 'runnel_forwarder_blocked{forwarder="away"}', values: 0x68 stale 0}
      - {series: 'runnel_forwarder_sent_records_total{forwarder="away"}', values: 9x68 stale 0}
      - {series: 'runnel_forwarder_failing{forwarder="tunnel"}', values: 0x40 1x29}
      - {series: 'runnel_forwarder_blocked{forwarder="deploy"}', values: 0x66 1 0x2}
      - {series: 'runnel_forwarder_failing{forwarder="flaky"}', values: 1x70}
      - {series: 'runnel_forwarder_sent_records_total{forwarder="flaky"}', values: 0+5x70}
    alert_rule_test:
      - alertname: RunnelForwarderBlocked
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: critical, forwarder: denied}
            exp_annotations: {summary: 'Forwarder denied waits for a correction, such as a missing right or topic'}
      - alertname: RunnelForwarderOffline
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, forwarder: away}
            exp_annotations: {summary: 'Forwarder away has not reached its cluster for an hour'}

  - name: a loss counts for an hour, also if it came before the first scrape or while the device was away
    interval: 1m
    input_series:
      - {series: 'runnel_forwarder_dropped_records_total{forwarder="new"}', values: 0x110 3x9}
      - {series: 'runnel_forwarder_dropped_records_total{forwarder="away"}', values: 0x10 _x100 3x9}
      - {series: 'runnel_forwarder_dropped_records_total{forwarder="restarted"}', values: 3x120}
      - {series: 'runnel_forwarder_dropped_records_total{forwarder="old"}', values: 0x10 3x109}
      - {series: 'runnel_forwarder_dropped_records_total{forwarder="well"}', values: 0x120}
      - {series: 'runnel_forwarder_dead_records{forwarder="new"}', values: 0x110 3x9}
      - {series: 'runnel_forwarder_dead_records{forwarder="away"}', values: 0x10 _x100 3x9}
      - {series: 'runnel_forwarder_dead_records{forwarder="restarted"}', values: 3x120}
      - {series: 'runnel_forwarder_dead_records{forwarder="resent"}', values: 3x110 0x9}
      - {series: 'runnel_forwarder_dead_records{forwarder="well"}', values: 0x120}
      - {series: 'runnel_forwarder_sent_records_total{forwarder="restarted"}', values: 900x110 5x9}
    alert_rule_test:
      - alertname: RunnelForwarderDropped
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: critical, forwarder: new}
            exp_annotations: {summary: 'Records were deleted before forwarder new had sent them'}
          - exp_labels: {severity: critical, forwarder: away}
            exp_annotations: {summary: 'Records were deleted before forwarder away had sent them'}
          - exp_labels: {severity: critical, forwarder: restarted}
            exp_annotations: {summary: 'Records were deleted before forwarder restarted had sent them'}
      - alertname: RunnelForwarderDeadLetters
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: warning, forwarder: new}
            exp_annotations: {summary: 'The cluster has refused records of forwarder new for good'}
          - exp_labels: {severity: warning, forwarder: away}
            exp_annotations: {summary: 'The cluster has refused records of forwarder away for good'}
          - exp_labels: {severity: warning, forwarder: restarted}
            exp_annotations: {summary: 'The cluster has refused records of forwarder restarted for good'}
