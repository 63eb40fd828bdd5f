# For `promtool test rules`.
rule_files: [../../../../docs/deploy/prometheus-rules.yml]
evaluation_interval: 2m
tests:
  # The targets vanish for 30 hours, beside another job with "etcd" in its name.
  - interval: 2m
    input_series:
      - series: up{job="oarlock", instance="a"}
        values: 1+0x5 stale _x900 1+0x50
      - series: up{job="kube-etcd", instance="b"}
        values: 1+0x960
    alert_rule_test:
      - { alertname: OarlockNoMembers, eval_time: 10m, exp_alerts: [] }
      - alertname: OarlockNoMembers
        eval_time: 20m
        exp_alerts: &lost
          - exp_labels: { job: oarlock, severity: critical }
            exp_annotations:
              summary: Prometheus finds no member of a cluster.
              description: No member is a target. Check for pending pods, and the discovery of the targets.
      - { alertname: OarlockNoMembers, eval_time: 80m, exp_alerts: *lost }
      - { alertname: OarlockNoMembers, eval_time: 30h, exp_alerts: *lost }
      - { alertname: OarlockNoMembers, eval_time: 31h, exp_alerts: [] }

  # The alert without a job ends too.
  - interval: 2m
    input_series:
      - series: up{job="oarlock", instance="a"}
        values: 1+0x5 stale _x10 1+0x10
    alert_rule_test:
      - { alertname: OarlockNoMembers, eval_time: 40m, exp_alerts: [] }
