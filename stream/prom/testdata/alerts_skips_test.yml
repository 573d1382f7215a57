# The alert of skipped records, for promtool test rules. Its series begins with the first skip.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'runnel_group_skipped_records_total{group="first"}', values: _x70 4900x9}
      - {series: 'runnel_group_skipped_records_total{group="again"}', values: 3x70 7x9}
      - {series: 'runnel_group_skipped_records_total{group="long-ago"}', values: 2x80}
      - {series: 'runnel_group_skipped_records_total{instance="without-a-group"}', values: _x70 5x9}
    promql_expr_test:
      - expr: sum by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="RunnelRecordsSkipped",group="first"}', value: 1}
          - {labels: '{alertname="RunnelRecordsSkipped",group="again"}', value: 1}
