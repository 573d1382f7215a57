# The alerts of bounds, for promtool test rules.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - name: refusals or waits that last raise an alert, and a burst does not
    interval: 1m
    input_series:
      - {series: 'runnel_topic_refused_records_total{topic="refusing"}', values: 0+5x30}
      - {series: 'runnel_topic_blocked_calls{topic="blocking"}', values: 1x30}
      - {series: 'runnel_topic_refused_records_total{topic="burst"}', values: 0x24 900x5}
      - {series: 'runnel_topic_blocked_calls{topic="burst"}', values: 0x24 9 0x4}
      - {series: 'runnel_queue_refused_records_total{queue="refusing"}', values: 0+5x30}
      - {series: 'runnel_queue_blocked_calls{queue="blocking"}', values: 1x30}
      - {series: 'runnel_queue_refused_records_total{queue="burst"}', values: 0x24 900x5}
    alert_rule_test:
      - alertname: RunnelTopicFull
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, topic: refusing}
            exp_annotations: {summary: 'Topic refusing keeps being full; runnel_group_lag_bytes shows the group that is behind'}
          - exp_labels: {severity: warning, topic: blocking}
            exp_annotations: {summary: 'Topic blocking keeps being full; runnel_group_lag_bytes shows the group that is behind'}
      - alertname: RunnelQueueFull
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, queue: refusing}
            exp_annotations: {summary: 'Queue refusing keeps being full'}
          - exp_labels: {severity: warning, queue: blocking}
            exp_annotations: {summary: 'Queue blocking keeps being full'}

  - name: dropped records count for an hour
    interval: 1m
    input_series:
      - {series: 'runnel_topic_dropped_records_total{topic="new"}', values: 0x110 3x9}
      - {series: 'runnel_topic_dropped_records_total{topic="old"}', values: 0x10 3x109}
    alert_rule_test:
      - alertname: RunnelRecordsDropped
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: critical, topic: new}
            exp_annotations: {summary: 'Records with acks=0 were lost because new or its queue was full'}

  - name: dead jobs that keep growing raise an alert, also across a restart, and those that are level, few or cancelled do not
    interval: 2m
    input_series:
      - {series: 'runnel_queue_dead_records{queue="growing"}', values: 0+100x100 _x4 10500+100x15}
      - {series: 'runnel_queue_dead_records{queue="level"}', values: 90000x120}
      - {series: 'runnel_queue_dead_records{queue="few"}', values: 0+10x120}
      - {series: 'runnel_queue_dead_records{queue="cancelled"}', values: 0+500x110 0x9}
    alert_rule_test:
      - alertname: RunnelDeadJobsGrowing
        eval_time: 4h
        exp_alerts:
          - exp_labels: {severity: warning, queue: growing}
            exp_annotations: {summary: 'The dead jobs of growing have grown by 12000 within a day; set KeepDead, or cancel them'}
