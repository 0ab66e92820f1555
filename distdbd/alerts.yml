# Prometheus' alerting rules for distdb. Scrape each node's --metrics in a job named distdb, and add
# this file to rule_files. A rule keeps quiet where another one names the cause.
groups:
  - name: distdb
    rules:
      - alert: DistdbDown
        expr: up{job="distdb"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer. See systemctl status --all 'distdbd@*'."

      - alert: DistdbNoLeader
        expr: distdb_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader. Start the members that distdbctl explain names."

      - alert: DistdbDiverged
        expr: distdb_diverged == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} differs from its peers'. Run distdbctl explain."

      - alert: DistdbNotReady
        expr: >
          distdb_ready == 0
          unless (distdb_has_leader == 0 or distdb_diverged == 1 or distdb_disk_full == 1 or distdb_files_lost == 1 or distdb_twin == 1 or distdb_stalled == 1)
          unless on (job, instance) distdb_delay_seconds{part="running_sync"} > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve clients. Run distdbctl explain."

      - alert: DistdbPeerDown
        expr: distdb_peer_up == 0 unless on (job, instance) distdb_has_leader == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't reach {{ $labels.peer }}. Start it, or check the network."

      # A member that is cut off does not hear of the others' agents.
      - alert: DistdbAgentAway
        expr: >
          min by (job) (distdb_agents{state="away"} and on (job, instance) distdb_has_leader == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} agents are away. See distdbctl member agents and distdbctl explain, and start or revoke them."

      - alert: DistdbPeerBehind
        expr: distdb_peer_lag_writes > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} lacks {{ $value }} writes. Check its disk and network."

      - alert: DistdbMemberStalled
        expr: >
          max by (job, member) (distdb_member_behind{state="stalled"})
          unless on (job) (count by (job) (max by (job, member) (distdb_member_behind{state="stalled"}))
          <= count by (job) (distdb_disk_full == 1 or on (job, instance) ALERTS{alertname="DistdbDiskHangs", alertstate="firing"}))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} is connected, but stores nothing. Run distdbctl explain there."

      - alert: DistdbMemberCatchingUp
        expr: >
          max by (job, member) (distdb_member_behind{state="catching_up"}
          and on (job, instance) distdb_ready == 1)
          unless on (job) ALERTS{alertname="DistdbPeerBehind"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} does not catch up. Check its disk and network before you stop another member."

      - alert: DistdbVotePending
        expr: >
          max by (job) (distdb_vote_pending and on (job, instance) distdb_has_leader == 1) == 1
          unless on (job) distdb_member_behind
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A vote is still to move, or a voter flaps, so the next stop may cost the majority. Run distdbctl health."

      - alert: DistdbLeaderUnstable
        expr: increase(distdb_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader keeps changing. Check disks and network, or raise --election-timeout."

      - alert: DistdbDiskFull
        expr: distdb_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full. Free space, or delete keys."

      - alert: DistdbFilesLost
        expr: distdb_files_lost == 1
        labels: {severity: critical}
        annotations:
          summary: "The files of {{ $labels.instance }} were deleted. Run distdbctl explain before you stop it."

      - alert: DistdbTwin
        expr: distdb_twin == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports two processes with the identity of one member. Run distdbctl health there."

      - alert: DistdbSecondCluster
        expr: distdb_second_cluster == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has detected a second cluster, which grants the same locks. Run distdbctl explain there."

      - alert: DistdbEntriesLost
        expr: distdb_peer_lost_entries == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} has lost entries that it had acknowledged. Check whether its disk was restored from an image."

      - alert: DistdbDiskHangs
        expr: distdb_delay_seconds{part="running_sync"} > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A sync on {{ $labels.instance }} does not end. Check its disk."

      - alert: DistdbDiskFilling
        expr: distdb_disk_free_ratio < 0.1 unless distdb_disk_full == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nine tenths full. Free space, or delete keys."

      - alert: DistdbDiskSlow
        expr: >
          rate(distdb_disk_sync_duration_seconds_sum[5m])
          / rate(distdb_disk_sync_duration_seconds_count[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A sync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}. Check its disk."

      - alert: DistdbQuotaFilling
        expr: distdb_quota_used_bytes / distdb_quota_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the quota are in use. Delete keys, or raise --quota."

      - alert: DistdbMemoryLow
        expr: distdb_memory_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over half of its memory, and may need twice that. Add memory, or delete keys."

      - alert: DistdbRequestsSlow
        expr: >
          rate(distdb_slow_requests_total[5m])
          / (rate(distdb_read_duration_seconds_count[5m]) + rate(distdb_write_duration_seconds_count[5m])) > 0.1
          unless on (job, instance) ALERTS{alertname=~"DistdbDiskSlow|DistdbNoLeader"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests are slow on {{ $labels.instance }}. Look for 'slow request' in its log."

      - alert: DistdbConnectionsRunningOut
        expr: >
          distdb_connections / distdb_connections_max > 0.8
          or increase(distdb_connections_refused_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses clients, or soon will. Find them with ss -xp, or raise LimitNOFILE."

      - alert: DistdbConflicts
        expr: distdb_conflicts > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} keys have concurrent values. Run distdbctl conflicts list."

      - alert: DistdbUnsentWrites
        expr: distdb_unsent_causal_writes > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Up to {{ $value }} causal writes exist only on {{ $labels.instance }}. Repair its links, and keep its data."

      - alert: DistdbClockWrong
        expr: abs(distdb_clock_seconds - timestamp(distdb_clock_seconds)) > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong. Check its time service."

      # There is no age before the first backup. A new cluster gets the same time as for the next one.
      - alert: DistdbBackupMissing
        expr: count by (job) (distdb_keys) unless on (job) distdb_backup_age_seconds
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "The cluster has never had a backup. Enable distdb-backup@NAME on a member."

      - alert: DistdbBackupOld
        expr: distdb_backup_age_seconds > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old. Check the job that makes them."

      # From distdb-etcd, in any job.
      - alert: DistdbCertificateExpires
        expr: distdb_etcd_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate in --{{ $labels.flag }} of {{ $labels.instance }} has expired, or will within 14 days. Replace the file."

      # From distdb-dns, in any job.
      - alert: DistdbDnsStale
        expr: distdb_dns_current == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "distdb-dns on {{ $labels.instance }} may serve withdrawn addresses. Its log says whether it lacks its daemon, a majority or the permission."
