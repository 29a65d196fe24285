# What fires when, for `promtool test rules`. Three nodes are scraped each minute.
rule_files: [../docs/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - name: one of three is killed
    interval: 1m
    input_series:
      - {series: 'gossipgroups_nodes{job="prod", instance="a", status="alive"}', values: "3x4 2x20"}
      - {series: 'gossipgroups_nodes{job="prod", instance="b", status="alive"}', values: "3x4 2x20"}
      - {series: 'gossipgroups_nodes{job="prod", instance="c", status="alive"}', values: "3x4 stale"}
      - {series: 'gossipgroups_nodes{job="prod", instance="a", status="dead"}', values: "0x4 1x20"}
      - {series: 'gossipgroups_nodes{job="prod", instance="b", status="dead"}', values: "0x4 1x20"}
      - {series: 'gossipgroups_reachable{job="prod", instance="a"}', values: "1x25"}
      - {series: 'gossipgroups_reachable{job="prod", instance="b"}', values: "1x25"}
      - {series: 'gossipgroups_reachable{job="prod", instance="c"}', values: "1x4 stale"}
    alert_rule_test:
      - {alertname: GossipgroupsNodeFailed, eval_time: 4m, exp_alerts: []}
      - alertname: GossipgroupsNodeFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: prod, severity: warning}
            exp_annotations:
              summary: A node of prod has failed
              description: "'gossipgroups nodes --dead' on any host of the cluster says which, and since when."
      - {alertname: GossipgroupsNodeFailed, eval_time: 15m, exp_alerts: []}
      - {alertname: GossipgroupsNodesMissing, eval_time: 15m, exp_alerts: []}

  - name: one of three is cut off
    interval: 1m
    input_series:
      - {series: 'gossipgroups_nodes{job="prod", instance="a", status="alive"}', values: "3x4 2x20"}
      - {series: 'gossipgroups_nodes{job="prod", instance="b", status="alive"}', values: "3x4 2x20"}
      - {series: 'gossipgroups_nodes{job="prod", instance="c", status="alive"}', values: "3x4 1x20"}
      - {series: 'gossipgroups_reachable{job="prod", instance="a"}', values: "1x25"}
      - {series: 'gossipgroups_reachable{job="prod", instance="b"}', values: "1x25"}
      - {series: 'gossipgroups_reachable{job="prod", instance="c"}', values: "1x4 0x20"}
    alert_rule_test:
      - {alertname: GossipgroupsNodesMissing, eval_time: 4m, exp_alerts: []}
      - alertname: GossipgroupsNodesMissing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: prod, severity: critical}
            exp_annotations:
              summary: A node of prod sees only 1 of the running nodes
              description: The network is split, or nodes have another cluster name or other keys. 'gossipgroups check' says which.
      - alertname: GossipgroupsNodeUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: prod, instance: c, severity: critical}
            exp_annotations:
              summary: Others do not reach c at the address that it tells them
              description: Set its 'advertise'. 'gossipgroups check' on its host names the address.

  - name: changes do not converge, one node has other keys, and another one is too busy
    interval: 1m
    input_series:
      - {series: 'gossipgroups_late_changes_total{job="prod", instance="a"}', values: "0x4 1+1x20"}
      - {series: 'gossipgroups_dropped_datagrams_total{job="prod", instance="a", reason="sealed"}', values: "0+9x25"}
      - {series: 'gossipgroups_dropped_datagrams_total{job="prod", instance="a", reason="replayed"}', values: "0+9x25"}
      - {series: 'gossipgroups_stalls_total{job="prod", instance="b"}', values: "0+3x25"}
      - {series: 'gossipgroups_over_limit_total{job="prod", instance="a", limit="groups"}', values: "0+1x25"}
    alert_rule_test:
      - alertname: GossipgroupsChangesLate
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, severity: warning}
            exp_annotations:
              summary: Changes in prod do not converge in time
              description: Datagrams get lost, nodes are too busy, or a limit is reached. 'gossipgroups check' says which.
      - alertname: GossipgroupsStrangers
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, instance: a, reason: sealed, severity: warning}
            exp_annotations:
              summary: "a goes on dropping datagrams: sealed"
              description: Somebody has other keys or another cluster name. The log of the node names the sender.
      - alertname: GossipgroupsNodeStalls
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, instance: b, severity: warning}
            exp_annotations:
              summary: "b wakes up too late: its process or machine is too busy"
              description: Others may take it for dead. Give it more processor time, or see docs/configuration.md.
      - alertname: GossipgroupsLimitReached
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, limit: groups, severity: critical}
            exp_annotations:
              summary: prod has as many groups as it can hold
              description: The log of any node names who has written most.
