# Alert rules for fencelock. Members have to be scraped as the job "fencelock", which
# tells them from other etcds: prometheus.yaml and kubernetes.yaml do so. Clients have
# jobs of their own. Tested by alerts_test.yaml.
groups:
  - name: fencelock
    rules:
      - alert: FencelockMemberDown
        expr: up{job="fencelock"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} does not answer"
          description: "Look at its log. A majority of the members keeps the cluster going; with one more down it may stop."
      - alert: FencelockNoLeader
        expr: etcd_server_has_leader{job="fencelock"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.instance }} has no leader"
          description: "Either it is cut off from the others, or a majority is gone: no lock can be taken through it. An election takes about a second."
      - alert: FencelockNotReady
        expr: fencelock_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is not ready"
          description: "Its /readyz says why."
      - alert: FencelockStoreFull
        expr: fencelock_alarm{type="NOSPACE"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The store is full: no lock can be taken"
          description: "Locks can still be released and renewed. Make room with fencelock store usage and purge, or raise --quota, then run: fencelock alarm clear"
      - alert: FencelockDataDiffers
        expr: fencelock_alarm{type="CORRUPT"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The data of two members differ"
          description: "Start all members, and replace the one that then stops. If no majority agrees, restore a snapshot."
      - alert: FencelockStoreFilling
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="fencelock"} / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} uses more than 80 % of its quota"
          description: "Make room with fencelock store usage and purge, or raise --quota on every member."
      - alert: FencelockManyElections
        expr: increase(etcd_server_leader_changes_seen_total{job="fencelock"}[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "Leadership changes often"
          description: "Each change costs about a second without service. Usual causes are a slow disk or network, or too short an --election."
      - alert: FencelockSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="fencelock"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of member {{ $labels.instance }} takes more than 0.1 s to sync"
          description: "Every lock waits for it."
      - alert: FencelockMemberBehind
        expr: max by (job, cluster) (fencelock_revision) - on (job, cluster) group_right () fencelock_revision > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is far behind"
          description: "It is overloaded, or cut off from the others."
      - alert: FencelockOverloaded
        expr: rate(fencelock_overload_refusals_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} refuses new locks"
          description: "Its writes wait for too long. Holders keep their locks. Reduce the load, or give the members more processors or faster disks."
      - alert: FencelockLocksStuck
        expr: max by (job, cluster) (fencelock_locks_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients wait for a lock that is stuck"
          description: "Its holder does not renew, or sessions wait for each other. fencelock locks marks it, and fencelock inspect says why."
      # A holder that hangs but renews looks like one that is busy. Set the threshold, in seconds, above
      # your longest normal wait; that includes replicas that wait for the run of a scheduled job.
      - alert: FencelockLongWait
        expr: max by (job, cluster) (fencelock_oldest_waiter_age_seconds) > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A client has waited for a lock for {{ $value | humanizeDuration }}"
          description: "The holder may hang, even if it renews. fencelock locks shows which locks have waiters, and who holds them."
      # The threshold, in seconds, suits jobs that run at least daily. For others, copy the rule, and select them
      # with {name=~"weekly/.*"} in the copy and {name!~"weekly/.*"} here.
      - alert: FencelockJobNotSucceeding
        expr: min by (job, cluster, name) (fencelock_job_success_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled job {{ $labels.name }} has not succeeded for {{ $value | humanizeDuration }}"
          description: "fencelock jobs shows its last run, and fencelock history the earlier ones. If the job is retired, delete its record @run."
      - alert: FencelockLockBroken
        expr: sum by (job, cluster) (increase(fencelock_breaks_total[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Somebody has broken a lock, or its holder has given it up at a limit"
          description: "Run 'fencelock history --event broken' to see which lock was broken, by whom and why. Make sure that the former holder has stopped."
      - alert: FencelockHistoryStalled
        expr: fencelock_history_lag_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is not recording its history"
          description: "Locks are not affected. Its disk is nearly full or hangs, or it is overloaded: see its log. What no member records within --retention is lost."
      - alert: FencelockOldClaim
        expr: fencelock_oldest_claim_age_seconds > 7 * 86400
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A claim is more than a week old"
          description: "fencelock locks shows whose it is. A claim without a lease never ends by itself."
      - alert: FencelockStatsOld
        expr: fencelock_stats_age_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} has not counted its locks for 5 minutes"
          description: "Its fencelock_* metrics are out of date. Its log, at --log-level debug, may say more."
      - alert: FencelockOtherJob
        expr: fencelock_ready{job!="fencelock"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.instance }} is scraped as the job {{ $labels.job }}"
          description: "Some of these alerts only apply to the job fencelock, and do not cover this member."
      - alert: FencelockCertificateExpires
        expr: fencelock_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of member {{ $labels.instance }} expires within 30 days, or has expired"
          description: "Replace {{ $labels.file }} ({{ $labels.use }}) as described in docs/operations.md#renew-certificates. Once it has expired, connections fail."
      - alert: FencelockLocksLost
        expr: sum by (job) (increase(fencelock_client_losses_total{cause!="claim"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients of the job {{ $labels.job }} lost locks while they held them"
          description: "They were paused, overloaded or cut off for longer than their TTL, or their work was overdue. Behind a fence no update is lost; elsewhere their work may have overlapped with the next holder's."
      - alert: FencelockClientsUnserved
        expr: sum by (job) (rate(fencelock_client_acquisitions_total{outcome="unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Clients of the job {{ $labels.job }} cannot take locks because they cannot reach a majority of the members"
          description: "If the members are healthy, check the network and the clients' endpoints."
