# The alerts of a standby and of a damaged remote copy, for promtool test rules.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'runnel_remote_damaged_objects_total{instance="mended"}', values: 0x70 3x9}
      - {series: 'runnel_remote_damaged_objects_total{instance="at-start"}', values: _x70 1x9}
      - {series: 'runnel_remote_damaged_objects_total{instance="long-ago"}', values: 2x80}
      - {series: 'runnel_remote_damaged_objects_total{instance="well"}', values: 0x80}
      - {series: 'runnel_standby_lag_seconds{instance="cut-off"}', values: 1x59 0+60x20}
      - {series: 'runnel_standby_lag_seconds{instance="downloading"}', values: _x72 0+60x8}
      - {series: 'runnel_standby_lag_seconds{instance="well"}', values: 1x80}
      - {series: 'runnel_remote_silent_standbys{instance="alone"}', values: 0x69 1x10}
      - {series: 'runnel_remote_standbys{instance="alone"}', values: 1x69 0x10}
      - {series: 'runnel_remote_silent_standbys{instance="replaced"}', values: 0x69 1x10}
      - {series: 'runnel_remote_standbys{instance="replaced"}', values: 1x80}
      - {series: 'runnel_remote_silent_standbys{instance="single"}', values: 0x80}
      - {series: 'runnel_remote_standbys{instance="single"}', values: 0x80}
    promql_expr_test:
      - expr: sum by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="RunnelRemoteDamaged",instance="mended"}', value: 1}
          - {labels: '{alertname="RunnelRemoteDamaged",instance="at-start"}', value: 1}
          - {labels: '{alertname="RunnelStandbyBehind",instance="cut-off"}', value: 1}
          - {labels: '{alertname="RunnelStandbySilent",instance="alone"}', value: 1}
