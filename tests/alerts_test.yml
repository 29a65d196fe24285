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

  - name: a handover is brief, and a finite job has returned
    interval: 1m
    input_series:
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="running"}', values: "8x4 4 8x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="waiting"}', values: "0x4 4 0x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="returned"}', values: "1x15"}
    alert_rule_test:
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 5m, exp_alerts: []}
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 8m, exp_alerts: []}
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 15m, exp_alerts: []}

  - name: a shard stays idle in changing states, and only one node knows
    interval: 1m
    input_series:
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="stopping"}', values: "0 1 1 0x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="unowned"}', values: "0x2 1 0x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="waiting"}', values: "0x3 1 1 0x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="b", state="unowned"}', values: "0x15"}
    alert_rule_test:
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 3m, exp_alerts: []}
      - alertname: GossipgroupsJobRunsNowhere
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: prod, severity: critical}
            exp_annotations:
              summary: 1 shard(s) in prod run nowhere, or only on a busy member
              description: Run 'gossipgroups jobs' on any cluster host to see which, and why.
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 6m, exp_alerts: []}

  - name: an owner stays busy
    interval: 1m
    input_series:
      - {series: 'gossipgroups_shards{job="prod", instance="a", state="busy"}', values: "4x10"}
      - {series: 'gossipgroups_shards{job="prod", instance="b", state="busy"}', values: "4x10"}
    alert_rule_test:
      - {alertname: GossipgroupsJobRunsNowhere, eval_time: 2m, exp_alerts: []}
      - alertname: GossipgroupsJobRunsNowhere
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: prod, severity: critical}
            exp_annotations:
              summary: 4 shard(s) in prod run nowhere, or only on a busy member
              description: Run 'gossipgroups jobs' on any cluster host to see which, and why.

  - name: a job fails once and overlaps once
    interval: 1m
    input_series:
      - {series: 'gossipgroups_job_failures_total{job="prod", instance="a"}', values: "0 1x30"}
      - {series: 'gossipgroups_job_overlaps_total{job="prod", instance="a"}', values: "0x4 1x30"}
    alert_rule_test:
      - {alertname: GossipgroupsJobFailing, eval_time: 5m, exp_alerts: []}
      - {alertname: GossipgroupsJobFailing, eval_time: 17m, exp_alerts: []}
      - {alertname: GossipgroupsJobOverlapped, eval_time: 4m, exp_alerts: []}
      - alertname: GossipgroupsJobOverlapped
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: prod, severity: warning}
            exp_annotations:
              summary: A job in prod ran on two members at once
              description: A partition or a pause caused it. The log names the job; check that its store uses fencing tokens.
      - {alertname: GossipgroupsJobOverlapped, eval_time: 20m, exp_alerts: []}

  - name: a job keeps failing, and a log handler is blocked
    interval: 1m
    input_series:
      - {series: 'gossipgroups_job_failures_total{job="prod", instance="a"}', values: "0+1x30"}
      - {series: 'gossipgroups_dropped_logs_total{job="prod", instance="a"}', values: "0x4 50x30"}
    alert_rule_test:
      - alertname: GossipgroupsJobFailing
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: prod, severity: warning}
            exp_annotations:
              summary: Jobs in prod keep raising exceptions
              description: Run 'gossipgroups jobs' to see where they raised, and see those members' logs for the tracebacks.
      - {alertname: GossipgroupsLogsDropped, eval_time: 4m, exp_alerts: []}
      - alertname: GossipgroupsLogsDropped
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: prod, instance: a, severity: warning}
            exp_annotations:
              summary: a is dropping log records
              description: A log handler is blocked. Check the process's stderr pipe and any network handlers.

  - name: two clusters lose every node, one is redeployed at once, and one loses a single node
    interval: 1m
    input_series:
      - {series: 'gossipgroups_reachable{job="down", instance="a"}', values: "1x4 stale _x5 1x5"}
      - {series: 'up{job="down", instance="a"}', values: "1x4 0x5 1x5"}
      - {series: 'gossipgroups_reachable{job="vanished", instance="a"}', values: "1x4 stale"}
      - {series: 'gossipgroups_reachable{job="recreated", instance="a"}', values: "1x4 stale"}
      - {series: 'gossipgroups_reachable{job="recreated", instance="b"}', values: "_x7 1x10"}
      - {series: 'gossipgroups_reachable{job="prod", instance="a"}', values: "1x15"}
      - {series: 'up{job="prod", instance="b"}', values: "1x4 0x10"}
    promql_expr_test:
      - {expr: 'group by (job) (ALERTS{alertstate="firing"})', eval_time: 7m, exp_samples: []}
      - expr: 'group by (job) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{labels: '{job="down"}', value: 1}, {labels: '{job="vanished"}', value: 1}]
    alert_rule_test:
      - alertname: GossipgroupsClusterDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: vanished, severity: critical}
            exp_annotations:
              summary: No node in vanished reports metrics
              description: Every node is down or cannot be scraped. If you have retired the cluster, silence this alert for a week.

  - name: another cluster sends to a reused address for a minute
    interval: 30s
    input_series:
      - {series: 'gossipgroups_dropped_datagrams_total{job="prod", instance="a", reason="sealed"}', values: "0x9 5 15 20x40"}
    promql_expr_test:
      - {expr: 'last_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 20m, exp_samples: []}

  - name: jobs wait for a lost host until it is forgotten
    interval: 1m
    input_series:
      - {series: 'gossipgroups_jobs_waiting{job="prod", instance="a"}', values: "0x4 1x5 0x5"}
      - {series: 'gossipgroups_jobs_waiting{job="prod", instance="seed"}', values: "0x4 1x5 0x5"}
      - {series: 'gossipgroups_jobs_waiting{job="other", instance="a"}', values: "0x16"}
    alert_rule_test:
      - {alertname: GossipgroupsJobsWaiting, eval_time: 6m, exp_alerts: []}
      - alertname: GossipgroupsJobsWaiting
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: prod, severity: critical}
            exp_annotations:
              summary: Jobs in prod wait for absent hosts, as 2 node(s) see it
              description: Run 'gossipgroups jobs' beside a waiting node to see the hosts. Restore them, or run 'gossipgroups forget' if they are down.
      - {alertname: GossipgroupsJobsWaiting, eval_time: 11m, exp_alerts: []}
