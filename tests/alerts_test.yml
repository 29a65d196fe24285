# Alert scenarios for `promtool test rules`. Three nodes are scraped each minute.
rule_files: [../docs/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - name: one of three nodes is killed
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
              summary: A node in prod has failed
              description: "Run 'gossipgroups nodes --dead' on any cluster host to see which node failed and when."
      - {alertname: GossipgroupsNodeFailed, eval_time: 15m, exp_alerts: []}
      - {alertname: GossipgroupsNodesMissing, eval_time: 15m, exp_alerts: []}

  - name: one of three nodes is partitioned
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
              summary: A node in prod sees only 1 of the running nodes
              description: The network is partitioned, or cluster names or keys differ. Run 'gossipgroups check'.
      - alertname: GossipgroupsNodeUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: prod, instance: c, severity: critical}
            exp_annotations:
              summary: Peers cannot reach c at its advertised address
              description: Run 'gossipgroups check' on its host to see the address, then set 'advertise'.

  - name: late changes, mismatched keys, stalls and an exhausted limit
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
              summary: Changes in prod are missing the convergence deadline
              description: Likely causes are packet loss, overloaded nodes or an exhausted limit. Run 'gossipgroups check'.
      - alertname: GossipgroupsStrangers
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, instance: a, reason: sealed, severity: warning}
            exp_annotations:
              summary: "a keeps dropping datagrams: sealed"
              description: A sender uses different keys or a different cluster name. See the node's log for its address.
      - alertname: GossipgroupsNodeStalls
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, instance: b, severity: warning}
            exp_annotations:
              summary: "b is stalling: its process or host is overloaded"
              description: Peers may declare it dead. Give it more CPU, or see docs/configuration.md.
      - alertname: GossipgroupsLimitReached
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prod, limit: groups, severity: critical}
            exp_annotations:
              summary: prod has reached its limit on groups
              description: See any node's log for the top writer.
