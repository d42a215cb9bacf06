# Each alert as it should and should not fire: promtool test rules alerts_test.yaml
# The job "kube-etcd" is a Kubernetes control plane's etcd, which is none of ours.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: FencelockMemberDown
    interval: 1m
    input_series:
      - {series: 'up{job="fencelock",instance="a:2381"}', values: '1 1 0x10'}
      - {series: 'up{job="fencelock",instance="b:2381"}', values: '1x12'}
      - {series: 'up{job="kube-etcd",instance="k:2381"}', values: '0x12'}
    alert_rule_test:
      - {alertname: FencelockMemberDown, eval_time: 30s, exp_alerts: []}
      - alertname: FencelockMemberDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Prometheus cannot scrape member a:2381"
              description: "Run 'fencelock status', and check the member's log. Another failure could cost the cluster its quorum (a majority of the members)."
              runbook: "docs/operations/runbook.md#a-member-is-down"
  - name: FencelockMemberMissing
    interval: 1m
    input_series:
      # The pod c is away for two minutes, and then Pending from minute 8 to minute 15.
      - {series: 'up{job="fencelock",cluster="pending",instance="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="a",Remote="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="a",Remote="b"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="a",Remote="c"}', values: '1x20'}
      - {series: 'up{job="fencelock",cluster="pending",instance="b"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="b",Remote="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="b",Remote="b"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="pending",instance="b",Remote="c"}', values: '1x20'}
      - {series: 'up{job="fencelock",cluster="pending",instance="c"}', values: '1 1 stale _ 1x3 stale _x6 1x5'}
      # That is for FencelockMemberDown.
      - {series: 'up{job="fencelock",cluster="down",instance="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="down",instance="a",Remote="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="down",instance="a",Remote="b"}', values: '1x20'}
      - {series: 'up{job="fencelock",cluster="down",instance="b"}', values: '0x20'}
      # The member b was removed.
      - {series: 'up{job="fencelock",cluster="shrunk",instance="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="shrunk",instance="a",Remote="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="fencelock",cluster="shrunk",instance="a",Remote="b"}', values: '0x20'}
      - {series: 'up{job="kube-etcd",cluster="other",instance="k"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",cluster="other",instance="k",Remote="a"}', values: '1x20'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",cluster="other",instance="k",Remote="b"}', values: '1x20'}
    alert_rule_test:
      - {alertname: FencelockMemberMissing, eval_time: 3m30s, exp_alerts: []}
      - {alertname: FencelockMemberMissing, eval_time: 7m, exp_alerts: []}
      - alertname: FencelockMemberMissing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", cluster: "pending"}
            exp_annotations:
              summary: "Prometheus has no target for 1 of the cluster's members"
              description: "Run 'fencelock status' to see which. In Kubernetes, look for a pod that is Pending or gone. If all members are running, add the missing ones to Prometheus."
              runbook: "docs/operations/runbook.md#a-member-is-down"
      - {alertname: FencelockMemberMissing, eval_time: 16m, exp_alerts: []}
  - name: FencelockClusterMissing
    interval: 1m
    input_series:
      - {series: 'up{job="fencelock",cluster="first",instance="a"}', values: '1x4 stale'}
      - {series: 'up{job="fencelock",cluster="second",instance="a"}', values: '1x19 stale'}
      - {series: 'up{job="fencelock",cluster="second",instance="b"}', values: '1x4 stale'}
      - {series: 'up{job="kube-etcd",cluster="other",instance="k"}', values: '1x4 stale'}
    alert_rule_test:
      - {alertname: FencelockClusterMissing, eval_time: 7m, exp_alerts: []}
      - alertname: FencelockClusterMissing
        eval_time: 15m
        exp_alerts:
          - &first
            exp_labels: {severity: "critical", job: "fencelock", cluster: "first"}
            exp_annotations: &missing
              summary: "Prometheus has no target for any of the cluster's members"
              description: "In Kubernetes, check whether all pods are Pending or gone. If you have removed the cluster, silence this alert for a day."
              runbook: "docs/operations/runbook.md#the-cluster-has-no-quorum"
      - alertname: FencelockClusterMissing
        eval_time: 30m
        exp_alerts:
          - *first
          - {exp_labels: {severity: "critical", job: "fencelock", cluster: "second"}, exp_annotations: *missing}
  - name: FencelockClusterMissing, if no pod has ever had an address
    interval: 1m
    input_series:
      - {series: 'up{job="kube-etcd",cluster="other",instance="k"}', values: '1x10'}
    alert_rule_test:
      - alertname: FencelockClusterMissing
        eval_time: 5m
        exp_alerts:
          - {exp_labels: {severity: "critical", job: "fencelock"}, exp_annotations: *missing}
  - name: FencelockNoLeader
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="fencelock",instance="a:2381"}', values: '1 0x10'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="k:2381"}', values: '1 0x10'}
    alert_rule_test:
      - {alertname: FencelockNoLeader, eval_time: 30s, exp_alerts: []}
      - alertname: FencelockNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: "critical", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 has no leader"
              description: "Either the member is cut off from the others, or the cluster has lost its quorum. No locks can be acquired through this member."
              runbook: "docs/operations/runbook.md#the-cluster-has-no-quorum"
  - name: FencelockNothingCommits
    interval: 30s
    input_series:
      # The writes arrive at a follower. The cluster recovers after 8 minutes.
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="stuck",instance="a:2381"}', values: '0x20'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="stuck",instance="a:2381"}', values: '10+10x3 40x12 50+10x3'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="stuck",instance="a:2381"}', values: '1x20'}
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="stuck",instance="b:2381"}', values: '0x3 1+1x12 13x3'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="stuck",instance="b:2381"}', values: '10+10x3 40x12 50+10x3'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="stuck",instance="b:2381"}', values: '0x20'}
      # One write has failed, just after the last commit.
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="idle",instance="a:2381"}', values: '0x4 1x15'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="idle",instance="a:2381"}', values: '10x3 11x16'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="idle",instance="a:2381"}', values: '1x20'}
      # Most writes time out, but one is committed every minute.
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="slow",instance="a:2381"}', values: '0+100x20'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="slow",instance="a:2381"}', values: '1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9 10 10 11'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="slow",instance="a:2381"}', values: '1x20'}
      # Only one follower is stuck.
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="lagging",instance="a:2381"}', values: '0x20'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="lagging",instance="a:2381"}', values: '10+10x20'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="lagging",instance="a:2381"}', values: '1x20'}
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="lagging",instance="b:2381"}', values: '0+1x20'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="lagging",instance="b:2381"}', values: '10x20'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="lagging",instance="b:2381"}', values: '0x20'}
      # That is for FencelockNoLeader.
      - {series: 'etcd_server_proposals_failed_total{job="fencelock",cluster="leaderless",instance="a:2381"}', values: '0+1x20'}
      - {series: 'etcd_server_proposals_committed_total{job="fencelock",cluster="leaderless",instance="a:2381"}', values: '10x20'}
      - {series: 'etcd_server_is_leader{job="fencelock",cluster="leaderless",instance="a:2381"}', values: '0x20'}
      - {series: 'etcd_server_proposals_failed_total{job="kube-etcd",cluster="other",instance="k:2381"}', values: '0+1x20'}
      - {series: 'etcd_server_proposals_committed_total{job="kube-etcd",cluster="other",instance="k:2381"}', values: '10x20'}
      - {series: 'etcd_server_is_leader{job="kube-etcd",cluster="other",instance="k:2381"}', values: '1x20'}
    alert_rule_test:
      - {alertname: FencelockNothingCommits, eval_time: 3m, exp_alerts: []}
      - {alertname: FencelockNothingCommits, eval_time: 4m, exp_alerts: []}
      - alertname: FencelockNothingCommits
        eval_time: 4m30s
        exp_alerts: &stuck
          - exp_labels: {severity: "critical", job: "fencelock", cluster: "stuck"}
            exp_annotations:
              summary: "The cluster has a leader, but commits no writes, so no locks can be acquired"
              description: "Run 'fencelock status' to find the leader, and stop that member. Then check whether the network between the members drops large packets."
              runbook: "docs/operations/runbook.md#nothing-is-committed"
      - {alertname: FencelockNothingCommits, eval_time: 5m, exp_alerts: *stuck}
      - {alertname: FencelockNothingCommits, eval_time: 8m, exp_alerts: *stuck}
      - {alertname: FencelockNothingCommits, eval_time: 9m, exp_alerts: []}
  - name: FencelockNotReady
    interval: 1m
    input_series:
      - {series: 'fencelock_ready{job="fencelock",instance="a:2381"}', values: '1 0x10'}
      - {series: 'fencelock_ready{job="fencelock",instance="b:2381"}', values: '1x11'}
    alert_rule_test:
      - {alertname: FencelockNotReady, eval_time: 1m, exp_alerts: []}
      - alertname: FencelockNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 is not ready"
              description: "Query the member's /readyz endpoint to see why."
              runbook: "docs/operations/runbook.md#a-member-is-not-ready"
  - name: FencelockStoreFull
    interval: 1m
    input_series:
      - {series: 'fencelock_alarm{job="fencelock",instance="a:2381",type="NOSPACE"}', values: '0 0 1x10'}
      - {series: 'fencelock_alarm{job="fencelock",instance="a:2381",type="CORRUPT"}', values: '0x12'}
    alert_rule_test:
      - {alertname: FencelockStoreFull, eval_time: 1m, exp_alerts: []}
      - alertname: FencelockStoreFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: "critical", job: "fencelock", instance: "a:2381", type: "NOSPACE"}
            exp_annotations:
              summary: "The store is full, so no locks can be acquired"
              description: "Held locks can still be renewed and released. Free space with 'fencelock store purge', or raise --quota. Then run 'fencelock alarm clear'."
              runbook: "docs/operations/runbook.md#when-the-store-is-full"
  - name: FencelockDataDiffers
    interval: 1m
    input_series:
      - {series: 'fencelock_alarm{job="fencelock",instance="a:2381",type="CORRUPT"}', values: '0 0 1x10'}
      - {series: 'fencelock_alarm{job="fencelock",instance="a:2381",type="NOSPACE"}', values: '0x12'}
    alert_rule_test:
      - {alertname: FencelockDataDiffers, eval_time: 1m, exp_alerts: []}
      - alertname: FencelockDataDiffers
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: "critical", job: "fencelock", instance: "a:2381", type: "CORRUPT"}
            exp_annotations:
              summary: "The members do not have the same data"
              description: "Start all members, and replace the one that exits. If no majority agrees on the data, restore a snapshot."
              runbook: "docs/operations/runbook.md#damaged-files"
  - name: FencelockStoreFilling
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="fencelock",instance="a:2381"}', values: '79 85x30'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd",instance="k:2381"}', values: '79 85x30'}
      - {series: 'etcd_server_quota_backend_bytes{job="fencelock",instance="a:2381"}', values: '100x31'}
      - {series: 'etcd_server_quota_backend_bytes{job="kube-etcd",instance="k:2381"}', values: '100x31'}
    alert_rule_test:
      - {alertname: FencelockStoreFilling, eval_time: 10m, exp_alerts: []}
      - alertname: FencelockStoreFilling
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 is using more than 80% of its quota"
              description: "Run 'fencelock store usage' to see what is using the space. Purge what you no longer need, or raise --quota on every member."
              runbook: "docs/operations/runbook.md#when-the-store-is-full"
  - name: FencelockDiskFilling
    interval: 1m
    input_series:
      - {series: 'fencelock_disk_free_bytes{job="fencelock",instance="a:2381"}', values: '1.6e9 1.5e9x10'}
      - {series: 'fencelock_disk_free_bytes{job="fencelock",instance="b:2381"}', values: '1.6e9x3 0.6e9x2 1.6e9x4'} # defragments
      - {series: 'fencelock_disk_free_bytes{job="fencelock",instance="c:2381"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="fencelock",instance="a:2381"}', values: '1e9x11'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="fencelock",instance="b:2381"}', values: '1e9x11'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="fencelock",instance="c:2381"}', values: '1e9x11'}
    alert_rule_test:
      - {alertname: FencelockDiskFilling, eval_time: 5m, exp_alerts: []}
      - alertname: FencelockDiskFilling
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "The disk of member a:2381 is nearly full"
              description: "The member exits if its disk fills up. Delete other files on the volume of its data directory, or enlarge that volume."
              runbook: "docs/operations/runbook.md#a-disk-is-nearly-full"
  - name: FencelockManyElections
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="fencelock",instance="a:2381"}', values: '1+1x30'} # has a bad link
      - {series: 'etcd_server_leader_changes_seen_total{job="fencelock",instance="b:2381"}', values: '1x14 1+1x15'}
      - {series: 'etcd_server_leader_changes_seen_total{job="fencelock",instance="c:2381"}', values: '1x14 1+1x15'}
      - {series: 'etcd_server_leader_changes_seen_total{job="kube-etcd",instance="k:2381"}', values: '1x14 1+1x15'}
    alert_rule_test:
      - {alertname: FencelockManyElections, eval_time: 14m, exp_alerts: []}
      - alertname: FencelockManyElections
        eval_time: 29m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock"}
            exp_annotations:
              summary: "The leader is changing frequently"
              description: "Each election interrupts service briefly. The usual causes are a slow disk, a slow network, or an --election timeout that is too short."
              runbook: "docs/operations/runbook.md#the-leader-changes-often"
  - name: FencelockSlowDisk
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="fencelock",instance="a:2381",le="0.064"}', values: '0x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",instance="k:2381",le="0.064"}', values: '0x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="fencelock",instance="a:2381",le="0.256"}', values: '0+100x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",instance="k:2381",le="0.256"}', values: '0+100x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="fencelock",instance="a:2381",le="+Inf"}', values: '0+100x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kube-etcd",instance="k:2381",le="+Inf"}', values: '0+100x40'}
    alert_rule_test:
      - {alertname: FencelockSlowDisk, eval_time: 9m, exp_alerts: []}
      - alertname: FencelockSlowDisk
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Disk syncs on member a:2381 are taking more than 0.1 s"
              description: "Acquiring or releasing a lock requires a disk sync on a majority of the members, so a slow disk can delay every client."
              runbook: "docs/operations/runbook.md#a-disk-is-slow"
  - name: FencelockMemberBehind
    interval: 1m
    input_series:
      - {series: 'fencelock_revision{job="fencelock",instance="a:2381"}', values: '100x20'}
      - {series: 'fencelock_revision{job="fencelock",instance="b:2381"}', values: '100 20200x19'}
      - {series: 'fencelock_revision{job="fencelock",instance="c:2381",cluster="other"}', values: '100x20'}
    alert_rule_test:
      - {alertname: FencelockMemberBehind, eval_time: 5m, exp_alerts: []}
      - alertname: FencelockMemberBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 is far behind"
              description: "The member may be overloaded, or cut off from the others. Check its log, its disk and its network."
              runbook: "docs/operations/runbook.md#a-member-is-far-behind"
  - name: FencelockOverloaded
    interval: 1m
    input_series:
      - {series: 'fencelock_overload_refusals_total{job="fencelock",instance="a:2381"}', values: '0+100x12'}
      - {series: 'fencelock_overload_refusals_total{job="fencelock",instance="b:2381"}', values: '0 100x12'}
    alert_rule_test:
      - {alertname: FencelockOverloaded, eval_time: 2m, exp_alerts: []}
      - alertname: FencelockOverloaded
        eval_time: 10m
        exp_alerts: &overloaded
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 is overloaded"
              description: "This member is refusing new locks, or its writes are waiting for more than a second. Holders' writes and releases may time out too. Reduce the load, or give the members more CPU or faster disks."
              runbook: "docs/operations/runbook.md#the-cluster-is-overloaded"
  - name: FencelockOverloaded by large writes, without a refusal
    interval: 30s
    input_series:
      # Some scrapes find the queue empty. The load ends after 7 minutes.
      - {series: 'fencelock_queue_delay_seconds{job="fencelock",instance="a:2381"}', values: '0 4 7 6 0 5 7 2 0 6 7 0.5 5 7 4 0x10'}
      - {series: 'fencelock_overload_refusals_total{job="fencelock",instance="a:2381"}', values: '0x25'}
    alert_rule_test:
      - {alertname: FencelockOverloaded, eval_time: 4m, exp_alerts: []}
      - {alertname: FencelockOverloaded, eval_time: 6m, exp_alerts: *overloaded}
      - {alertname: FencelockOverloaded, eval_time: 7m, exp_alerts: *overloaded}
      - {alertname: FencelockOverloaded, eval_time: 10m, exp_alerts: []}
  - name: FencelockOverloaded by delays first, and then with refusals, is one alert
    interval: 1m
    input_series:
      - {series: 'fencelock_queue_delay_seconds{job="fencelock",instance="a:2381"}', values: '3x3 0.5x8'}
      - {series: 'fencelock_overload_refusals_total{job="fencelock",instance="a:2381"}', values: '0x2 100+100x9'}
    alert_rule_test:
      - {alertname: FencelockOverloaded, eval_time: 6m, exp_alerts: *overloaded}
  - name: FencelockOverloaded is silent for healthy members
    interval: 1m
    input_series:
      # This member is busy, and a client has waited for a lock for an hour.
      - {series: 'fencelock_queue_delay_seconds{job="fencelock",instance="a:2381"}', values: '0.3x12'}
      - {series: 'fencelock_oldest_waiter_age_seconds{job="fencelock",instance="a:2381"}', values: '3600+60x12'}
      - {series: 'fencelock_overload_refusals_total{job="fencelock",instance="a:2381"}', values: '0x12'}
      # Two elections hold up this member's writes.
      - {series: 'fencelock_queue_delay_seconds{job="fencelock",instance="b:2381"}', values: '0 7 0 0 0 0 7 0x5'}
    alert_rule_test:
      - {alertname: FencelockOverloaded, eval_time: 6m, exp_alerts: []}
      - {alertname: FencelockOverloaded, eval_time: 7m, exp_alerts: []}
      - {alertname: FencelockOverloaded, eval_time: 12m, exp_alerts: []}
  - name: FencelockOldClaim
    interval: 1m
    input_series:
      - {series: 'fencelock_oldest_claim_age_seconds{job="fencelock",instance="a:2381"}', values: '604000 604900+60x90'}
    alert_rule_test:
      - {alertname: FencelockOldClaim, eval_time: 1h, exp_alerts: []}
      - alertname: FencelockOldClaim
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: "info", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "A client has held or waited for a lock for more than a week"
              description: "Run 'fencelock locks' to see who it is. If the holder or waiter has no lease, it will never expire."
              runbook: "docs/operations/runbook.md#a-lock-is-stuck"
  - name: FencelockStatsOld
    interval: 1m
    input_series:
      - {series: 'fencelock_stats_age_seconds{job="fencelock",instance="a:2381"}', values: '10 400x20'}
    alert_rule_test:
      - {alertname: FencelockStatsOld, eval_time: 5m, exp_alerts: []}
      - alertname: FencelockStatsOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 has not updated its lock statistics for 5 minutes"
              description: "Its fencelock_* metrics are out of date. To find out why, restart the member with --log-level debug and check its log."
              runbook: "docs/operations/runbook.md#a-members-statistics-are-old"
  - name: FencelockOtherJob
    interval: 1m
    input_series:
      - {series: 'fencelock_ready{job="fencelock",instance="a:2381"}', values: '1x20'}
      - {series: 'fencelock_ready{job="kubernetes-pods",instance="b:2381"}', values: '1x20'}
    alert_rule_test:
      - {alertname: FencelockOtherJob, eval_time: 5m, exp_alerts: []}
      - alertname: FencelockOtherJob
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "kubernetes-pods", instance: "b:2381"}
            exp_annotations:
              summary: "Member b:2381 is scraped as the job kubernetes-pods"
              description: "Some of these alerts do not cover this member, because they select job='fencelock'. Rename the job in Prometheus."
              runbook: "docs/operations/runbook.md#a-member-is-scraped-under-another-job-name"
  - name: FencelockCertificateExpires
    interval: 1m
    input_series: # at the time 0 they have 5 minutes and 5 days more than 30 days
      - {series: 'fencelock_certificate_expiry_timestamp_seconds{job="fencelock",instance="a:2381",use="peer",file="/tls/tls.crt"}', values: '2592300x40'}
      - {series: 'fencelock_certificate_expiry_timestamp_seconds{job="fencelock",instance="a:2381",use="peer_ca",file="/tls/ca.crt"}', values: '3024000x40'}
    alert_rule_test:
      - {alertname: FencelockCertificateExpires, eval_time: 4m, exp_alerts: []}
      - alertname: FencelockCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381", use: "peer", file: "/tls/tls.crt"}
            exp_annotations:
              summary: "A certificate on member a:2381 expires within 30 days, or has expired"
              description: "Replace /tls/tls.crt (peer). New connections will fail after the certificate expires."
              runbook: "docs/operations/runbook.md#a-certificate-is-about-to-expire"
  - name: FencelockLocksStuck
    interval: 1m
    input_series:
      - {series: 'fencelock_locks_stuck{job="fencelock",instance="a:2381"}', values: '0 1 1 0x6 1x9 0x10'}
      - {series: 'fencelock_locks_stuck{job="fencelock",instance="b:2381"}', values: '0x30'}
    alert_rule_test:
      - {alertname: FencelockLocksStuck, eval_time: 2m, exp_alerts: []}
      - alertname: FencelockLocksStuck
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock"}
            exp_annotations:
              summary: "Clients are waiting for a lock that is stuck"
              description: "The holder has stopped renewing or has no lease, or there is a deadlock. Run 'fencelock locks' to find the lock, and 'fencelock inspect' to see why."
              runbook: "docs/operations/runbook.md#a-lock-is-stuck"
      - {alertname: FencelockLocksStuck, eval_time: 25m, exp_alerts: []}
  - name: FencelockLongWait
    interval: 1m
    input_series:
      - {series: 'fencelock_oldest_waiter_age_seconds{job="fencelock",instance="a:2381"}', values: '0+60x20 0x10'}
      - {series: 'fencelock_oldest_waiter_age_seconds{job="fencelock",instance="b:2381"}', values: '0+60x20 0x10'}
    alert_rule_test:
      - {alertname: FencelockLongWait, eval_time: 15m, exp_alerts: []}
      - alertname: FencelockLongWait
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock"}
            exp_annotations:
              summary: "A client has waited for a lock for 20m 0s"
              description: "The holder may be hung, even if it is still renewing. Run 'fencelock locks' to see which locks have waiters, and who holds them."
              runbook: "docs/operations/runbook.md#a-holder-hangs"
      - {alertname: FencelockLongWait, eval_time: 25m, exp_alerts: []}
  - name: FencelockJobNotSucceeding
    interval: 1m
    input_series:
      - {series: 'fencelock_job_overdue_seconds{job="fencelock",instance="a:2381",name="backup"}', values: '0x9 0+60x11 0x10'}
      - {series: 'fencelock_job_overdue_seconds{job="fencelock",instance="b:2381",name="backup"}', values: '0x9 0+60x22'} # cut off
      - {series: 'fencelock_job_overdue_seconds{job="fencelock",instance="a:2381",name="report"}', values: '0x31'}
    alert_rule_test:
      - {alertname: FencelockJobNotSucceeding, eval_time: 10m, exp_alerts: []}
      - alertname: FencelockJobNotSucceeding
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", name: "backup"}
            exp_annotations:
              summary: "The scheduled job backup has been overdue for 10m 0s"
              description: "Run 'fencelock jobs' to see its last run, and 'fencelock history' for earlier runs. If the job is retired, run 'fencelock jobs forget NAME'."
              runbook: "docs/operations/runbook.md#a-job-is-overdue"
      - {alertname: FencelockJobNotSucceeding, eval_time: 25m, exp_alerts: []}
  - name: FencelockLockBroken
    interval: 1m
    input_series:
      - {series: 'fencelock_breaks_total{job="fencelock",instance="a:2381"}', values: '0x10 1x30'}
      - {series: 'fencelock_breaks_total{job="fencelock",instance="b:2381"}', values: '3x4 0x36'}
    alert_rule_test:
      - {alertname: FencelockLockBroken, eval_time: 10m, exp_alerts: []}
      - alertname: FencelockLockBroken
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: "info", job: "fencelock"}
            exp_annotations:
              summary: "A lock was broken, or its holder exceeded a time limit and gave it up"
              description: "Run 'fencelock history --event broken' to see which lock was broken, by whom and why. Make sure that the former holder has stopped."
              runbook: "docs/operations/runbook.md#a-lock-was-broken"
      - {alertname: FencelockLockBroken, eval_time: 30m, exp_alerts: []}
  - name: FencelockHistoryStalled
    interval: 1m
    input_series:
      - {series: 'fencelock_history_lag_seconds{job="fencelock",instance="a:2381"}', values: '0x4 40 0x4 60+60x9 0x10'}
    alert_rule_test:
      - {alertname: FencelockHistoryStalled, eval_time: 6m, exp_alerts: []}
      - alertname: FencelockHistoryStalled
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", instance: "a:2381"}
            exp_annotations:
              summary: "Member a:2381 is not recording its history"
              description: "Check its log: its disk may be nearly full or hung, or it may be overloaded. Events that no member records within --retention are lost."
              runbook: "docs/operations/runbook.md#a-member-is-not-recording-its-history"
      - {alertname: FencelockHistoryStalled, eval_time: 25m, exp_alerts: []}
  - name: FencelockLocksLost
    interval: 1m
    input_series:
      - {series: 'fencelock_client_losses_total{job="billing",instance="x:80",cause="deadline"}', values: '0x10 1x30'}
      - {series: 'fencelock_client_losses_total{job="orders",instance="y:80",cause="claim"}', values: '0x10 1x30'}
    alert_rule_test:
      - {alertname: FencelockLocksLost, eval_time: 10m, exp_alerts: []}
      - alertname: FencelockLocksLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "billing"}
            exp_annotations:
              summary: "Clients in the Prometheus job billing have lost locks"
              description: "The clients were paused, overloaded or cut off for longer than their TTL, or their work exceeded a time limit. Any work that is not protected by a fence may have overlapped with the next holder's work."
              runbook: "docs/operations/runbook.md#clients-lose-their-locks"
      - {alertname: FencelockLocksLost, eval_time: 30m, exp_alerts: []}
  - name: FencelockClientsUnserved
    interval: 1m
    input_series:
      - {series: 'fencelock_client_acquisitions_total{job="billing",instance="x:80",outcome="unavailable"}', values: '0x10 1+1x30'}
      - {series: 'fencelock_client_acquisitions_total{job="billing",instance="x:80",outcome="acquired"}', values: '0+1x40'}
    alert_rule_test:
      - {alertname: FencelockClientsUnserved, eval_time: 12m, exp_alerts: []}
      - alertname: FencelockClientsUnserved
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: "critical", job: "billing"}
            exp_annotations:
              summary: "Clients in the Prometheus job billing cannot acquire locks because they cannot reach a quorum"
              description: "If the members are healthy, check the network and the clients' endpoints."
              runbook: "docs/operations/runbook.md#clients-cannot-reach-the-cluster"
  - name: FencelockBackupFailing
    interval: 1m
    input_series:
      - {series: 'fencelock_job_success_age_seconds{job="fencelock",instance="a:2381",name="fencelock/backup"}', values: '0+60x119 0+60x20'}
      - {series: 'fencelock_job_success_age_seconds{job="fencelock",instance="a:2381",name="report"}', values: '9000+60x140'}
    alert_rule_test:
      - {alertname: FencelockBackupFailing, eval_time: 89m, exp_alerts: []}
      - alertname: FencelockBackupFailing
        eval_time: 100m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock"}
            exp_annotations:
              summary: "No backup has been recorded for 1h 40m 0s"
              description: "Check the log of the backup service or pod: it is failing, is hung, or is no longer being started. If the store is full, snapshots are still taken, but cannot be recorded."
              runbook: "docs/operations/runbook.md#if-a-backup-alert-fires"
      - {alertname: FencelockBackupFailing, eval_time: 125m, exp_alerts: []}
  - name: FencelockBackupMissing
    interval: 1m
    input_series:
      - {series: 'fencelock_jobs{job="fencelock",cluster="safe",instance="a:2381"}', values: '1x100'}
      - {series: 'fencelock_job_success_age_seconds{job="fencelock",cluster="safe",instance="a:2381",name="fencelock/backup"}', values: '60x100'}
      - {series: 'fencelock_jobs{job="fencelock",cluster="forgotten",instance="b:2381"}', values: '0x100'}
    alert_rule_test:
      - {alertname: FencelockBackupMissing, eval_time: 80m, exp_alerts: []}
      - alertname: FencelockBackupMissing
        eval_time: 95m
        exp_alerts:
          - exp_labels: {severity: "warning", job: "fencelock", cluster: "forgotten"}
            exp_annotations:
              summary: "No backup job is reporting to this cluster"
              description: "The cluster's metrics show no job named fencelock/backup. Set up scheduled backups, or check the log of the backup service or pod."
              runbook: "docs/operations/runbook.md#if-a-backup-alert-fires"
