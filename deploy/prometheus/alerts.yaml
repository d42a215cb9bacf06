# Alert rules for fencelock, tested by alerts_test.yaml. Scrape the members as the job "fencelock",
# as prometheus.yaml and kubernetes.yaml do, to distinguish them from other etcd servers. Clients
# can have any job name. Each "runbook" annotation is a path in fencelock's repository.
groups:
  - name: fencelock
    rules:
      - alert: FencelockMemberDown
        expr: up{job="fencelock"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape member {{ $labels.instance }}"
          description: "Run 'fencelock status', and check the member's log. Another failure could cost the cluster its quorum (a majority of the members)."
          runbook: "docs/operations/runbook.md#a-member-is-down"
      # A pod without an address, such as a Pending one, is not a target, so it has no "up" that could be 0.
      # The other members still count it.
      - alert: FencelockMemberMissing
        expr: max by (job, cluster) (sum by (job, cluster, instance) (etcd_network_known_peers{job="fencelock"})) - count by (job, cluster) (up{job="fencelock"}) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no target for {{ $value }} of the cluster's members"
          description: "Run 'fencelock status' to see which. In Kubernetes, look for a pod that is Pending or gone. If all members are running, add the missing ones to Prometheus."
          runbook: "docs/operations/runbook.md#a-member-is-down"
      # If no member is left to count the others, Prometheus remembers the cluster for a day. If no cluster is left, this goes on firing.
      - alert: FencelockClusterMissing
        expr: (count by (job, cluster) (max_over_time(up{job="fencelock"}[1d])) unless on (job, cluster) up{job="fencelock"}) or on (job) absent(up{job="fencelock"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no target for any of the cluster's members"
          description: "In Kubernetes, check whether all pods are Pending or gone. If you have removed the cluster, silence this alert for a day."
          runbook: "docs/operations/runbook.md#the-cluster-has-no-quorum"
      - alert: FencelockNoLeader
        expr: etcd_server_has_leader{job="fencelock"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.instance }} has no leader"
          description: "Either the member is cut off from the others, or the cluster has lost its quorum. No locks can be acquired through this member."
          runbook: "docs/operations/runbook.md#the-cluster-has-no-quorum"
      # A proposal that waits counts as failed within seconds, so this also sees those that come and go between two scrapes.
      - alert: FencelockNothingCommits
        expr: sum by (job, cluster) (increase(etcd_server_proposals_failed_total{job="fencelock"}[2m])) > 0 and sum by (job, cluster) (changes(etcd_server_proposals_committed_total[2m])) == 0 and max by (job, cluster) (etcd_server_is_leader) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has a leader, but commits no writes, so no locks can be acquired"
          description: "Run 'fencelock status' to find the leader, and stop that member. Then check whether the network between the members drops large packets."
          runbook: "docs/operations/runbook.md#nothing-is-committed"
      - alert: FencelockNotReady
        expr: fencelock_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is not ready"
          description: "Query the member's /readyz endpoint to see why."
          runbook: "docs/operations/runbook.md#a-member-is-not-ready"
      - alert: FencelockStoreFull
        expr: fencelock_alarm{type="NOSPACE"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The store is full, so no locks can be acquired"
          description: "Held locks can still be renewed and released. Free space with 'fencelock store purge', or raise --quota. Then run 'fencelock alarm clear'."
          runbook: "docs/operations/runbook.md#when-the-store-is-full"
      - alert: FencelockDataDiffers
        expr: fencelock_alarm{type="CORRUPT"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The members do not have the same data"
          description: "Start all members, and replace the one that exits. If no majority agrees on the data, restore a snapshot."
          runbook: "docs/operations/runbook.md#damaged-files"
      - alert: FencelockStoreFilling
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="fencelock"} / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is using more than 80% of its quota"
          description: "Run 'fencelock store usage' to see what is using the space. Purge what you no longer need, or raise --quota on every member."
          runbook: "docs/operations/runbook.md#when-the-store-is-full"
      # A member needs room for its log, and for a second copy of its database. "fencelock status" warns by the same rule.
      - alert: FencelockDiskFilling
        expr: fencelock_disk_free_bytes < etcd_mvcc_db_total_size_in_bytes + 512 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of member {{ $labels.instance }} is nearly full"
          description: "The member exits if its disk fills up. Delete other files on the volume of its data directory, or enlarge that volume."
          runbook: "docs/operations/runbook.md#a-disk-is-nearly-full"
      - alert: FencelockManyElections
        # The median of the members, because one with a bad link counts a change each time it finds the same leader again.
        expr: quantile without (instance) (0.5, increase(etcd_server_leader_changes_seen_total{job="fencelock"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader is changing frequently"
          description: "Each election interrupts service briefly. The usual causes are a slow disk, a slow network, or an --election timeout that is too short."
          runbook: "docs/operations/runbook.md#the-leader-changes-often"
      - alert: FencelockSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="fencelock"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Disk syncs on member {{ $labels.instance }} are taking more than 0.1 s"
          description: "Acquiring or releasing a lock requires a disk sync on a majority of the members, so a slow disk can delay every client."
          runbook: "docs/operations/runbook.md#a-disk-is-slow"
      - alert: FencelockMemberBehind
        expr: max by (job, cluster) (fencelock_revision) - on (job, cluster) group_right () fencelock_revision > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is far behind"
          description: "The member may be overloaded, or cut off from the others. Check its log, its disk and its network."
          runbook: "docs/operations/runbook.md#a-member-is-far-behind"
      # A few large writes can delay all others without causing a refusal. The delay counts only writes, so waiting
      # for a lock does not raise it. It is averaged because it drops whenever the oldest writes time out.
      - alert: FencelockOverloaded
        expr: rate(fencelock_overload_refusals_total[2m]) > 0 or avg_over_time(fencelock_queue_delay_seconds[2m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is overloaded"
          description: "This member is refusing new locks, or its writes are waiting for more than a second. Holders' writes and releases may time out too. Reduce the load, or give the members more CPU or faster disks."
          runbook: "docs/operations/runbook.md#the-cluster-is-overloaded"
      - alert: FencelockLocksStuck
        expr: max by (job, cluster) (fencelock_locks_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients are waiting for a lock that is stuck"
          description: "The holder has stopped renewing or has no lease, or there is a deadlock. Run 'fencelock locks' to find the lock, and 'fencelock inspect' to see why."
          runbook: "docs/operations/runbook.md#a-lock-is-stuck"
      # A hung holder that keeps renewing looks the same as a busy one. Set the threshold, in seconds, above
      # your longest normal wait, including the time that replicas wait for a scheduled job to finish.
      - alert: FencelockLongWait
        expr: max by (job, cluster) (fencelock_oldest_waiter_age_seconds) > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A client has waited for a lock for {{ $value | humanizeDuration }}"
          description: "The holder may be hung, even if it is still renewing. Run 'fencelock locks' to see which locks have waiters, and who holds them."
          runbook: "docs/operations/runbook.md#a-holder-hangs"
      # The backups in deploy/ run hourly, so this fires half an hour after the first missed backup.
      - alert: FencelockBackupFailing
        expr: min by (job, cluster) (fencelock_job_success_age_seconds{name="fencelock/backup"}) > 90 * 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No backup has been recorded for {{ $value | humanizeDuration }}"
          description: "Check the log of the backup service or pod: it is failing, is hung, or is no longer being started. If the store is full, snapshots are still taken, but cannot be recorded."
          runbook: "docs/operations/runbook.md#if-a-backup-alert-fires"
      # A job that has never started has no age.
      - alert: FencelockBackupMissing
        expr: max by (job, cluster) (fencelock_jobs) unless on (job, cluster) fencelock_job_success_age_seconds{name="fencelock/backup"}
        for: 90m
        labels: {severity: warning}
        annotations:
          summary: "No backup job is reporting to this cluster"
          description: "The cluster's metrics show no job named fencelock/backup. Set up scheduled backups, or check the log of the backup service or pod."
          runbook: "docs/operations/runbook.md#if-a-backup-alert-fires"
      # Each run records when its job is overdue, according to that job's own schedule.
      - alert: FencelockJobNotSucceeding
        expr: min by (job, cluster, name) (fencelock_job_overdue_seconds{name!="fencelock/backup"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled job {{ $labels.name }} has been overdue for {{ $value | humanizeDuration }}"
          description: "Run 'fencelock jobs' to see its last run, and 'fencelock history' for earlier runs. If the job is retired, run 'fencelock jobs forget NAME'."
          runbook: "docs/operations/runbook.md#a-job-is-overdue"
      - alert: FencelockLockBroken
        expr: sum by (job, cluster) (increase(fencelock_breaks_total[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "A lock was broken, or its holder exceeded a time limit and gave it up"
          description: "Run 'fencelock history --event broken' to see which lock was broken, by whom and why. Make sure that the former holder has stopped."
          runbook: "docs/operations/runbook.md#a-lock-was-broken"
      - alert: FencelockHistoryStalled
        expr: fencelock_history_lag_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is not recording its history"
          description: "Check its log: its disk may be nearly full or hung, or it may be overloaded. Events that no member records within --retention are lost."
          runbook: "docs/operations/runbook.md#a-member-is-not-recording-its-history"
      - alert: FencelockOldClaim
        expr: fencelock_oldest_claim_age_seconds > 7 * 86400
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A client has held or waited for a lock for more than a week"
          description: "Run 'fencelock locks' to see who it is. If the holder or waiter has no lease, it will never expire."
          runbook: "docs/operations/runbook.md#a-lock-is-stuck"
      - alert: FencelockStatsOld
        expr: fencelock_stats_age_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} has not updated its lock statistics for 5 minutes"
          description: "Its fencelock_* metrics are out of date. To find out why, restart the member with --log-level debug and check its log."
          runbook: "docs/operations/runbook.md#a-members-statistics-are-old"
      - alert: FencelockOtherJob
        expr: fencelock_ready{job!="fencelock"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is scraped as the job {{ $labels.job }}"
          description: "Some of these alerts do not cover this member, because they select job='fencelock'. Rename the job in Prometheus."
          runbook: "docs/operations/runbook.md#a-member-is-scraped-under-another-job-name"
      - alert: FencelockCertificateExpires
        expr: fencelock_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate on member {{ $labels.instance }} expires within 30 days, or has expired"
          description: "Replace {{ $labels.file }} ({{ $labels.use }}). New connections will fail after the certificate expires."
          runbook: "docs/operations/runbook.md#a-certificate-is-about-to-expire"
      - alert: FencelockLocksLost
        expr: sum by (job) (increase(fencelock_client_losses_total{cause!="claim"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients in the Prometheus job {{ $labels.job }} have lost locks"
          description: "The clients were paused, overloaded or cut off for longer than their TTL, or their work exceeded a time limit. Any work that is not protected by a fence may have overlapped with the next holder's work."
          runbook: "docs/operations/runbook.md#clients-lose-their-locks"
      - alert: FencelockClientsUnserved
        expr: sum by (job) (rate(fencelock_client_acquisitions_total{outcome="unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Clients in the Prometheus job {{ $labels.job }} cannot acquire locks because they cannot reach a quorum"
          description: "If the members are healthy, check the network and the clients' endpoints."
          runbook: "docs/operations/runbook.md#clients-cannot-reach-the-cluster"
