# promtool test rules deploy/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster causes no alerts
    interval: 1m
    input_series:
      - {series: 'pontoon_has_leader{job="a", instance="1"}', values: '1x60'}
      - {series: 'pontoon_is_leader{job="a", instance="1"}', values: '1x60'}
      - {series: 'pontoon_voters{job="a", instance="1"}', values: '3x60'}
      - {series: 'pontoon_connected_voters{job="a", instance="1"}', values: '3x10 2x10 3x40'} # a machine boots
      - {series: 'pontoon_stalled_members{job="a", instance="1"}', values: '0x60'}
      - {series: 'pontoon_leader_changes_total{job="a", instance="1"}', values: '0x10 1x10 2x40'}
      - {series: 'pontoon_disk_free_bytes{job="a", instance="1"}', values: '600x60'}
      - {series: 'pontoon_disk_reserve_bytes{job="a", instance="1"}', values: '256x60'}
      - {series: 'pontoon_disk_low{job="a", instance="1"}', values: '0x60'}
      - {series: 'pontoon_data_bytes{job="a", instance="1"}', values: '89x60'}
      - {series: 'pontoon_max_data_bytes{job="a", instance="1"}', values: '100x60'}
      - {series: 'pontoon_memory_low{job="a", instance="1"}', values: '0x60'}
      - {series: 'pontoon_diverged{job="a", instance="1"}', values: '0x60'}
      - {series: 'pontoon_recovering{job="a", instance="1"}', values: '1x10 0x50'}
      - {series: 'pontoon_certificate_end_timestamp_seconds{job="a", instance="1"}', values: '864000x60'}
      - {series: 'pontoon_backup_timestamp_seconds{job="a", instance="1"}', values: '0x60'}
      - {series: 'pontoon_backup_failing{job="a", instance="1"}', values: '1x50 0x40'}
      - {series: 'pontoon_failing_tasks{job="a", instance="1"}', values: '1x10 0x80'}
      - {series: 'pontoon_http_requests_total{job="a", instance="1", route="/{key}", code="204"}', values: '0+100x90'}
      - {series: 'pontoon_http_requests_total{job="a", instance="1", route="/{key}", code="504"}', values: '0+4x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="a", instance="1", route="/{key}", method="PUT", le="0.5"}', values: '0+995x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="a", instance="1", route="/{key}", method="PUT", le="1"}', values: '0+1000x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="a", instance="1", route="/{key}", method="PUT", le="+Inf"}', values: '0+1000x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="a", instance="1", le="0.1"}', values: '0+995x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="a", instance="1", le="0.2"}', values: '0+1000x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="a", instance="1", le="+Inf"}', values: '0+1000x90'}
      - {series: 'pontoon_http_requests_total{job="a", instance="1", route="/readyz", code="503"}', values: '0+100x60'}
      - {series: 'pontoon_unavailable{job="a", instance="1"}', values: '0x10 1x2 0x48'}
      # Another program with the same gRPC metrics:
      - {series: 'grpc_server_handled_total{job="etcd", instance="1", grpc_type="unary", grpc_code="OK"}', values: '0+100x90'}
      - {series: 'grpc_server_handled_total{job="etcd", instance="1", grpc_type="unary", grpc_code="Unavailable"}', values: '0+50x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="1", grpc_service="etcdserverpb.KV", le="0.5"}', values: '0+500x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="1", grpc_service="etcdserverpb.KV", le="1"}', values: '0+1000x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="1", grpc_service="etcdserverpb.KV", le="+Inf"}', values: '0+1000x90'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 1h, exp_samples: []}
      - {expr: 'count(count_over_time(ALERTS{alertstate="firing"}[1h]))', eval_time: 1h, exp_samples: []}

  - name: each alert fires
    interval: 1m
    input_series:
      - {series: 'pontoon_has_leader{job="a", instance="1"}', values: '0x90'}
      - {series: 'pontoon_has_leader{job="b", instance="1"}', values: '1x90'}
      - {series: 'pontoon_has_leader{job="b", instance="2"}', values: '0x90'} # isolated
      - {series: 'pontoon_is_leader{job="b", instance="1"}', values: '1x90'}
      - {series: 'pontoon_voters{job="b", instance="1"}', values: '3x90'}
      - {series: 'pontoon_connected_voters{job="b", instance="1"}', values: '2x90'}
      - {series: 'pontoon_stalled_members{job="b", instance="1"}', values: '1x90'}
      - {series: 'pontoon_leader_changes_total{job="b", instance="1"}', values: '0+1x90'}
      - {series: 'pontoon_disk_free_bytes{job="b", instance="1"}', values: '500x90'}
      - {series: 'pontoon_disk_reserve_bytes{job="b", instance="1"}', values: '256x90'}
      - {series: 'pontoon_data_bytes{job="b", instance="1"}', values: '91x90'}
      - {series: 'pontoon_max_data_bytes{job="b", instance="1"}', values: '100x90'}
      - {series: 'pontoon_diverged{job="b", instance="1"}', values: '1x90'}
      - {series: 'pontoon_recovering{job="b", instance="1"}', values: '1x90'}
      - {series: 'pontoon_certificate_end_timestamp_seconds{job="b", instance="1"}', values: '360000x90'}
      - {series: 'pontoon_backup_timestamp_seconds{job="a", instance="1"}', values: '9000000x90'} # its clock is ahead
      - {series: 'pontoon_backup_timestamp_seconds{job="b", instance="1"}', values: '-180000x90'}
      - {series: 'pontoon_backup_failing{job="c", instance="1"}', values: '1x90'}
      - {series: 'pontoon_failing_tasks{job="c", instance="1"}', values: '1x90'}
      - {series: 'up{job="pontoon-d", instance="1"}', values: '0x90'}
      - {series: 'pontoon_has_leader{job="pontoon-d", instance="2"}', values: '1x90'}
      - {series: 'pontoon_unavailable{job="b", instance="2"}', values: '1x90'}
      - {series: 'pontoon_has_leader{job="c", instance="1"}', values: '1x90'}
      - {series: 'pontoon_disk_sync_seconds{job="c", instance="1"}', values: '0+60x90'}
      - {series: 'pontoon_http_requests_total{job="b", instance="1", route="/{key}", code="204"}', values: '0+100x90'}
      - {series: 'pontoon_http_requests_total{job="b", instance="1", route="/{key}", code="504"}', values: '0+6x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="b", instance="1", route="/{key}", method="PUT", le="0.5"}', values: '0+980x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="b", instance="1", route="/{key}", method="PUT", le="1"}', values: '0+1000x90'}
      - {series: 'pontoon_http_request_duration_seconds_bucket{job="b", instance="1", route="/{key}", method="PUT", le="+Inf"}', values: '0+1000x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="b", instance="1", le="0.1"}', values: '0+980x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="b", instance="1", le="0.2"}', values: '0+1000x90'}
      - {series: 'pontoon_log_sync_seconds_bucket{job="b", instance="1", le="+Inf"}', values: '0+1000x90'}
      - {series: 'grpc_server_handled_total{job="c", instance="1", grpc_type="unary", grpc_code="OK"}', values: '0+100x90'}
      - {series: 'grpc_server_handled_total{job="c", instance="1", grpc_type="unary", grpc_code="Unavailable"}', values: '0+6x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="c", instance="1", grpc_service="etcdserverpb.KV", le="0.5"}', values: '0+980x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="c", instance="1", grpc_service="etcdserverpb.KV", le="1"}', values: '0+1000x90'}
      - {series: 'grpc_server_handling_seconds_bucket{job="c", instance="1", grpc_service="etcdserverpb.KV", le="+Inf"}', values: '0+1000x90'}
    promql_expr_test:
      - expr: 'group by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="PontoonNoLeader", job="a"}', value: 1}
          - {labels: '{alertname="PontoonVoterMissing", job="b"}', value: 1}
          - {labels: '{alertname="PontoonMemberStalled", job="b"}', value: 1}
          - {labels: '{alertname="PontoonLeaderUnstable", job="b"}', value: 1}
          - {labels: '{alertname="PontoonDiskLow", job="b"}', value: 1}
          - {labels: '{alertname="PontoonMemoryLow", job="b"}', value: 1}
          - {labels: '{alertname="PontoonDiverged", job="b"}', value: 1}
          - {labels: '{alertname="PontoonRecovering", job="b"}', value: 1}
          - {labels: '{alertname="PontoonCertificateExpiring", job="b"}', value: 1}
          - {labels: '{alertname="PontoonTaskFailing", job="c"}', value: 1}
          - {labels: '{alertname="PontoonBackupFailing", job="c"}', value: 1}
          - {labels: '{alertname="PontoonBackupOld", job="a"}', value: 1}
          - {labels: '{alertname="PontoonBackupOld", job="b"}', value: 1}
          - {labels: '{alertname="PontoonMemberDown", job="pontoon-d"}', value: 1}
          - {labels: '{alertname="PontoonMemberUnavailable", job="b"}', value: 1}
          - {labels: '{alertname="PontoonRequestsFailing", job="b"}', value: 1}
          - {labels: '{alertname="PontoonRequestsFailing", job="c"}', value: 1}
          - {labels: '{alertname="PontoonRequestsSlow", job="b"}', value: 1}
          - {labels: '{alertname="PontoonRequestsSlow", job="c"}', value: 1}
          - {labels: '{alertname="PontoonSyncsSlow", job="b"}', value: 1}
          - {labels: '{alertname="PontoonSyncsSlow", job="c"}', value: 1}

  - name: one of several clusters is completely down
    interval: 1m
    input_series:
      - {series: 'pontoon_has_leader{job="pontoon-healthy", instance="1"}', values: '1x30'}
      - {series: 'up{job="pontoon-healthy", instance="1"}', values: '1x30'}
      - {series: 'up{job="pontoon-healthy", instance="2"}', values: '0x30'}
      - {series: 'up{job="pontoon-never-started", instance="1"}', values: '0x30'}
      - {series: 'pontoon_has_leader{job="targets-gone", instance="1"}', values: '1x5 stale'}
      - {series: 'up{job="another-program", instance="1"}', values: '0x30'}
    promql_expr_test:
      - expr: 'group by (alertname, job, severity) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="PontoonClusterDown", job="pontoon-never-started", severity="critical"}', value: 1}
          - {labels: '{alertname="PontoonClusterDown", job="targets-gone", severity="critical"}', value: 1}

  - name: a new cluster is waiting for a restore
    interval: 1m
    input_series:
      - {series: 'pontoon_awaiting_restore{job="waiting", instance="1"}', values: '1x10'}
      - {series: 'pontoon_awaiting_restore{job="waiting", instance="2"}', values: '1x10'}
      - {series: 'pontoon_awaiting_restore{job="restored", instance="1"}', values: '1x2 0x8'}
      - {series: 'pontoon_awaiting_restore{job="restored", instance="2"}', values: '1x10'} # lagging
    alert_rule_test:
      - alertname: PontoonAwaitingRestore
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: waiting}
            exp_annotations:
              summary: waiting is a new cluster, and refuses clients until you run pontoon restore.
              runbook_url: docs/reference/alerts.md#a-cluster-is-waiting-for-a-restore

  - name: uploads of backups fail, with pauses that grow to an hour
    interval: 1m
    input_series:
      - {series: 'pontoon_backup_failures_total{job="new"}', values: &failures '0 1x1 2x3 3x7 4x15 5x31 6x59 7x59 8x59 9x59 9x99'}
      - {series: 'pontoon_failing_tasks{job="new"}', values: &failing '0 1x301 0x99'}
      - {series: 'pontoon_backup_failing{job="new"}', values: *failing}
      - {series: 'pontoon_backup_failures_total{job="old"}', values: *failures}
      - {series: 'pontoon_failing_tasks{job="old"}', values: *failing}
      # One attempt fails. On the member that has the gauge, another task keeps failing.
      - {series: 'pontoon_backup_failures_total{job="new-once"}', values: '0 1x400'}
      - {series: 'pontoon_failing_tasks{job="new-once"}', values: '0 1x400'}
      - {series: 'pontoon_backup_failing{job="new-once"}', values: '0 1x1 0x398'}
      - {series: 'pontoon_backup_failures_total{job="old-once"}', values: '0 1x400'}
      - {series: 'pontoon_failing_tasks{job="old-once"}', values: '0 1x1 0x398'}
    promql_expr_test:
      # The alert fires without a gap from the end of the first hour until an upload succeeds.
      - expr: 'sum by (job) (count_over_time(ALERTS{alertname="PontoonBackupFailing", alertstate="firing"}[7h]))'
        eval_time: 400m
        exp_samples:
          - {labels: '{job="new"}', value: 242}
          - {labels: '{job="old"}', value: 242}

  - name: Prometheus has no targets
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: PontoonClusterDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No member of any cluster is responding.
              runbook_url: docs/reference/alerts.md#a-cluster-is-down
