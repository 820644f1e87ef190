# Unit tests of alerts.yml, for `promtool test rules`. Series have a sample each minute, and the
# labels of a node's metrics that the rules depend on. Each test compares all alerts that fire.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: one journal node grows to seven and shrinks to three others, and the router restarts
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x29 stale'
      - series: 'meridian_service_ready{node="j2", role="journal"}'
        values: '_x5 1x24 stale'
      - series: 'meridian_service_ready{node="j3", role="journal"}'
        values: '_x5 1x24 stale'
      - series: 'meridian_service_ready{node="j4", role="journal"}'
        values: '_x10 1x24 stale'
      - series: 'meridian_service_ready{node="j5", role="journal"}'
        values: '_x10 1x50'
      - series: 'meridian_service_ready{node="j6", role="journal"}'
        values: '_x20 1x40'
      - series: 'meridian_service_ready{node="j7", role="journal"}'
        values: '_x20 1x40'
      - series: 'meridian_router_journal_groups{node="r1", state="sound"}'
        values: '0x4 1x34 stale _x4 1x15'
      - series: 'meridian_router_journal_groups{node="r1", state="at_risk"}'
        values: '0x39 stale _x4 0x15'
      - series: 'meridian_router_journal_groups{node="r1", state="lost"}'
        values: '0x39 stale _x4 0x15'
    promql_expr_test:
      - expr: &ever 'max_over_time(ALERTS{alertstate="firing"}[1d])'
        eval_time: 60m
        exp_samples: []

  - name: a slow node and a slow link are named, but not each link to a stopped node
    interval: 1m
    input_series:
      - series: 'meridian_node_slow{node="n1"}'
        values: '0x4 1x5'
      - series: 'meridian_link_fault{node="n2", peer="n3", fault="slow"}'
        values: '_x5 1x5'
      - series: 'meridian_link_fault{node="n2", peer="n4", fault="lost"}'
        values: '1x10'
    promql_expr_test:
      - expr: 'count by (alertname, node, peer) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MeridianNodeSlow", node="n1"}', value: 1}
          - {labels: '{alertname="MeridianLinkFaulty", node="n2", peer="n3"}', value: 1}

  - name: a forgotten slot warns before it is lost
    interval: 1m
    input_series:
      - series: 'meridian_journal_slot_limit_bytes{node="j1"}'
        values: '100x30'
      - series: 'meridian_journal_slot_held_bytes{node="j1"}'
        values: '0+5x20 0x9'
      - series: 'meridian_journal_lost_slots{node="j1"}'
        values: '0x20 1x9'
    promql_expr_test:
      - expr: *ever
        eval_time: 9m
        exp_samples: []
      - expr: &names 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MeridianSlotHold"}', value: 1}]
      - expr: *names
        eval_time: 25m
        exp_samples: [{labels: '{alertname="MeridianSlotLost"}', value: 1}]

  - name: the only journal node is not at risk
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x20'
      - series: 'meridian_router_journal_groups{node="r1", state="sound"}'
        values: '0x20'
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples: []

  - name: a journal node that comes back at another address counts once
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x30'
      - series: 'meridian_service_ready{node="j2", role="journal"}'
        values: '1x30'
      - series: 'meridian_service_ready{node="j3", role="journal", instance="old"}'
        values: '1x9 stale'
      - series: 'meridian_service_ready{node="j3", role="journal", instance="new"}'
        values: '_x10 1x20'
    promql_expr_test:
      - expr: *ever
        eval_time: 30m
        exp_samples: []

  - name: three configured journal nodes stop one after another
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x9 stale'
      - series: 'meridian_service_ready{node="j2", role="journal"}'
        values: '1x19 stale'
      - series: 'meridian_service_ready{node="j3", role="journal"}'
        values: '1x29 stale'
      - series: 'meridian_router_journal_groups{node="r1", state="sound"}'
        values: '0x40'
    promql_expr_test:
      - expr: &firing 'group without (alertstate, severity) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumAtRisk"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumLost"}', value: 1}
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumLost"}', value: 1}

  - name: one of two groups loses its majority while most journal nodes run
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x9 stale'
      - series: 'meridian_service_ready{node="j2", role="journal"}'
        values: '1x19 stale'
      - series: 'meridian_service_ready{node="j3", role="journal"}'
        values: '1x40'
      - series: 'meridian_service_ready{node="j4", role="journal"}'
        values: '1x40'
      - series: 'meridian_service_ready{node="j5", role="journal"}'
        values: '1x40'
      - series: 'meridian_service_ready{node="j6", role="journal"}'
        values: '1x40'
      - series: 'meridian_router_journal_groups{node="r1", state="sound"}'
        values: '2x9 1x30'
      - series: 'meridian_router_journal_groups{node="r1", state="at_risk"}'
        values: '0x9 1x9 0x20'
      - series: 'meridian_router_journal_groups{node="r1", state="lost"}'
        values: '0x19 1x20'
      - series: 'meridian_router_journal_groups{node="r2", state="lost"}'
        values: '0x40'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumAtRisk"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumLost"}', value: 1}

  - name: all nodes of a cluster with groups stop
    interval: 1m
    input_series:
      - series: 'meridian_service_ready{node="j1", role="journal"}'
        values: '1x9 stale'
      - series: 'meridian_router_journal_groups{node="r1", state="sound"}'
        values: '1x9 stale'
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MeridianQuorumLost"}', value: 1}

  - name: streams move to a new journal node, one after another
    interval: 1m
    input_series:
      - series: 'meridian_range_replica_lag_records{node="a1", range="1", stream="1", journal="j4"}'
        values: '9000000-600000x15 0x30'
      - series: 'meridian_range_replica_lag_records{node="a1", range="2", stream="2", journal="j4"}'
        values: '_x14 9000000-600000x15 0x15'
    promql_expr_test:
      - expr: *ever
        eval_time: 45m
        exp_samples: []

  - name: a journal node falls behind, and then catches up
    interval: 1m
    input_series:
      - series: 'meridian_range_replica_lag_records{node="a1", range="1", stream="1", journal="j4"}'
        values: '0x9 5000+5000x19 100000-20000x5 0x10'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MeridianReplicaBehind", journal="j4"}', value: 1}
      - expr: *firing
        eval_time: 36m
        exp_samples: []

  - name: six takeovers and the first epochs of five new streams
    interval: 1m
    input_series:
      - series: 'meridian_adjudicator_epochs_total{node="a1", start="anew"}'
        values: '1x19 12x25'
      - series: 'meridian_range_epoch{node="a1", range="1", stream="1"}'
        values: '1x19 stale'
      - series: 'meridian_range_epoch{node="a1", range="2", stream="2"}'
        values: '_x20 1x25'
      - series: 'meridian_range_epoch{node="a1", range="3", stream="3"}'
        values: '_x20 1x25'
      - series: 'meridian_range_epoch{node="a1", range="4", stream="4"}'
        values: '_x20 1x25'
      - series: 'meridian_range_epoch{node="a1", range="5", stream="5"}'
        values: '_x20 1x25'
      - series: 'meridian_range_epoch{node="a1", range="6", stream="6"}'
        values: '_x20 1x25'
    promql_expr_test:
      - expr: *ever
        eval_time: 45m
        exp_samples: []

  - name: a range is taken over every minute
    interval: 1m
    input_series:
      - series: 'meridian_adjudicator_epochs_total{node="a1", start="anew"}'
        values: '1x19 2+1x20'
      - series: 'meridian_range_epoch{node="a1", range="1", stream="1"}'
        values: '1x19 2+1x20'
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples: []
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="MeridianOwnersChangeOften", node="a1"}', value: 1}

  - name: a new region copies its shards for two hours
    interval: 1m
    input_series:
      - series: 'meridian_router_under_replicated_shards{node="r1"}'
        values: '0x9 12x9 11x9 10x9 9x9 8x9 7x9 6x9 5x9 4x9 3x9 2x9 1x9 0x10'
      - series: 'meridian_router_under_replicated_shards{node="r2"}'
        values: '0x140'
    promql_expr_test:
      - expr: *ever
        eval_time: 140m
        exp_samples: []

  - name: the shards of a dead node are copied after ten minutes
    interval: 1m
    input_series:
      - series: 'meridian_router_under_replicated_shards{node="r1"}'
        values: '0x9 8x14 8-1x8 0x30'
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
        exp_samples: []

  - name: shards stay short of replicas, while another router takes over
    interval: 1m
    input_series:
      - series: 'meridian_router_under_replicated_shards{node="r1"}'
        values: '0x9 8x19 stale'
      - series: 'meridian_router_under_replicated_shards{node="r2"}'
        values: '0x29 8x29 0x10'
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples: []
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="MeridianUnderReplicated"}', value: 1}
      - expr: *firing
        eval_time: 65m
        exp_samples: []
    alert_rule_test:
      - alertname: MeridianUnderReplicated
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: '8 shards have too few replicas, and none was repaired for half an hour'
              cause: 'A storage node or a region is down, and no other node of that region can take the shards.'
              remedy: 'Start the missing storage nodes, or add one with enough free space.'

  - name: storage keeps up but is scraped earlier than the journal, which the stream leaves
    interval: 1m
    input_series:
      - series: 'meridian_journal_stream_committed_lsn{node="j1", stream="1"}'
        values: '30000+60000x9 570000x20'
      - series: 'meridian_journal_stream_committed_lsn{node="j4", stream="1"}'
        values: '_x8 510000+60000x22'
      - series: 'meridian_storage_applied_lsn{node="s1", stream="1"}'
        values: '0+60000x30'
      - series: 'meridian_service_ready{node="s1", role="storage"}'
        values: '1x30'
    promql_expr_test:
      - expr: *ever
        eval_time: 30m
        exp_samples: []

  - name: a storage node that copies its store is only reported as not ready
    interval: 1m
    input_series:
      - series: 'meridian_journal_stream_committed_lsn{node="j1", stream="1"}'
        values: '900000+60000x20'
      - series: 'meridian_storage_applied_lsn{node="s2", stream="1"}'
        values: '0x9 1500000+60000x10'
      - series: 'meridian_service_ready{node="s2", role="storage"}'
        values: '0x9 1x10'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MeridianServiceNotReady", node="s2", role="storage"}', value: 1}
      - expr: *firing
        eval_time: 12m
        exp_samples: []

  - name: a storage node stops applying
    interval: 1m
    input_series:
      - series: 'meridian_journal_stream_committed_lsn{node="j1", stream="1"}'
        values: '0+60000x20'
      - series: 'meridian_storage_applied_lsn{node="s1", stream="1"}'
        values: '0+60000x10 600000x9'
      - series: 'meridian_service_ready{node="s1", role="storage"}'
        values: '1x20'
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MeridianStorageBehind", node="s1", stream="1"}', value: 1}

  - name: shards fill half of the disk of a new node
    interval: 1m
    input_series:
      - series: 'meridian_disk_room_bytes{node="s1"}'
        values: '1000e9-5e9x100 500e9-1e6x400'
      - series: 'meridian_storage_replicas{node="s1", state="starting"}'
        values: '2x100 0x400'
    promql_expr_test:
      - expr: *ever
        eval_time: 500m
        exp_samples: []

  - name: only the reserve of a disk is left
    interval: 1m
    input_series:
      - series: 'meridian_disk_room_bytes{node="s1"}'
        values: '0x5'
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MeridianDiskFull", node="s1"}', value: 1}

  - name: a disk fills steadily
    interval: 1m
    input_series:
      - series: 'meridian_disk_room_bytes{node="s1"}'
        values: '1000e9-1e9x120'
      - series: 'meridian_storage_replicas{node="s1", state="starting"}'
        values: '0x120'
    promql_expr_test:
      - expr: *firing
        eval_time: 120m
        exp_samples:
          - {labels: '{alertname="MeridianDiskFullSoon", node="s1"}', value: 1}

  - name: logs grow and are trimmed, a new one begins, and an idle one stays
    interval: 1m
    input_series:
      - series: 'meridian_journal_log_bytes{node="j1"}'
        values: '1e9+1e7x300'
      - series: 'meridian_journal_trimmed_bytes_total{node="j1"}'
        values: '0+1e8x300'
      - series: 'meridian_journal_log_bytes{node="j2"}'
        values: '_x260 0+1e8x40'
      - series: 'meridian_journal_trimmed_bytes_total{node="j2"}'
        values: '_x260 0x40'
      - series: 'meridian_journal_log_bytes{node="j3"}'
        values: '5e9+1e4x300'
      - series: 'meridian_journal_trimmed_bytes_total{node="j3"}'
        values: '0x300'
      - series: 'meridian_storage_checkpoints_total{node="s1", result="written"}'
        values: '0+1x300'
      - series: 'meridian_storage_checkpoints_total{node="s1", result="failed"}'
        values: '0x300'
    promql_expr_test:
      - expr: *ever
        eval_time: 300m
        exp_samples: []

  - name: a checkpoint fails for good, and the log grows until the node is repaired
    interval: 1m
    input_series:
      - series: 'meridian_storage_checkpoints_total{node="s1", result="failed"}'
        values: '0x59 1x240'
      - series: 'meridian_journal_log_bytes{node="j1"}'
        values: '1e9x59 1e9+1e7x200 1e9x39'
      - series: 'meridian_journal_trimmed_bytes_total{node="j1"}'
        values: '0+1e7x59 59e7x200 259e7x39'
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="MeridianCheckpointsFail", node="s1", result="failed"}', value: 1}
      - expr: *firing
        eval_time: 250m
        exp_samples:
          - {labels: '{alertname="MeridianJournalNotTrimmed", node="j1"}', value: 1}
      - expr: *firing
        eval_time: 265m
        exp_samples: []
    alert_rule_test:
      - alertname: MeridianJournalNotTrimmed
        eval_time: 250m
        exp_alerts:
          - exp_labels: {severity: warning, node: j1}
            exp_annotations:
              summary: 'the write-ahead log of j1 has grown by 1.676GiB in three hours, and was not trimmed'
              cause: 'A storage node or a whole region is down, a storage node writes no checkpoints, or the archive is behind.'
              remedy: '`kv-cli doctor` says which. Repair it before the disk is full, or decommission the storage node.'

  - name: verify finds nothing, and misses a node while that restarts
    interval: 1m
    input_series:
      - series: 'meridian_verify_violations_total{node="r1", check="journal"}'
        values: '0x90'
      - series: 'meridian_verify_unchecked_total{node="r1", check="storage"}'
        values: '0x19 1+1x4 5x65'
    promql_expr_test:
      - expr: *ever
        eval_time: 90m
        exp_samples: []

  - name: verify finds one violation
    interval: 1m
    input_series:
      - series: 'meridian_verify_violations_total{node="r1", check="sql"}'
        values: '0x9 1x80'
      - series: 'meridian_verify_violations_total{node="r1", check="journal"}'
        values: '0x90'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="MeridianInvariantViolated", check="sql", node="r1"}', value: 1}
      - expr: *firing
        eval_time: 75m
        exp_samples: []

  - name: a disk stalls
    interval: 1m
    input_series:
      - series: 'meridian_disk_stalled_seconds{node="j1"}'
        values: '0x9 30+60x9 0x9'
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="MeridianDiskStalled", node="j1"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples: []

  - name: no node reports on the slots
    interval: 1m
    input_series:
      - series: 'meridian_journal_slots_unreported_seconds{node="j1"}'
        values: '0+60x9 5x9'
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MeridianSlotsUnreported", node="j1"}', value: 1}
      - expr: *firing
        eval_time: 15m
        exp_samples: []

  - name: the cluster has lost commits
    interval: 1m
    input_series:
      - series: 'meridian_journal_lost_commits_alarms{node="j1"}'
        values: '0x9 1x9 0x9'
      - series: 'meridian_storage_kept_checkpoints{node="s1"}'
        values: '0x9 2x9 0x9'
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="MeridianCommitsLost"}', value: 1}
          - {labels: '{alertname="MeridianCheckpointKept", node="s1"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples: []

  - name: verify keeps leaving something out
    interval: 1m
    input_series:
      - series: 'meridian_verify_unchecked_total{node="r1", check="storage"}'
        values: '0x9 1+1x50'
      - series: 'meridian_verify_unchecked_total{node="r1", check="sql"}'
        values: '0x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples: []
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="MeridianVerifyIncomplete", check="storage"}', value: 1}

  - name: a range that is not closed matters only once there are watches
    interval: 1m
    input_series:
      - series: 'meridian_query_open_watches{node="q1"}'
        values: '0x9 2x10'
      - series: 'meridian_storage_closed_lag_seconds{node="s1", stream="1"}'
        values: '0+60x20'
      - series: 'meridian_storage_closed_lag_seconds{node="s1", stream="2"}'
        values: '0+60x20'
      - series: 'meridian_storage_closed_lag_seconds{node="s2", stream="2"}'
        values: '0x20'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="MeridianWatchesStalled", stream="1"}', value: 1}

  - name: an idle SQL node that cannot spill
    interval: 1m
    input_series:
      - series: 'meridian_sql_errors_total{node="q1", class="XX"}'
        values: '0x60'
      - series: 'meridian_sql_errors_total{node="q1", class="40"}'
        values: '0x60'
      - series: 'meridian_sql_transactions_total{node="q1", outcome="committed"}'
        values: '0x60'
      - series: 'meridian_sql_oldest_transaction_seconds{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_connections_refused_total{node="q1", reason="max_connections"}'
        values: '0x60'
      - series: 'meridian_sql_failed_logins_total{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_memory_bytes{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_memory_limit_bytes{node="q1"}'
        values: '1000x60'
      - series: 'meridian_sql_temp_file_bytes{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_temp_file_limit_bytes{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_subscription_errors_total{node="q1"}'
        values: '0x60'
      - series: 'meridian_sql_subscription_lag_seconds{node="q1"}'
        values: '0x60'
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
        exp_samples: []

  - name: a busy SQL node with careless clients, peaks, and a subscription that catches up
    interval: 1m
    input_series:
      - series: 'meridian_sql_errors_total{node="q1", class="XX"}'
        values: '0x60'
      - series: 'meridian_sql_errors_total{node="q1", class="40"}'
        values: '0+600x60'
      - series: 'meridian_sql_transactions_total{node="q1", outcome="committed"}'
        values: '0+60000x60'
      - series: 'meridian_sql_oldest_transaction_seconds{node="q1"}'
        values: '0+60x50 0x9'
      - series: 'meridian_sql_connections_refused_total{node="q1", reason="max_connections"}'
        values: '0x60'
      - series: 'meridian_sql_failed_logins_total{node="q1"}'
        values: '0x9 30x50'
      - series: 'meridian_sql_memory_bytes{node="q1"}'
        values: '100x9 850x5 100x44'
      - series: 'meridian_sql_memory_limit_bytes{node="q1"}'
        values: '1000x60'
      - series: 'meridian_sql_temp_file_bytes{node="q1"}'
        values: '0x9 850x5 0x44'
      - series: 'meridian_sql_temp_file_limit_bytes{node="q1"}'
        values: '1000x60'
      - series: 'meridian_sql_subscription_errors_total{node="q1"}'
        values: '0x9 12 24 36x48'
      - series: 'meridian_sql_subscription_lag_seconds{node="q1"}'
        values: '1x12 3000-60x47'
      - series: 'meridian_sql_errors_total{node="q1", class="23"}'
        values: '0+6000x60'
      - series: 'meridian_sql_connections_refused_total{node="q1", reason="connection_limit"}'
        values: '0+100x60'
      - series: 'meridian_sql_out_of_memory_total{node="q1"}'
        values: '0+5x60'
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
        exp_samples: []

  - name: a few SQL transactions, of which half conflict
    interval: 1m
    input_series:
      - series: 'meridian_sql_errors_total{node="q1", class="40"}'
        values: '0+5x60'
      - series: 'meridian_sql_transactions_total{node="q1", outcome="committed"}'
        values: '0+5x60'
    promql_expr_test:
      - expr: *ever
        eval_time: 60m
        exp_samples: []

  - name: everything goes wrong on a SQL node
    interval: 1m
    input_series:
      - series: 'meridian_sql_errors_total{node="q1", class="XX"}'
        values: '0x9 1+1x50'
      - series: 'meridian_sql_errors_total{node="q1", class="40"}'
        values: '0x9 600+600x50'
      - series: 'meridian_sql_transactions_total{node="q1", outcome="committed"}'
        values: '0+3000x60'
      - series: 'meridian_sql_oldest_transaction_seconds{node="q1"}'
        values: '0x9 4000+60x50'
      - series: 'meridian_sql_connections_refused_total{node="q1", reason="max_connections"}'
        values: '0x9 1+1x50'
      - series: 'meridian_sql_failed_logins_total{node="q1"}'
        values: '0x9 4+4x50'
      - series: 'meridian_sql_memory_bytes{node="q1"}'
        values: '100x9 900x50'
      - series: 'meridian_sql_memory_limit_bytes{node="q1"}'
        values: '1000x60'
      - series: 'meridian_sql_temp_file_bytes{node="q1"}'
        values: '0x9 900x50'
      - series: 'meridian_sql_temp_file_limit_bytes{node="q1"}'
        values: '1000x60'
      - series: 'meridian_sql_subscription_errors_total{node="q1"}'
        values: '0x9 12+12x50'
      - series: 'meridian_sql_subscription_lag_seconds{node="q1"}'
        values: '1x9 60+60x50'
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="MeridianSqlConnectionsFull", node="q1", reason="max_connections"}', value: 1}
          - {labels: '{alertname="MeridianSqlInternalErrors", node="q1"}', value: 1}
          - {labels: '{alertname="MeridianSqlLoginsFail"}', value: 1}
          - {labels: '{alertname="MeridianSqlLongTransaction", node="q1"}', value: 1}
          - {labels: '{alertname="MeridianSqlMemoryFull", node="q1"}', value: 1}
          - {labels: '{alertname="MeridianSqlSerializationFailures"}', value: 1}
          - {labels: '{alertname="MeridianSqlSubscriptionBehind", node="q1"}', value: 1}
          - {labels: '{alertname="MeridianSqlSubscriptionFails"}', value: 1}
          - {labels: '{alertname="MeridianSqlTempFilesFull", node="q1"}', value: 1}
