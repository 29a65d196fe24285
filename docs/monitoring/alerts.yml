# Prometheus alert rules. Each job is treated as one cluster.
# See docs/troubleshooting.md for how to diagnose each alert.
groups:
  - name: gossipgroups
    rules:
      - alert: GossipgroupsNodeFailed
        expr: max by (job) (delta(gossipgroups_nodes{status="dead"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node in {{ $labels.job }} has failed
          description: "Run 'gossipgroups nodes --dead' on any cluster host to see which node failed and when."

      - alert: GossipgroupsNodesMissing
        expr: |
          min by (job) (sum by (job, instance) (gossipgroups_nodes{status=~"alive|suspect"}))
            < count by (job) (gossipgroups_reachable)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A node in {{ $labels.job }} sees only {{ $value }} of the running nodes
          description: The network is partitioned, or cluster names or keys differ. Run 'gossipgroups check'.

      - alert: GossipgroupsNodeUnreachable
        expr: gossipgroups_reachable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Peers cannot reach {{ $labels.instance }} at its advertised address
          description: Run 'gossipgroups check' on its host to see the address, then set 'advertise'.

      - alert: GossipgroupsChangesLate
        expr: sum by (job) (increase(gossipgroups_late_changes_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Changes in {{ $labels.job }} are missing the convergence deadline
          description: Likely causes are packet loss, overloaded nodes or an exhausted limit. Run 'gossipgroups check'.

      - alert: GossipgroupsStrangers
        expr: |
          sum by (job, instance, reason) (rate(gossipgroups_dropped_datagrams_total{
            reason=~"not sealed|sealed|unknown key|forged|cluster or checksum|version"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps dropping datagrams: {{ $labels.reason }}"
          description: A sender uses different keys or a different cluster name. See the node's log for its address.

      - alert: GossipgroupsNodeStalls
        expr: increase(gossipgroups_stalls_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is stalling: its process or host is overloaded"
          description: Peers may declare it dead. Give it more CPU, or see docs/configuration.md.

      - alert: GossipgroupsLimitReached
        expr: sum by (job, limit) (increase(gossipgroups_over_limit_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has reached its limit on {{ $labels.limit }}"
          description: See any node's log for the top writer.

      # A job that has returned is not idle. A job whose callers have all gone is unknown: see docs/deployment.md.
      - alert: GossipgroupsJobRunsNowhere
        expr: |
          max by (job) (sum by (job, instance) (gossipgroups_shards{state=~"unowned|waiting|stopping|busy"})) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shard(s) in {{ $labels.job }} run nowhere, or only on a busy member"
          description: Run 'gossipgroups jobs' on any cluster host to see which, and why.

      - alert: GossipgroupsJobFailing
        expr: sum by (job) (increase(gossipgroups_job_failures_total[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Jobs in {{ $labels.job }} keep raising exceptions
          description: Run 'gossipgroups jobs' to see the failed members, and see their logs for the tracebacks.

      - alert: GossipgroupsJobOverlapped
        expr: sum by (job) (increase(gossipgroups_job_overlaps_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A job in {{ $labels.job }} ran on two members at once
          description: A partition or a pause caused it. The log names the job; check that its store uses fencing tokens.

      - alert: GossipgroupsLogsDropped
        expr: increase(gossipgroups_dropped_logs_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log records"
          description: A log handler is blocked. Check the process's stderr pipe and any network handlers.
