# Alert rules for Prometheus. They take all nodes of one job for one cluster.
# docs/troubleshooting.md leads from each symptom to its cause.
groups:
  - name: gossipgroups
    rules:
      - alert: GossipgroupsNodeFailed
        expr: max by (job) (delta(gossipgroups_nodes{status="dead"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node of {{ $labels.job }} has failed
          description: "'gossipgroups nodes --dead' on any host of the cluster says which, and since when."

      - alert: GossipgroupsNodesMissing
        expr: |
          min by (job) (sum by (job, instance) (gossipgroups_nodes{status=~"alive|suspect"}))
            < count by (job) (gossipgroups_reachable)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A node of {{ $labels.job }} sees only {{ $value }} of the running nodes
          description: The network is split, or nodes have another cluster name or other keys. 'gossipgroups check' says which.

      - alert: GossipgroupsNodeUnreachable
        expr: gossipgroups_reachable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Others do not reach {{ $labels.instance }} at the address that it tells them
          description: Set its 'advertise'. 'gossipgroups check' on its host names the address.

      - alert: GossipgroupsChangesLate
        expr: sum by (job) (increase(gossipgroups_late_changes_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Changes in {{ $labels.job }} do not converge in time
          description: Datagrams get lost, nodes are too busy, or a limit is reached. 'gossipgroups check' says which.

      - alert: GossipgroupsStrangers
        expr: |
          sum by (job, instance, reason) (rate(gossipgroups_dropped_datagrams_total{
            reason=~"not sealed|sealed|unknown key|forged|cluster or checksum|version"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} goes on dropping datagrams: {{ $labels.reason }}"
          description: Somebody has other keys or another cluster name. The log of the node names the sender.

      - alert: GossipgroupsNodeStalls
        expr: increase(gossipgroups_stalls_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} wakes up too late: its process or machine is too busy"
          description: Others may take it for dead. Give it more processor time, or see docs/configuration.md.

      - alert: GossipgroupsLimitReached
        expr: sum by (job, limit) (increase(gossipgroups_over_limit_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has as many {{ $labels.limit }} as it can hold"
          description: The log of any node names who has written most.
