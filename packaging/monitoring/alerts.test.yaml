# Run with `promtool test rules alerts.test.yaml`.
rule_files:
  - alerts.yaml
tests:
  - name: a problem that several servers report fires one alert for the datacenter
    interval: 1m
    input_series:
      - series: 'carrack_problems{code="no_leader", datacenter="dc1", instance="a"}'
        values: 0 1x5
      - series: 'carrack_problems{code="no_leader", datacenter="dc1", instance="b"}'
        values: 0 1x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackNoLeader", code="no_leader", datacenter="dc1", severity="critical"}'
            value: 1
  - name: a brief leader election fires no alert
    interval: 1m
    input_series:
      - series: 'carrack_problems{code="no_leader", datacenter="dc1", instance="a"}'
        values: 0 1 0 0
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
  - name: a problem of one server names that server
    interval: 1m
    input_series:
      - series: 'carrack_problems{code="no_issuer", datacenter="dc1", instance="a"}'
        values: 0x5
      - series: 'carrack_problems{code="no_issuer", datacenter="dc1", instance="b"}'
        values: 1x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackNoIssuer", code="no_issuer", datacenter="dc1", instance="b", severity="critical"}'
            value: 1
  - name: only the targets of carrack are watched
    interval: 1m
    input_series:
      - series: 'up{job="carrack"}'
        values: 0x5
      - series: 'up{job="node"}'
        values: 0x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackTargetDown", job="carrack", severity="warning"}'
            value: 1
  - name: an agent has no server
    interval: 1m
    input_series:
      - series: 'carrack_agent_stream_server'
        values: 2 0x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackAgentDisconnected", severity="warning"}'
            value: 1
  - name: renewals keep failing
    interval: 1m
    input_series:
      - series: 'carrack_leaf_renewals_total{outcome="failed"}'
        values: 0+1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackAgentRenewalsFailing", severity="warning"}'
            value: 1
  - name: an expired peer is accepted
    interval: 1m
    input_series:
      - series: 'carrack_expired_peers_accepted_total'
        values: 0 0 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackExpiredPeerAccepted", severity="warning"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: []
  - name: audit records are dropped
    interval: 1m
    input_series:
      - series: 'carrack_audit_records_dropped_total'
        values: 0 0 7x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="CarrackAuditRecordsDropped", severity="critical"}'
            value: 1
