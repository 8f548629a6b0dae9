# Alerting rules for Prometheus (rule_files). Each alert needs immediate action; see docs/operations.md. All members of a
# cluster must have the same value of the label job, and each cluster a different one.
groups:
  - name: pontoon
    rules:
      - alert: PontoonNoLeader
        # Elections take a second. A member that is isolated from the others has no leader, but the others do.
        expr: (group by (job) (pontoon_has_leader) unless group by (job) (pontoon_has_leader == 1)) or absent(pontoon_has_leader)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} has no leader, so writes fail."
          action: Start the members that are down, or fix the network between them.
      - alert: PontoonVoterMissing
        # Longer than it takes to restart a member or its machine.
        expr: pontoon_voters - pontoon_connected_voters > 0 and pontoon_is_leader == 1
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} have not responded for 15 minutes."
          action: Find them with pontoon status. Start them, or replace them if their data is lost.
      - alert: PontoonMemberStalled
        # Keeps firing for ten minutes after a leader has lost its leadership because of this.
        expr: pontoon_stalled_members > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} members receive heartbeats from {{ $labels.instance }}, but no log entries."
          action: Check the MTU, firewalls and proxies between them. pontoon status shows which members are affected.
      - alert: PontoonLeaderUnstable
        expr: max by (job) (increase(pontoon_leader_changes_total[15m])) > 5
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} keeps electing new leaders. Writes are delayed each time."
          action: Look for an overloaded disk, network or CPU; pontoon_disk_sync_seconds shows slow disks.
      - alert: PontoonDiskLow
        # Fires before writes are rejected.
        expr: pontoon_disk_free_bytes < 2 * pontoon_disk_reserve_bytes or pontoon_disk_low == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full. Writes will be rejected.
          action: Free some space, or use a larger disk.
      - alert: PontoonMemoryLow
        expr: pontoon_max_data_bytes > 0 and pontoon_data_bytes > 0.9 * pontoon_max_data_bytes or pontoon_memory_low == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: The data of {{ $labels.job }} has nearly reached its memory limit. Writes will be rejected.
          action: Delete keys, or give all members more memory.
      - alert: PontoonDiverged
        expr: pontoon_diverged == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The data of {{ $labels.instance }} differs from that of the other members. It serves no clients.
          action: Restart it. If this happens again, test the machine's memory.
      - alert: PontoonRecovering
        expr: pontoon_recovering == 1
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has been catching up for 15 minutes after joining or rejoining. It does not vote."
          action: Check its log and its free disk space, and that the other members are running.
      - alert: PontoonCertificateEnds
        # Members renew the certificates that they issue ten days before they expire. So either the renewal failed, or the
        # certificate comes from --cert.
        expr: pontoon_certificate_end_timestamp_seconds - time() < 5 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Then connections fail.
          action: Replace the files given with --cert and --key, or find out from its log why the renewal failed.
      - alert: PontoonBackupOld
        # For daily backups. Members without --backup-dir do not have this metric. Without abs, a member whose clock is
        # ahead would hide that the others have no recent backup.
        expr: min by (job) (abs(time() - pontoon_backup_timestamp_seconds)) > 2 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.
          action: Look for "backup failed" in the logs of the members with --backup-dir. Check their clocks, and check that the store is not empty.
