# Run with `promtool test rules alerts_test.yml`.

rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster raises nothing
    interval: 15s
    input_series:
      - {series: 'up{job="connserver", instance="a:9390"}', values: 1x120}
      - {series: 'connserver_group_served{node="n1", group="0"}', values: 1x120}
      - {series: 'connserver_process_ready{process="g-n1"}', values: 1x120}
      - {series: 'connserver_process_restarts_total{process="g-n1"}', values: 4x120}
      - {series: 'connserver_takeovers_total{node="n1"}', values: 1 2x119}
      - {series: 'connserver_handoffs_total{node="n1"}', values: 0x120}
      - {series: 'connserver_log_bytes{node="n1"}', values: 100x120}
      - {series: 'connserver_log_limit_bytes{node="n1"}', values: 1000x120}
      - {series: 'connserver_gateway_reply_seconds_bucket{le="0.025"}', values: 0+99x120}
      - {series: 'connserver_gateway_reply_seconds_bucket{le="+Inf"}', values: 0+100x120}
      - {series: 'connserver_loop_delay_seconds_bucket{process="g-n1", le="0.005"}', values: 0+15x120}
      - {series: 'connserver_loop_delay_seconds_bucket{process="g-n1", le="+Inf"}', values: 0+15x120}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m}
      - {expr: ALERTS, eval_time: 30m}

  - name: each problem raises its alert, after the time in `for`
    interval: 15s
    input_series:
      - {series: 'up{job="connserver", instance="a:9390"}', values: 0x120}
      - {series: 'connserver_alert_info{severity="critical", about="node", name="node-twice", subject="n3"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="warning", about="link"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="warning", about="placement"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="critical", about="process"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="critical", about="group"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="warning", about="plugin"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="critical", about="storage"}', values: 1x120}
      - {series: 'connserver_alert_info{severity="warning", about="clients"}', values: 1x120}
      - {series: 'connserver_group_served{node="n1", group="0"}', values: 1x120}
      - {series: 'connserver_process_ready{process="w-n1-1"}', values: 0x120}
      - {series: 'connserver_process_restarts_total{process="w-n1-1"}', values: 0+1x120}
      - {series: 'connserver_takeovers_total{node="n1"}', values: 0+1x120}
      - {series: 'connserver_handoffs_total{node="n1"}', values: 0x120}
      - {series: 'connserver_log_bytes{node="n1"}', values: 900x120}
      - {series: 'connserver_log_limit_bytes{node="n1"}', values: 1000x120}
      - {series: 'connserver_gateway_reply_seconds_bucket{le="0.5"}', values: 0+90x120}
      - {series: 'connserver_gateway_reply_seconds_bucket{le="2.5"}', values: 0+100x120}
      - {series: 'connserver_gateway_reply_seconds_bucket{le="+Inf"}', values: 0+100x120}
      - {series: 'connserver_loop_delay_seconds_bucket{process="w-n1-1", le="0.1"}', values: 0+5x120}
      - {series: 'connserver_loop_delay_seconds_bucket{process="w-n1-1", le="0.5"}', values: 0+15x120}
      - {series: 'connserver_loop_delay_seconds_bucket{process="w-n1-1", le="+Inf"}', values: 0+15x120}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 0m}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ConnServerNode", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerPlacement", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerProcess", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerGroup", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerPlugin", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerStorage", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerClients", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerHostDown", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerProcessNotReady", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerRestarts", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerLink", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerFailovers", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerLogFillsUp", severity="critical"}', value: 1}
          - {labels: '{alertname="ConnServerSlowReplies", severity="warning"}', value: 1}
          - {labels: '{alertname="ConnServerBusyLoop", severity="warning"}', value: 1}

  - name: a dead host is one page that names its node
    interval: 15s
    input_series:
      - {series: 'up{job="connserver", cluster="demo", instance="a:9390"}', values: 1x120}
      - {series: 'up{job="connserver", cluster="demo", instance="c:9390"}', values: 1x20 0x100}
      - {series: 'connserver_node_alive{cluster="demo", node="n1", peer="n3"}', values: 1x20 0x100}
      - {series: 'connserver_node_alive{cluster="demo", node="n3", peer="n1"}', values: 1x20 _x100}
      - {series: 'connserver_group_served{cluster="demo", node="n1", group="0"}', values: 1x120}
      - {series: 'connserver_group_served{cluster="demo", node="n1", group="1"}', values: 1x20 0 1x99}
      - {series: 'connserver_process_ready{cluster="demo", node="n3", process="g-n3"}', values: 1x20 _x100}
      - {series: 'connserver_takeovers_total{cluster="demo", node="n1"}', values: 1x20 2x100}
      - {series: 'connserver_handoffs_total{cluster="demo", node="n1"}', values: 0x120}
      - series: 'connserver_alert_info{cluster="demo", node="n1", severity="critical", about="node", subject="n3", name="node-dead"}'
        values: _x20 1x100
    promql_expr_test:
      - expr: count by (alertname, severity, subject) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="ConnServerNode", severity="critical", subject="n3"}', value: 1}

  - name: a host that is stopped in order is none
    interval: 15s
    input_series:
      - {series: 'up{job="connserver", cluster="demo", instance="a:9390"}', values: 1x120}
      - {series: 'up{job="connserver", cluster="demo", instance="c:9390"}', values: 1x20 0x100}
      - {series: 'connserver_node_alive{cluster="demo", node="n1", peer="n3"}', values: 1x20 0x100}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m}

  - name: groups that take long to start are one alert
    interval: 15s
    input_series:
      # n1 sees a primary for group 0, but n3 cannot reach it
      - {series: 'connserver_group_served{node="n1", group="0"}', values: 1x120}
      - {series: 'connserver_group_served{node="n3", group="0"}', values: 0x120}
      - {series: 'connserver_group_served{node="n1", group="1"}', values: 0x120}
      - {series: 'connserver_group_served{node="n1", group="2"}', values: 0x120}
      - {series: 'connserver_alert_info{severity="critical", about="group", subject="1", name="group-unserved"}', values: _x60 1x60}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="ConnServerGroupNotServed", severity="critical"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ConnServerGroup", severity="critical"}', value: 1}

  - name: while no host answers, each is named
    interval: 15s
    input_series:
      - {series: 'up{job="connserver", cluster="demo", instance="a:9390"}', values: 0x120}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="ConnServerHostDown", instance="a:9390"}', value: 1}
