# Prometheus alert rules for an Oarlock cluster. docs/operate/metrics.md describes the series.
#
# Scrape each cluster as one job whose name contains "oarlock" or "etcd", at least every 30 s.
groups:
  - name: oarlock
    rules:
      # The first half is what Prometheus sees, the second what the members see: it finds a member that is not
      # scraped, or is cut off from its peers only.
      - alert: OarlockMembersDown
        expr: |
          count by (job) (up{job=~".*(oarlock|etcd).*"} == 0)
          or
          count by (job) (
            sum by (job, To) (rate(etcd_network_peer_sent_failures_total{job=~".*(oarlock|etcd).*"}[2m])) > 0.01
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Members are down or unreachable.
          description: "{{ $value }} members of {{ $labels.job }} are down, or cut off from another one. /debug/raft/status on a member's client port names them."

      - alert: OarlockInsufficientMembers
        expr: avg by (job) (up{job=~".*(oarlock|etcd).*"}) <= 0.5
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: No majority of the members is up.
          description: "Only {{ $value | humanizePercentage }} of the members of {{ $labels.job }} are up. Writes need a majority."

      # A pending pod is no target, so it is not even down. The second half finds one lost job among several, and
      # reads its own alert, so that it lasts until the job is back. When you retire a cluster, add job!="NAME" to both
      # series in `group`. To notice a job that never had a target, put its exact name into `absent`.
      - alert: OarlockNoMembers
        expr: |
          absent(up{job=~".*(oarlock|etcd).*"})
          or
          (
            group by (job) (
              count_over_time(up{job=~".*(oarlock|etcd).*"}[1d]) or ALERTS{alertname="OarlockNoMembers", job!=""}
            )
            unless on (job) up
          )
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus finds no member of a cluster.
          description: "No member is a target. Check for pending pods, and the discovery of the targets."

      - alert: OarlockNoLeader
        expr: etcd_server_has_leader{job=~".*(oarlock|etcd).*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A member has no leader.
          description: "{{ $labels.instance }} serves no writes. /debug/raft/status on its client port shows which members it misses."

      - alert: OarlockFrequentLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*(oarlock|etcd).*"}[15m])) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader changes often.
          description: "{{ $labels.job }} had {{ $value | humanize }} new leaders in 15 minutes. Check disks, CPU and network, or raise --election-timeout."

      # The other codes, such as NotFound and Canceled, are part of normal use.
      - alert: OarlockFailedRequests
        expr: |
          sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
            job=~".*(oarlock|etcd).*",
            grpc_code=~"DataLoss|DeadlineExceeded|FailedPrecondition|Internal|ResourceExhausted|Unavailable|Unknown"
          }[5m]))
          /
          sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*(oarlock|etcd).*"}[5m]))
          > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Requests fail.
          description: "{{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}. The label grpc_code says how."

      # Needs --metrics=extensive. The excluded methods wait for other clients, hash a password or visit every key.
      - alert: OarlockSlowRequests
        expr: |
          histogram_quantile(0.99, rate(grpc_server_handling_seconds_bucket{
            job=~".*(oarlock|etcd).*",
            grpc_type="unary",
            grpc_method!~"Lock|Campaign|Authenticate|UserAdd|UserChangePassword|Defragment|Hash|HashKV"
          }[5m])) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Requests are slow.
          description: "One in 100 {{ $labels.grpc_method }} calls on {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more."

      - alert: OarlockSlowPeer
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(oarlock|etcd).*"}[5m]))
          > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A member answers its peer slowly.
          description: "One in 100 round trips from {{ $labels.instance }} to member {{ $labels.To }} takes {{ $value | humanizeDuration }} or more."

      - alert: OarlockFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*(oarlock|etcd).*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Writes end without a result.
          description: "{{ $value | humanize }} proposals a second fail on {{ $labels.instance }}. It is overloaded, or keeps losing its leader."

      - alert: OarlockSlowFsync
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(oarlock|etcd).*"}[5m]))
          > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The log's disk is slow.
          description: "One in 100 syncs on {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more. Give the log a faster disk, or one of its own."

      # The alarm stays after a compaction has made room.
      - alert: OarlockNoSpaceAlarm
        expr: max by (job) (etcd_debugging_server_alarms{job=~".*(oarlock|etcd).*", alarm_type="NOSPACE"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The cluster refuses puts, because its quota was used up.
          description: "{{ $labels.job }} has the alarm NOSPACE. Compact or delete keys, and run `etcdctl alarm disarm`."

      - alert: OarlockCorruptAlarm
        expr: max by (job, server_id) (etcd_debugging_server_alarms{job=~".*(oarlock|etcd).*", alarm_type="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The cluster refuses writes, because a member's state is damaged.
          description: "{{ $labels.job }} has the alarm CORRUPT for member {{ $labels.server_id }} (0: there is no majority). Replace it, and run `etcdctl alarm disarm`."

      - alert: OarlockDiskFull
        expr: oarlock_disk_full > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A member refuses writes, because its disk is full.
          description: "Free space on the disk of {{ $labels.instance }}, or enlarge it. The member then resumes by itself."

      # A sync that never ends is in no histogram.
      - alert: OarlockDiskStalled
        expr: oarlock_disk_stalled > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A member's disk hangs.
          description: "{{ $labels.instance }} completes no writes. Check its disk and the kernel's log."

      - alert: OarlockQuarantined
        expr: oarlock_quarantined > 0
        labels:
          severity: critical
        annotations:
          summary: A member neither votes nor serves.
          description: "{{ $labels.instance }} has lost entries or has diverged. Its log says what to do. Keep its data, which may be the only copy of some writes."

      - alert: OarlockDataSetAside
        expr: oarlock_set_aside_exists > 0
        labels:
          severity: warning
        annotations:
          summary: A member has repaired itself, and cannot do so again.
          description: "Find the cause of the damage on {{ $labels.instance }}, and move the directory set-aside elsewhere."

      - alert: OarlockQuotaNearlyFull
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*(oarlock|etcd).*"} / etcd_server_quota_backend_bytes > 0.95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The quota is nearly used up.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota, beyond which puts fail. Compact, delete keys, or raise --quota-backend-bytes."

      - alert: OarlockDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(oarlock|etcd).*"}[4h], 4 * 3600)
          > etcd_server_quota_backend_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The quota will be used up within four hours.
          description: "Keys and history on {{ $labels.instance }} grow towards the quota. Check that the history is compacted."

      - alert: OarlockFollowerStuck
        expr: oarlock_follower_stuck_seconds > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A follower takes no entries.
          description: "Member {{ $labels.To }} answers the heartbeats of {{ $labels.instance }}, but takes no entries. Check its disk, and the MTU between them."

      - alert: OarlockStateDiffers
        expr: max by (job, Member) (oarlock_state_differs) > 0
        labels:
          severity: critical
        annotations:
          summary: A member's state is damaged.
          description: "Member {{ $labels.Member }} of {{ $labels.job }} has another state than the majority (0: there is no majority). Replace it."

      - alert: OarlockLevelsHeldBack
        expr: max by (job, By) (oarlock_levels_held_back) > 0
        for: 24h
        labels:
          severity: info
        annotations:
          summary: An upgrade is not complete.
          description: "Member {{ $labels.By }} of {{ $labels.job }} is old, not connected, or limited by --max-levels."

      # In the last fifth of its life, and within 30 days of its end.
      - alert: OarlockCertificateExpiresSoon
        expr: |
          oarlock_certificate_not_after_seconds{usage!="replaced_ca"} - time()
          < clamp_max((oarlock_certificate_not_after_seconds - oarlock_certificate_not_before_seconds) / 5, 30 * 86400)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A certificate expires soon, or has expired.
          description: "The certificate {{ $labels.subject }} on the {{ $labels.port }} port of {{ $labels.instance }} has {{ $value | humanizeDuration }} left. Replace its file, which needs no restart."

      - alert: OarlockFewFileDescriptors
        expr: process_open_fds{job=~".*(oarlock|etcd).*"} / process_max_fds > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A member runs out of file descriptors.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors, and will refuse clients. Raise its limit."
