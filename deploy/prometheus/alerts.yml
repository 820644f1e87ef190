# Prometheus alerts. docs/alarms.md lists them all, together with the findings of `kv-cli doctor`.
# The thresholds mean "worth a look", not "broken": adjust them to the normal load of your cluster.
# `.ci/run alerts` evaluates them with the series of alerts.test.yml.
groups:
  - name: meridian-nodes
    rules:
      - alert: MeridianNodeDown
        expr: 'up{job="meridian"} == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          cause: 'Its process or machine is down, or the network to it is cut.'
          remedy: 'Start it; its log says why it stopped. `kv-cli doctor` shows what is missing until then. If it was decommissioned, remove it from the targets.'
      - alert: MeridianServiceNotReady
        expr: 'meridian_service_ready == 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.role }} of {{ $labels.node }} is not ready'
          cause: 'It waits for something: a majority of the journal nodes, a feed or a query processor.'
          remedy: '`kv-cli status` shows what it waits for: bring that back.'
      - alert: MeridianNodeSlow
        expr: 'meridian_node_slow > 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} answers much later than the other nodes'
          cause: 'Its network is congested, or it lacks processor time or memory. The others have taken its work.'
          remedy: 'Check its network, processor limits and swapping. Work returns by itself after the repair.'
      - alert: MeridianLinkFaulty
        expr: 'meridian_link_fault{fault!="lost"} > 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the link from {{ $labels.node }} to {{ $labels.peer }} is {{ $labels.fault }}'
          cause: 'The network between the two is congested or cut.'
          remedy: 'Check the firewalls, routes and lost packets between the two.'
      - alert: MeridianRestartsOften
        expr: 'resets(meridian_uptime_seconds[1h]) > 3'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} started more than three times within an hour'
          cause: 'It stops by itself: a full or failing disk, too little memory, or a bug.'
          remedy: 'Read the end of its log before the last start. The supervisor shows whether it was killed for its memory.'
      - alert: MeridianVersionMix
        expr: 'count(count by (version) (meridian_build_info)) > 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'nodes run different versions'
          cause: 'An upgrade is not finished.'
          remedy: 'Finish it: different versions should run together only during an upgrade.'
      - alert: MeridianInternalError
        expr: 'increase(meridian_rpc_errors_total{reason="INTERNAL"}[10m]) > 0 or increase(meridian_query_operation_errors_total{reason="INTERNAL"}[10m]) > 0 or increase(meridian_panics_total[10m]) > 0'
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.node }} has an internal error'
          cause: 'A bug, or a corrupt disk.'
          remedy: 'Keep the logs of the node and report the error. If it is a journal node, check its disk.'
      - alert: MeridianDiskStalled
        expr: 'meridian_disk_stalled_seconds > 0'
        labels: {severity: critical}
        annotations:
          summary: 'the disk of {{ $labels.node }} has stalled'
          cause: 'A write or sync does not return: the device, its network or the file system hangs.'
          remedy: 'Check the device and the log of the kernel. Stop no other node until this one is ready again.'
      - alert: MeridianCommitsLost
        expr: 'max(meridian_journal_lost_commits_alarms) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'a journal node holds commits that the cluster has lost'
          cause: 'An older copy of another journal disk has voted while that node was away.'
          remedy: 'Keep all disks. `kv-cli doctor` names the node, and says how to export the commits.'
      - alert: MeridianCheckpointKept
        expr: 'meridian_storage_kept_checkpoints > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} had applied entries that the journal has lost'
          cause: 'An older copy of a journal disk has voted.'
          remedy: 'Move its files `*kept-*` to a safe place. `kv-cli lost-commits export FILE` reads them.'
      - alert: MeridianInvariantViolated
        expr: 'increase(meridian_verify_violations_total[1h]) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'the check {{ $labels.check }} at {{ $labels.node }} has found a violated invariant'
          cause: 'A bug, a corrupt disk, or a program that has written the keys of SQL.'
          remedy: 'The output of `kv-cli verify` names the keys and the nodes. Keep their logs and directories.'
      - alert: MeridianVerifyIncomplete
        expr: 'sum by (check) (increase(meridian_verify_unchecked_total[15m])) > 0'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'the check {{ $labels.check }} of `kv-cli verify` leaves something out'
          cause: 'A node does not answer, or the journal is trimmed before it is checked.'
          remedy: 'Its output says what. Bring back the missing node, or raise --cpu-percent.'
      - alert: MeridianForeignCaller
        expr: 'increase(meridian_rpc_errors_total{reason=~"WRONG_CLUSTER|UNSUPPORTED_FORMAT"}[10m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} refuses a caller of another cluster or format'
          cause: 'A node or client has the configuration of another cluster, or an incompatible version.'
          remedy: 'The log of {{ $labels.node }} names the caller: correct its configuration or upgrade it.'
      - alert: MeridianLogLost
        expr: 'increase(meridian_log_lines_lost_total[10m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} cannot write its log'
          cause: 'The disk for the log is full, or the program that reads the log has stopped or hangs.'
          remedy: 'Free space there, or restart that program. The node keeps working, but the dropped log lines are lost.'
      - alert: MeridianCertificateExpires
        expr: 'meridian_certificate_valid_seconds < 14 * 24 * 3600'
        labels: {severity: critical}
        annotations:
          summary: 'the certificate of {{ $labels.node }} or its authority expires in {{ $value | humanizeDuration }}'
          cause: 'Nobody has renewed it. Once it has expired, neither clients nor other nodes can connect.'
          remedy: 'Renew it with `meridian cert node {{ $labels.node }}` and copy the files to its machine. The node uses them without a restart. `kv-cli doctor` says whether the authority has to be replaced first.'
  - name: meridian-clocks
    rules:
      - alert: MeridianClockUnhealthy
        expr: 'meridian_clock_healthy == 0'
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: 'the clock of {{ $labels.node }} may be off by more than max_clock_error_ms'
          cause: 'Its time service has lost its servers or was stopped.'
          remedy: 'Repair the time service (`chronyc tracking`, `ntpq -p`). Until then the node takes no new transactions.'
      - alert: MeridianClockLost
        expr: 'meridian_clock_source{source="lost"} == 1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'no time service keeps the clock of {{ $labels.node }} any more'
          cause: 'The time service was stopped, or has had no server for hours.'
          remedy: 'Start it (`systemctl status chronyd`, `chronyc tracking`). The error bound grows by 1.8 s per hour; above max_clock_error_ms the node takes no new transactions.'
      - alert: MeridianClockAssumed
        expr: 'meridian_clock_source{source="assumed"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'the error bound of the clock of {{ $labels.node }} is only assumed'
          cause: 'No time service runs on its machine, or the process may not ask the kernel for the bound.'
          remedy: 'Run chronyd or ClockBound there, or configure a bound that the clock keeps: `clock = { source = "fixed", bound_us = ... }`. Until then the node assumes `bound_us`, or 10 ms.'
      - alert: MeridianClockBoundWide
        expr: 'meridian_clock_bound_seconds > 0.02'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'the clock of {{ $labels.node }} may be off by {{ $value | humanizeDuration }}'
          cause: 'Distant time servers, or a configured bound that is wider than necessary.'
          remedy: 'Use nearer time servers or configure a smaller bound that the clock keeps: every commit waits for about this time.'
  - name: meridian-commits
    rules:
      - alert: MeridianCommitsFail
        expr: 'sum by (node, region, reason) (rate(meridian_query_aborts_total{reason=~"UNAVAILABLE|INTERNAL"}[2m])) / ignoring (reason) group_left sum by (node, region) (rate(meridian_query_commit_attempts_seconds_count[2m])) > 0.01'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'more than 1 % of the commits at {{ $labels.node }} fail with {{ $labels.reason }}'
          cause: 'A range has no owner that can commit: a majority of the journal nodes is missing, or all adjudicators.'
          remedy: 'Run `kv-cli doctor` and bring back journal nodes and adjudicators. No acknowledged write is lost.'
      - alert: MeridianOutcomesUnknown
        expr: 'increase(meridian_query_aborts_total{reason="OUTCOME_UNKNOWN"}[5m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: 'commits at {{ $labels.node }} ended with an unknown outcome'
          cause: 'Commits reached their deadline before their outcome was known: an owner crashed, or the journal was unreachable for long.'
          remedy: 'Clients ask again with their commit token. If it continues, treat it like MeridianCommitsFail.'
      - alert: MeridianManyConflicts
        expr: 'rate(meridian_query_aborts_total{reason="CONFLICT"}[5m]) > on (node, region, instance, job) 0.3 * rate(meridian_query_commit_attempts_seconds_count[5m])'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'more than 30 % of the commits at {{ $labels.node }} have a conflict'
          cause: 'Transactions write the same few keys at the same time.'
          remedy: 'Spread the writes over more keys, make the transactions shorter, or let a single client write such a key.'
      - alert: MeridianCommitSlow
        expr: 'histogram_quantile(0.99, sum by (node, region, le) (rate(meridian_query_commit_attempts_seconds_bucket[5m]))) > 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '1 % of the commits at {{ $labels.node }} take more than a second'
          cause: 'Slow disks at a majority of the journal nodes, a slow network between regions, a range that changes its owner, or an overloaded node.'
          remedy: 'Compare the sync times and the busy sections in the dashboard, or run `kv-cli trace`: they show which step is slow.'
      - alert: MeridianOverloaded
        expr: 'rate(meridian_router_refused_total{why="overloaded"}[5m]) > 0 or rate(meridian_query_refused_total[5m]) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} refuses requests because too many are in progress'
          cause: 'More load than this node is configured for, or slow services behind it.'
          remedy: 'If commits are fast, add query processors and routers or raise their limits. Otherwise find the slow step first.'
      - alert: MeridianWatchesStalled
        # Watches keep every range in use. Storage reports a range even while it has no owner.
        expr: 'min by (stream) (meridian_storage_closed_lag_seconds) > 30 and on () sum(meridian_query_open_watches) > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'all watches wait for the range of stream {{ $labels.stream }}'
          cause: 'Its closed timestamp does not advance: it has no owner, or no majority of its journal nodes.'
          remedy: 'Run `kv-cli doctor` and bring back journal nodes and adjudicators. The watches then continue without a gap.'
  - name: meridian-ranges
    rules:
      - alert: MeridianOwnersChangeOften
        # The first epoch of a stream that a split or merge has created does not count.
        expr: |
          sum by (node, region) (increase(meridian_adjudicator_epochs_total{start!="handed_over"}[15m])) > 10
          unless sum by (node, region) (increase(meridian_adjudicator_epochs_total{start!="handed_over"}[15m]))
            - count by (node, region) (
              max_over_time(meridian_range_epoch[15m]) unless on (stream) meridian_range_epoch offset 15m
            ) <= 10
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} started more than ten epochs within 15 minutes'
          cause: 'Owners crash or are cut off repeatedly, or journal nodes come and go.'
          remedy: 'Check for restarts, the network between adjudicators and journal nodes, and slow disks.'
      - alert: MeridianOneAdjudicator
        expr: 'count(meridian_service_ready{role="adjudicator"} == 1) == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'only one adjudicator is ready'
          cause: 'The others are not running.'
          remedy: 'Start them: if the last one stops, nothing can be committed until it is back.'
      - alert: MeridianLoopBusy
        expr: 'rate(meridian_adjudicator_pass_seconds_sum[5m]) / clamp_min(meridian_adjudicator_owned_ranges, 1) > 0.7'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'the decision loops of {{ $labels.node }} are busy for {{ $value | humanizePercentage }} of the time'
          cause: 'A range has almost as many commits as one core can decide.'
          remedy: 'Split the busiest range (`kv-cli split`), or move ranges to another adjudicator.'
  - name: meridian-journal
    rules:
      - alert: MeridianQuorumLost
        # Until a journal node has joined, routers report no groups, and the nodes are counted. After
        # that, the count would include decommissioned nodes, also while no router reports.
        expr: |
          max(meridian_router_journal_groups{state="lost"}) > 0
          or count(count by (node) (max_over_time(meridian_service_ready{role="journal"}[1d]))) unless count(meridian_service_ready{role="journal"} == 1)
          or count(meridian_service_ready{role="journal"} == 1)
            <= count(count by (node) (max_over_time(meridian_service_ready{role="journal"}[1d]))) / 2
            unless max(max_over_time(meridian_router_journal_groups[1d])) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: 'no majority of a journal group is ready: nothing can be committed'
          cause: 'Too many journal nodes are down or cut off.'
          remedy: 'Bring them back. Replace a lost disk with `meridian init --replace-lost-disk NODE`, one at a time.'
      - alert: MeridianQuorumAtRisk
        expr: |
          max(meridian_router_journal_groups{state="at_risk"}) > 0
          or count(meridian_service_ready{role="journal"} == 1)
            == floor((count(count by (node) (max_over_time(meridian_service_ready{role="journal"}[1d]))) > 1) / 2) + 1
            unless max(max_over_time(meridian_router_journal_groups[1d])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'if one more journal node fails, nothing can be committed'
          cause: 'A journal node is down, or its lost disk is being rebuilt.'
          remedy: 'Bring it back before you stop anything else.'
      - alert: MeridianReplicaBehind
        # A stream that moves to the node begins far behind, so only a lag that hardly falls counts.
        expr: |
          max by (journal) (
            max by (journal, stream) (meridian_range_replica_lag_records) > 1000
            > 0.9 * max by (journal, stream) (meridian_range_replica_lag_records offset 5m)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'journal node {{ $labels.journal }} is {{ $value }} records behind in a range'
          cause: 'It is down, or its disk or its network is too slow for it to catch up.'
          remedy: 'Start it, or check its disk and network. It then catches up from the range owners.'
      - alert: MeridianSyncSlow
        expr: 'histogram_quantile(0.99, sum by (node, region, le) (rate(meridian_journal_sync_seconds_bucket[5m]))) > 0.1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '1 % of the syncs at {{ $labels.node }} take more than 100 ms'
          cause: 'The disk is shared or worn, or has no write cache that survives a power failure.'
          remedy: 'Give the journal its own disk; compare with the other journal nodes.'
      - alert: MeridianJournalBusy
        expr: 'rate(meridian_journal_writer_pass_seconds_sum[5m]) > 0.8'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'the writer of the write-ahead log of {{ $labels.node }} is busy for {{ $value | humanizePercentage }} of the time'
          cause: 'The disk is near its limit. The batches of group commit grow first, then commits wait.'
          remedy: 'Use a faster disk, or reduce the number of commits.'
      - alert: MeridianJournalRefuses
        expr: 'increase(meridian_journal_refused_messages_total[5m]) > 0'
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.node }} refuses writes: its disk is full'
          cause: 'The log, or something else, has filled the disk.'
          remedy: 'Free space or enlarge the disk. If a second journal node is full too, nothing can be committed.'
      - alert: MeridianJournalNotTrimmed
        expr: |
          meridian_journal_log_bytes - meridian_journal_log_bytes offset 3h > 1073741824
          and increase(meridian_journal_trimmed_bytes_total[3h]) == 0
        labels: {severity: warning}
        annotations:
          summary: 'the write-ahead log of {{ $labels.node }} has grown by {{ $value | humanize1024 }}B in three hours, and was not trimmed'
          cause: 'A storage node or a whole region is down, a storage node writes no checkpoints, or the archive is behind.'
          remedy: '`kv-cli doctor` says which. Repair it before the disk is full, or decommission the storage node.'
  - name: meridian-disks
    rules:
      - alert: MeridianDiskFull
        expr: 'min_over_time(meridian_disk_room_bytes[2m]) == 0'
        labels: {severity: critical}
        annotations:
          summary: 'the disk of {{ $labels.node }} is full: only its reserve is left'
          cause: 'The data has grown, or something else uses the disk. New data that needs this node is refused.'
          remedy: 'Delete data, remove other files, or enlarge the disk. Writes resume by themselves.'
      - alert: MeridianDiskNearlyFull
        expr: 'meridian_disk_room_bytes < 0.1 * meridian_disk_bytes and meridian_disk_room_bytes < 2147483648'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the disk of {{ $labels.node }} has room for only {{ $value | humanize1024 }}B'
          cause: 'The log or the store has grown, or something else uses the disk.'
          remedy: 'Free space or enlarge the disk: new data is refused when only the reserve is left.'
      - alert: MeridianDiskFullSoon
        # Replicas that move to a node fill its disk quickly, but only as far as they have room.
        expr: |
          predict_linear(meridian_disk_room_bytes[6h], 86400) < 0
          and predict_linear(meridian_disk_room_bytes[1h], 86400) < 0
          unless on (node) max_over_time(meridian_storage_replicas{state="starting"}[1h]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'the disk of {{ $labels.node }} will be full within a day'
          cause: 'This follows from its growth in the last six hours, which has gone on in the last one.'
          remedy: 'Enlarge it, or find out what grows: meridian_journal_log_bytes and meridian_storage_store_bytes.'
  - name: meridian-sql
    rules:
      - alert: MeridianSqlTaskFails
        expr: 'meridian_sql_task_failing_seconds > 600'
        labels: {severity: warning}
        annotations:
          summary: 'the task {{ $labels.task }} of {{ $labels.node }} has failed for {{ $value | humanizeDuration }}'
          cause: 'The cluster cannot commit, or a record of SQL is damaged.'
          remedy: 'Run `kv-cli doctor`. The log of the node names the database and the error. The task is retried by itself.'
      - alert: MeridianSqlInternalErrors
        expr: 'sum by (node) (increase(meridian_sql_errors_total{class=~"58|XX"}[15m])) > 0'
        labels: {severity: warning}
        annotations:
          summary: 'clients of {{ $labels.node }} get internal errors'
          cause: 'A bug, damaged data or a failing disk for temporary files, unless a function raises these codes itself.'
          remedy: 'Read the error in the log of the client. Run `kv-cli verify`, and report it.'
      - alert: MeridianSqlSerializationFailures
        expr: |
          sum(rate(meridian_sql_errors_total{class="40"}[5m])) > 1
          > 0.1 * sum(rate(meridian_sql_transactions_total[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'over 10 % of the SQL transactions fail with a conflict or a deadlock'
          cause: 'Many transactions change the same rows, and cannot be replayed.'
          remedy: 'meridian.contended_rows shows which. Lock them first, or use READ COMMITTED.'
      - alert: MeridianSqlLongTransaction
        expr: 'meridian_sql_oldest_transaction_seconds > 3600'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'a transaction on {{ $labels.node }} has been open for {{ $value | humanizeDuration }}'
          cause: 'A client has forgotten it, or runs a long dump or report. It keeps its locks and old versions.'
          remedy: 'Find it in pg_stat_activity, and use pg_terminate_backend or idle_in_transaction_session_timeout.'
      - alert: MeridianSqlConnectionsFull
        # A role or a database at its own limit harms nobody else.
        expr: 'increase(meridian_sql_connections_refused_total{reason="max_connections"}[5m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} refuses clients because it has too many'
          cause: 'A program leaks connections, or its pools are too large.'
          remedy: 'meridian.sessions shows whose they are. Give that role a CONNECTION LIMIT, or add SQL nodes.'
      - alert: MeridianSqlLoginsFail
        expr: 'sum(increase(meridian_sql_failed_logins_total[10m])) > 10'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'SQL logins keep failing'
          cause: 'A program has an old password, or someone guesses passwords.'
          remedy: 'The audit log names the users and their addresses.'
      - alert: MeridianSqlMemoryFull
        expr: 'meridian_sql_memory_bytes > 0.8 * meridian_sql_memory_limit_bytes'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} has little memory left for SQL, so large statements fail'
          cause: 'Many large statements run concurrently, or cursors stay open.'
          remedy: 'Set meridian.user_memory_limit or meridian.database_memory_limit, or give the node more memory.'
      - alert: MeridianSqlTempFilesFull
        expr: 'meridian_sql_temp_file_bytes > 0.8 * meridian_sql_temp_file_limit_bytes'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} has little room left for temporary files'
          cause: 'Large sorts, joins or transactions run concurrently.'
          remedy: 'Set meridian.user_temp_file_limit, or raise settings.sql_temp_bytes.'
      - alert: MeridianSlotsUnreported
        expr: 'meridian_journal_slots_unreported_seconds >= 300'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} hears nothing of the replication slots, so its log grows'
          cause: 'All SQL nodes are down, or the node has reached too few journal nodes since its start.'
          remedy: 'Start a node with the role sql. If the cluster has none, start or upgrade the other journal nodes.'
      - alert: MeridianSlotHold
        expr: 'max(meridian_journal_slot_held_bytes / meridian_journal_slot_limit_bytes) >= 0.5'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'a replication slot holds {{ $value | humanizePercentage }} of slot_hold_bytes'
          cause: 'Its consumer is slow or gone. Beyond the limit, the slot is lost.'
          remedy: 'kv-cli doctor names it. Let its consumer catch up, drop it, or raise slot_hold_bytes.'
      - alert: MeridianSlotLost
        expr: 'max(meridian_journal_lost_slots) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'a replication slot is lost'
          cause: 'It has exceeded slot_hold_bytes, or the cluster was restored or forked.'
          remedy: 'kv-cli doctor names it. Drop it; its consumer needs a new slot and a new copy of the tables.'
      - alert: MeridianSqlSubscriptionFails
        # Any node may run the next attempt. A restart of the publisher passes sooner.
        expr: 'sum(increase(meridian_sql_subscription_errors_total[5m])) > 0'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'a subscription keeps failing'
          cause: 'Its publisher cannot be reached, or a change violates a constraint.'
          remedy: 'pg_stat_subscription and the log show the error. The publisher keeps its WAL until it is repaired.'
      - alert: MeridianSqlSubscriptionBehind
        expr: |
          meridian_sql_subscription_lag_seconds > 300
          and delta(meridian_sql_subscription_lag_seconds[5m]) >= 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'a subscription on {{ $labels.node }} is {{ $value | humanizeDuration }} behind, and does not catch up'
          cause: 'The publisher writes faster than one worker applies, the worker waits for a lock, or the publisher''s clock is wrong.'
          remedy: 'Look for contention on its tables, or divide them among several subscriptions.'
  - name: meridian-storage
    rules:
      - alert: MeridianUnderReplicated
        # The number falls while shards are copied, which can take hours in a new region.
        expr: |
          max(meridian_router_under_replicated_shards) > 0
          >= max(max_over_time(meridian_router_under_replicated_shards[5m]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} shards have too few replicas, and none was repaired for half an hour'
          cause: 'A storage node or a region is down, and no other node of that region can take the shards.'
          remedy: 'Start the missing storage nodes, or add one with enough free space.'
      - alert: MeridianCheckpointsFail
        expr: 'increase(meridian_storage_checkpoints_total{result="failed"}[15m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} cannot write a checkpoint, so the journal is not trimmed'
          cause: 'Its disk is full or fails.'
          remedy: 'Its log says why. Free space, or replace the disk and restart the node: after an error of the disk it does not try again.'
      - alert: MeridianStorageBehind
        # Without the offset, a journal node that is scraped later would seem ahead. A node that still
        # copies its store gets no reads.
        expr: |
          max by (stream) (meridian_journal_stream_committed_lsn offset 1m)
            - on (stream) group_right () meridian_storage_applied_lsn > 10000
          unless on (node) meridian_service_ready{role="storage"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.node }} is {{ $value }} records behind in stream {{ $labels.stream }}'
          cause: 'Its feed is interrupted, or it applies records too slowly.'
          remedy: 'Strong reads wait there. If it does not catch up, check its disk, its processor and its log.'
      - alert: MeridianReadsTimeOut
        expr: 'rate(meridian_storage_reads_timed_out_total[5m]) > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'reads at {{ $labels.node }} reach their deadline'
          cause: 'The closed timestamp of a range lags: its owner hangs or is unreachable, or this storage node is behind.'
          remedy: 'Run `kv-cli status`, find the range whose closed timestamp does not advance, and check its owner.'
      - alert: MeridianApplierBusy
        expr: 'rate(meridian_storage_apply_pass_seconds_sum[5m]) > 0.8'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'the applier of {{ $labels.node }} is busy for {{ $value | humanizePercentage }} of the time'
          cause: 'The write load is near the limit of one storage node.'
          remedy: 'Use a faster disk, or add storage nodes.'
      - alert: MeridianArchiveFaulty
        expr: 'max(meridian_archive_faults) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'the archive cannot restore all that it should'
          cause: 'Files were damaged or deleted, the archive was off for too long, or the disks of the cluster were put back.'
          remedy: 'Run `kv-cli doctor`, and `kv-cli archive verify` for the names of the files.'
      - alert: MeridianArchiveBehind
        expr: 'min(meridian_archive_data_loss_seconds) > 90'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'the archive lag (RPO) is {{ $value | humanizeDuration }}'
          cause: 'The archive is unreachable or full, a range has no owner, or a checkpoint is still being written.'
          remedy: 'Run `kv-cli status`: the state of the archivers names the cause. They catch up by themselves.'
