# Alert rules for Prometheus. They expect one job for each cluster, with a name that begins with "capstan".
groups:
  - name: capstan-cluster
    rules:
      - alert: CapstanSlotsNotServed
        expr: capstan_meta_slots_served < 16384
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Only {{ $value }} of 16384 slots are served under a grant"
          description: "Run `capstan check`."
      - alert: CapstanClusterDown
        expr: max without (instance) (capstan_cluster_state and capstan_shard_epoch) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node reports cluster_state:ok"
          description: "Run `capstan check`."
      - alert: CapstanClientsRefused
        expr: max without (instance) (capstan_meta_shards_refusing) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} of the shards refuse clients ({{ $labels.error }})"
          description: "Run `capstan check`."
      - alert: CapstanServingOnPromises
        expr: capstan_serving_on_promises_seconds > 30
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has been serving without the meta group for {{ $value | humanizeDuration }}"
          description: "Its shard cannot fail over or change, and stops if it or a witness restarts. Restore the meta group, and restart no data node."
      - alert: CapstanShardFenced
        expr: max without (instance) (capstan_meta_shard_fenced) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} cannot fail over, because no witness confirms that its primary has stopped"
          description: "Run `capstan check`."
      - alert: CapstanWitnessesMissing
        expr: max without (instance) (capstan_meta_shard_witnesses_missing) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} has no witnesses, and would stop without the meta group"
          description: "Run `capstan check`."
      - alert: CapstanAutopilotBlocked
        expr: max without (instance) (capstan_meta_autopilot_obstacles) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Autopilot needs an operator"
          description: "Run `capstan autopilot`."
      - alert: CapstanAutopilotPaused
        expr: max without (instance, mode) (capstan_meta_autopilot_mode{mode="paused"}) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Autopilot is paused, and replaces no lost server"
          description: "Run `capstan autopilot preview`, and then `capstan autopilot resume`."
      - alert: CapstanAutopilotWaiting
        expr: max without (instance) (capstan_meta_autopilot_waiting_seconds) > 900
        labels: { severity: warning }
        annotations:
          summary: "Autopilot has work left, but has taken no step for {{ $value | humanizeDuration }}"
          description: "Run `capstan autopilot`."
      - alert: CapstanCertificateExpiresSoon
        expr: (capstan_tls_certificate_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate or CA of {{ $labels.instance }} has less than 30 days left"
          description: "Replace the files. The server reloads them by itself."
      - alert: CapstanCertificateExpiresNow
        expr: (capstan_tls_certificate_expiry_timestamp_seconds > 0) - time() < 3 * 86400
        labels: { severity: critical }
        annotations:
          summary: "The TLS certificate or CA of {{ $labels.instance }} has less than 3 days left"
          description: "Replace the files. New connections fail once it has expired."
      - alert: CapstanBackupOverdue
        expr: time() > (max without (instance) (capstan_backup_deadline_timestamp_seconds) > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A scheduled backup is overdue"
          description: "See the log of `capstan backup schedule`. If the schedule has ended, run `capstan backup unschedule`."
      - alert: CapstanLossyFailover
        expr: time() - max without (instance) (capstan_last_failover_timestamp_seconds{kind="lossy"}) < 3600
        labels: { severity: critical }
        annotations:
          summary: "A failover in the last hour has lost writes, or may have"
          description: "Run `capstan history`."
      - alert: CapstanUnplannedFailover
        expr: time() - max without (instance) (capstan_last_failover_timestamp_seconds{kind="unplanned"}) < 900
        labels: { severity: warning }
        annotations:
          summary: "A primary was replaced in the last 15 minutes"
          description: "Run `capstan history`, and `capstan why SHARD`."
      - alert: CapstanFailoversRepeat
        expr: max without (instance) (increase(capstan_failovers_total[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} keeps failing over"
          description: "Run `capstan why {{ $labels.shard }}`."
      - alert: CapstanNodeDown
        expr: min without (instance) (capstan_meta_node_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Data node {{ $labels.address }} sends no heartbeats"
          description: "Start it, or remove it with `capstan remove-node`."
      - alert: CapstanReplicasMissing
        expr: max without (instance) (capstan_meta_shard_replicas - capstan_meta_shard_replicas_in_sync) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} has replicas that are not in sync"
          description: "Run `capstan nodes`."
      - alert: CapstanWritesRefused
        expr: max without (instance) (capstan_meta_shard_replicas_required - capstan_meta_shard_replicas_in_sync) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Strict shard {{ $labels.shard }} has too few replicas in sync, and refuses writes"
          description: "Run `capstan check`."
      - alert: CapstanMigrationStalled
        expr: capstan_migrations > 0 and changes(capstan_migration_copied_keys[10m]) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A slot migration makes no progress"
          description: "Run `capstan migrations`."
      - alert: CapstanUnexplainedKeys
        expr: capstan_meta_unexplained_keys > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} keys lie in slots of another shard"
          description: "Run `capstan check`."
  - name: capstan-meta
    rules:
      - alert: CapstanMetaNoLeader
        expr: max without (instance) (capstan_raft_is_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The meta group has no leader, so no shard can fail over"
          description: "Start a majority of the meta servers."
      - alert: CapstanMetaServerMissing
        expr: sum without (instance) (capstan_raft_has_leader) < max without (instance) (capstan_raft_voters)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value }} meta servers follow the leader"
          description: "Run `capstan meta members`."
      - alert: CapstanMetaServerBehind
        expr: capstan_raft_follower_lag_entries > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Meta server {{ $labels.member }} is behind the leader"
          description: "Run `capstan meta members`, and check that server's link and disk."
      - alert: CapstanMetaElectionsRepeat
        expr: max without (instance) (changes(capstan_raft_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "The meta group keeps holding elections"
          description: "Check the network and the disks of the meta servers."
      - alert: CapstanMetaDiskStalled
        expr: capstan_raft_disk_stall_seconds > 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of meta server {{ $labels.instance }} has stalled"
          description: "Check that disk."
  - name: capstan-servers
    rules:
      - alert: CapstanServerUnreachable
        expr: up{job=~"capstan.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          description: "Check that the server runs."
      - alert: CapstanServerNotReady
        expr: capstan_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Its /readyz gives the reasons."
      - alert: CapstanWorkersStalled
        expr: capstan_workers_stall_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: "The worker threads of {{ $labels.instance }} do not run"
          description: "Look for a hanging disk or a starved host."
      - alert: CapstanLeaseRunsLow
        expr: capstan_lease_remaining_seconds < capstan_lease_ttl_seconds / 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The lease of {{ $labels.instance }} is renewed late"
          description: "Check the network between this primary and the meta leader."
      - alert: CapstanReplicationLags
        expr: capstan_replication_lag_seconds > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.replica }} is more than 10 s behind"
          description: "A failover would lose those writes. Check the replica's CPU, disk and network."
      - alert: CapstanFullSyncsRepeat
        expr: increase(capstan_replication_syncs_total{kind="full"}[1h]) > 3
        labels: { severity: warning }
        annotations:
          summary: "The replicas of {{ $labels.instance }} keep needing full syncs"
          description: "The primary's log says why. Free disk space, or raise repl-backlog-size."
      - alert: CapstanWalFailed
        expr: capstan_wal_failed == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its WAL"
          description: "Free space or repair the disk. The node resumes by itself."
      - alert: CapstanCheckpointFailed
        expr: capstan_checkpoint_failures > 0 or capstan_dump_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A checkpoint or a dump of {{ $labels.instance }} has failed"
          description: "The node's log has the reason."
      - alert: CapstanMemoryNearLimit
        expr: capstan_memory_dataset_bytes / (capstan_memory_max_bytes > 0) > 0.9 and ignoring (policy) capstan_memory_policy_info{policy="noeviction"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will soon refuse writes"
          description: "Raise maxmemory, delete keys or add shards."
      - alert: CapstanEvictionBehind
        expr: capstan_memory_exceeded_seconds > 60
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has been above maxmemory for a minute"
          description: "Eviction is off, finds no keys or cannot keep up."
      - alert: CapstanConnectionsRejected
        expr: increase(capstan_connections_rejected_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has reached maxclients"
          description: "Look for leaked connections, or raise maxclients."
      - alert: CapstanGatewayTimeouts
        expr: increase(capstan_gateway_timeouts_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The gateway of {{ $labels.instance }} has answered TRYAGAIN after gateway-timeout"
          description: "A shard was not served, or this node cannot reach its peer port. Run `capstan check`."
      - alert: CapstanGatewayUnknownOutcomes
        expr: increase(capstan_gateway_unknown_outcomes_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The gateway of {{ $labels.instance }} has disconnected clients whose writes may or may not have run"
          description: "A primary failed, or a link between nodes broke. Run `capstan history`."
  - name: capstan-standby
    rules:
      - alert: CapstanStandbyLags
        expr: capstan_standby_lag_seconds > 30 and capstan_primary == 1 and ignoring (role) (capstan_standby_role{role="standby"} == 1 or capstan_standby_links > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby's lag at {{ $labels.instance }} is over 30 s, or is unknown"
          description: "A promotion would lose those writes. Run `capstan standby` on the standby."
      - alert: CapstanStandbyAbsent
        expr: capstan_standby_links == 0 and capstan_standby_lag_seconds > 0 and ignoring (role) capstan_standby_role{role="active"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby has no link to {{ $labels.instance }}"
          description: "Run `capstan check` on both clusters."
      - alert: CapstanClusterFenced
        expr: max without (instance, role) (capstan_standby_role{role="fenced"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "The cluster refuses writes, because the other cluster of its pair was promoted"
          description: "Send all clients to the other cluster. Then rejoin with `capstan standby follow`."
  - name: capstan-search
    rules:
      - alert: CapstanSearchesRefused
        expr: increase(capstan_search_refusals_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses searches because it is overloaded"
          description: "Find the long searches with SLOWLOG GET. Narrow them, or send fewer at once."
      - alert: CapstanSearchesWaiting
        expr: capstan_search_waiting > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Searches keep waiting for their turn on {{ $labels.instance }}"
          description: "Find the long searches with SLOWLOG GET. Narrow them, or add shards."
      - alert: CapstanSearchesSlow
        expr: histogram_quantile(0.9, sum without (command) (rate(capstan_search_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Over a tenth of the searches on {{ $labels.instance }} take more than a second"
          description: "Run `capstan check`, and SLOWLOG GET on that node."
      - alert: CapstanIndexBuildStalled
        expr: capstan_search_index_built_ratio < 1 and changes(capstan_search_index_built_ratio[10m]) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The build of index {{ $labels.index }} on {{ $labels.instance }} makes no progress"
          description: "Run `capstan check`. If the node lacks memory, raise maxmemory or drop the index."
      - alert: CapstanIndexSkipsKeys
        expr: increase(capstan_search_index_failures_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Index {{ $labels.index }} on {{ $labels.instance }} keeps leaving out keys"
          description: "FT.INFO names the last key and the reason under Index Errors."
