# Cases for `promtool test rules`.
rule_files: [../../../packaging/monitoring/alerts.yml]
evaluation_interval: 15s

tests:
  - name: a failover between two scrapes does not page, and an outage does
    interval: 15s
    input_series:
      - { series: 'capstan_meta_slots_served{job="capstan", instance="m1"}', values: 16384 10923 16384 16384 10923x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 45s, exp_samples: [] }
    alert_rule_test:
      - alertname: CapstanSlotsNotServed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: capstan, instance: m1 }
            exp_annotations: { summary: Only 10923 of 16384 slots are served under a grant, description: Run `capstan check`. }

  - name: a change of the leader is no alert, and a group without one is, once for each cluster
    interval: 15s
    input_series:
      - { series: 'capstan_raft_is_leader{job="capstan", instance="m1"}', values: 1 1 0x10 }
      - { series: 'capstan_raft_is_leader{job="capstan", instance="m2"}', values: 0 0 0 1x3 0x5 }
      - { series: 'capstan_raft_is_leader{job="capstan-b", instance="m3"}', values: 1x12 }
    alert_rule_test:
      - { alertname: CapstanMetaNoLeader, eval_time: 75s, exp_alerts: [] }
      - alertname: CapstanMetaNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: capstan }
            exp_annotations:
              summary: The meta group has no leader, so no shard can fail over
              description: Start a majority of the meta servers.

  - name: serving on promises through an election does not page, and through an outage it does
    interval: 15s
    input_series:
      - { series: 'capstan_serving_on_promises_seconds{instance="a"}', values: 0 2 0 0 0 }
      - { series: 'capstan_serving_on_promises_seconds{instance="b"}', values: 0+15x4 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 30s, exp_samples: [] }
    alert_rule_test:
      - alertname: CapstanServingOnPromises
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: b }
            exp_annotations:
              summary: b has been serving without the meta group for 1m 0s
              description: Its shard cannot fail over or change, and stops if it or a witness restarts. Restore the meta group, and restart no data node.

  - name: a fence and missing witnesses are alerts only if they last
    interval: 1m
    input_series:
      - { series: 'capstan_meta_shard_fenced{instance="m1", shard="1"}', values: 0x10 1 }
      - { series: 'capstan_meta_shard_fenced{instance="m1", shard="2"}', values: 1x11 }
      - { series: 'capstan_meta_shard_witnesses_missing{instance="m1", shard="1"}', values: 0x9 1 1 }
      - { series: 'capstan_meta_shard_witnesses_missing{instance="m1", shard="3"}', values: 1x11 }
    alert_rule_test:
      - alertname: CapstanShardFenced
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, shard: "2" }
            exp_annotations:
              summary: Shard 2 cannot fail over, because no witness confirms that its primary has stopped
              description: Run `capstan check`.
      - alertname: CapstanWitnessesMissing
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, shard: "3" }
            exp_annotations:
              summary: Shard 3 has no witnesses, and would stop without the meta group
              description: Run `capstan check`.

  - name: an obstacle of autopilot is an alert once it lasts
    interval: 1m
    input_series:
      - { series: 'capstan_meta_autopilot_obstacles{instance="m1"}', values: 0 1 1 0 2x6 }
    alert_rule_test:
      - { alertname: CapstanAutopilotBlocked, eval_time: 7m, exp_alerts: [] }
      - alertname: CapstanAutopilotBlocked
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: Autopilot needs an operator, description: Run `capstan autopilot`. }

  - name: a pause and a wait of autopilot are alerts once they last
    interval: 1m
    input_series:
      - { series: 'capstan_meta_autopilot_mode{job="a", instance="m1", mode="paused"}', values: 1x20 }
      - { series: 'capstan_meta_autopilot_mode{job="b", instance="m2", mode="paused"}', values: 0x20 }
      - { series: 'capstan_meta_autopilot_mode{job="b", instance="m2", mode="on"}', values: 1x20 }
      - { series: 'capstan_meta_autopilot_waiting_seconds{job="b", instance="m2"}', values: 0+60x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: [] }
    alert_rule_test:
      - alertname: CapstanAutopilotPaused
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: a }
            exp_annotations:
              summary: Autopilot is paused, and replaces no lost server
              description: Run `capstan autopilot preview`, and then `capstan autopilot resume`.
      - alertname: CapstanAutopilotWaiting
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: b }
            exp_annotations:
              summary: Autopilot has work left, but has taken no step for 16m 0s
              description: Run `capstan autopilot`.

  - name: a refusal that lasts pages with its error, also across a change of the leader, and a passing one does not
    interval: 15s
    input_series:
      - { series: 'capstan_meta_shards_refusing{instance="m1", error="OOM", reason="out-of-memory"}', values: 2 2 stale }
      - { series: 'capstan_meta_shards_refusing{instance="m2", error="OOM", reason="out-of-memory"}', values: _ _ 2x4 }
      - { series: 'capstan_meta_shards_refusing{instance="m2", error="LOADING", reason="loading"}', values: _ _ 0 1 1 0 0 }
    alert_rule_test:
      - alertname: CapstanClientsRefused
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, error: OOM, reason: out-of-memory }
            exp_annotations: { summary: 2 of the shards refuse clients (OOM), description: Run `capstan check`. }

  - name: a meta server that stays behind is an alert, and a passing lag is not
    interval: 1m
    input_series:
      - { series: 'capstan_raft_follower_lag_entries{instance="m1", member="2"}', values: 0 300 2 0 1 0 1 }
      - { series: 'capstan_raft_follower_lag_entries{instance="m1", member="3"}', values: 1x6 }
    alert_rule_test:
      - alertname: CapstanMetaServerBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1, member: "3" }
            exp_annotations:
              summary: Meta server 3 is behind the leader
              description: Run `capstan meta members`, and check that server's link and disk.

  - name: only a full node that cannot evict pages, not a cache or a node without a limit
    interval: 1m
    input_series:
      - { series: 'capstan_memory_dataset_bytes{instance="store"}', values: 95x5 }
      - { series: 'capstan_memory_max_bytes{instance="store"}', values: 100x5 }
      - { series: 'capstan_memory_policy_info{instance="store", policy="noeviction"}', values: 1x5 }
      - { series: 'capstan_memory_dataset_bytes{instance="cache"}', values: 99x5 }
      - { series: 'capstan_memory_max_bytes{instance="cache"}', values: 100x5 }
      - { series: 'capstan_memory_policy_info{instance="cache", policy="allkeys-lru"}', values: 1x5 }
      - { series: 'capstan_memory_dataset_bytes{instance="unlimited"}', values: 99x5 }
      - { series: 'capstan_memory_max_bytes{instance="unlimited"}', values: 0x5 }
      - { series: 'capstan_memory_policy_info{instance="unlimited", policy="noeviction"}', values: 1x5 }
    alert_rule_test:
      - alertname: CapstanMemoryNearLimit
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, instance: store }
            exp_annotations: { summary: store will soon refuse writes, description: "Raise maxmemory, delete keys or add shards." }

  - name: a node that is down stays one alert when the meta leader changes
    interval: 1m
    input_series:
      - { series: 'capstan_meta_node_up{instance="m1", address="a:7000"}', values: 0 0 stale }
      - { series: 'capstan_meta_node_up{instance="m2", address="a:7000"}', values: _ _ 0 0 }
    alert_rule_test:
      - alertname: CapstanNodeDown
        eval_time: 150s
        exp_alerts:
          - exp_labels: { severity: warning, address: "a:7000" }
            exp_annotations:
              summary: Data node a:7000 sends no heartbeats
              description: Start it, or remove it with `capstan remove-node`.

  - name: nodes without a shard do not make a cluster count as down
    interval: 1m
    input_series:
      - { series: 'capstan_cluster_state{job="capstan-new", instance="a"}', values: 0x3 }
      - { series: 'capstan_cluster_state{job="capstan", instance="b"}', values: 0x3 }
      - { series: 'capstan_shard_epoch{job="capstan", instance="b"}', values: 1x3 }
    alert_rule_test:
      - alertname: CapstanClusterDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: capstan }
            exp_annotations: { summary: "No node reports cluster_state:ok", description: Run `capstan check`. }

  - name: certificates are reported 30 and 3 days before they expire, and servers without TLS never
    interval: 1m
    input_series:
      - { series: 'capstan_tls_certificate_expiry_timestamp_seconds{instance="plain"}', values: 0x3 }
      - { series: 'capstan_tls_certificate_expiry_timestamp_seconds{instance="day"}', values: 86400x3 }
      - { series: 'capstan_tls_certificate_expiry_timestamp_seconds{instance="week"}', values: 604800x3 }
      - { series: 'capstan_tls_certificate_expiry_timestamp_seconds{instance="year"}', values: 31536000x3 }
    alert_rule_test:
      - alertname: CapstanCertificateExpiresSoon
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, instance: day }
            exp_annotations:
              summary: The TLS certificate or CA of day has less than 30 days left
              description: Replace the files. The server reloads them by itself.
          - exp_labels: { severity: warning, instance: week }
            exp_annotations:
              summary: The TLS certificate or CA of week has less than 30 days left
              description: Replace the files. The server reloads them by itself.
      - alertname: CapstanCertificateExpiresNow
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, instance: day }
            exp_annotations:
              summary: The TLS certificate or CA of day has less than 3 days left
              description: Replace the files. New connections fail once it has expired.

  - name: an overdue backup is one alert for its cluster, and none without a schedule or from a server that lags
    interval: 1m
    input_series:
      - { series: 'capstan_backup_deadline_timestamp_seconds{job="late", instance="m1"}', values: 120x10 }
      - { series: 'capstan_backup_deadline_timestamp_seconds{job="late", instance="m2"}', values: 120x10 }
      - { series: 'capstan_backup_deadline_timestamp_seconds{job="unscheduled", instance="m3"}', values: 0x10 }
      - { series: 'capstan_backup_deadline_timestamp_seconds{job="punctual", instance="m4"}', values: 120 120 86400x8 }
      - { series: 'capstan_backup_deadline_timestamp_seconds{job="punctual", instance="m5"}', values: 120x10 }
    alert_rule_test:
      - { alertname: CapstanBackupOverdue, eval_time: 6m, exp_alerts: [] }
      - alertname: CapstanBackupOverdue
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: late }
            exp_annotations:
              summary: A scheduled backup is overdue
              description: See the log of `capstan backup schedule`. If the schedule has ended, run `capstan backup unschedule`.

  - name: an overload of searches alerts, but not an old refusal, a short queue or a few slow searches
    interval: 1m
    input_series:
      - { series: 'capstan_search_refusals_total{instance="busy"}', values: 0+1x25 }
      - { series: 'capstan_search_refusals_total{instance="calm"}', values: 0 3x24 }
      - { series: 'capstan_search_waiting{instance="busy"}', values: 4x25 }
      - { series: 'capstan_search_waiting{instance="calm"}', values: 0x22 4x2 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="busy", command="ft.search", le="1"}', values: 0+80x25 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="busy", command="ft.search", le="10"}', values: 0+100x25 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="busy", command="ft.search", le="+Inf"}', values: 0+100x25 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="calm", command="ft.search", le="1"}', values: 0+95x25 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="calm", command="ft.search", le="10"}', values: 0+100x25 }
      - { series: 'capstan_search_duration_seconds_bucket{instance="calm", command="ft.search", le="+Inf"}', values: 0+100x25 }
    alert_rule_test:
      - alertname: CapstanSearchesRefused
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: busy }
            exp_annotations:
              summary: busy refuses searches because it is overloaded
              description: Find the long searches with SLOWLOG GET. Narrow them, or send fewer at once.
      - alertname: CapstanSearchesWaiting
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: busy }
            exp_annotations:
              summary: Searches keep waiting for their turn on busy
              description: Find the long searches with SLOWLOG GET. Narrow them, or add shards.
      - alertname: CapstanSearchesSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: busy }
            exp_annotations:
              summary: Over a tenth of the searches on busy take more than a second
              description: Run `capstan check`, and SLOWLOG GET on that node.

  - name: an index alerts if its build stalls or it keeps leaving out keys, but not during a long build or for one bad key
    interval: 1m
    input_series:
      - { series: 'capstan_search_index_built_ratio{instance="n1", index="paused"}', values: 0.4x25 }
      - { series: 'capstan_search_index_built_ratio{instance="n1", index="large"}', values: 0+0.01x25 }
      - { series: 'capstan_search_index_built_ratio{instance="n1", index="built"}', values: 1x25 }
      - { series: 'capstan_search_index_failures_total{instance="n1", index="mistyped"}', values: 0+5x25 }
      - { series: 'capstan_search_index_failures_total{instance="n1", index="built"}', values: 0x19 1x5 }
    alert_rule_test:
      - alertname: CapstanIndexBuildStalled
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1, index: paused }
            exp_annotations:
              summary: The build of index paused on n1 makes no progress
              description: Run `capstan check`. If the node lacks memory, raise maxmemory or drop the index.
      - alertname: CapstanIndexSkipsKeys
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1, index: mistyped }
            exp_annotations:
              summary: Index mistyped on n1 keeps leaving out keys
              description: FT.INFO names the last key and the reason under Index Errors.

  - name: a pair reports its lag, a primary without a link and a fence, but no replica
    interval: 1m
    input_series:
      - { series: 'capstan_standby_role{job="east", instance="linked", role="active"}', values: 1x6 }
      - { series: 'capstan_primary{job="east", instance="linked"}', values: 1x6 }
      - { series: 'capstan_standby_links{job="east", instance="linked"}', values: 1x6 }
      - { series: 'capstan_standby_lag_seconds{job="east", instance="linked"}', values: 45x6 }
      - { series: 'capstan_standby_role{job="east", instance="alone", role="active"}', values: 1x6 }
      - { series: 'capstan_primary{job="east", instance="alone"}', values: 1x6 }
      - { series: 'capstan_standby_links{job="east", instance="alone"}', values: 0x6 }
      - { series: 'capstan_standby_lag_seconds{job="east", instance="alone"}', values: Inf Inf Inf Inf Inf Inf Inf }
      - { series: 'capstan_standby_role{job="east", instance="slotless", role="active"}', values: 1x6 }
      - { series: 'capstan_primary{job="east", instance="slotless"}', values: 1x6 }
      - { series: 'capstan_standby_links{job="east", instance="slotless"}', values: 0x6 }
      - { series: 'capstan_standby_lag_seconds{job="east", instance="slotless"}', values: 0x6 }
      - { series: 'capstan_standby_role{job="west", instance="cut-off", role="standby"}', values: 1x6 }
      - { series: 'capstan_primary{job="west", instance="cut-off"}', values: 1x6 }
      - { series: 'capstan_standby_links{job="west", instance="cut-off"}', values: 0x6 }
      - { series: 'capstan_standby_lag_seconds{job="west", instance="cut-off"}', values: 90x6 }
      - { series: 'capstan_standby_role{job="west", instance="replica", role="standby"}', values: 1x6 }
      - { series: 'capstan_primary{job="west", instance="replica"}', values: 0x6 }
      - { series: 'capstan_standby_links{job="west", instance="replica"}', values: 0x6 }
      - { series: 'capstan_standby_lag_seconds{job="west", instance="replica"}', values: 90x6 }
      - { series: 'capstan_standby_role{job="north", instance="old", role="fenced"}', values: 1x6 }
      - { series: 'capstan_primary{job="north", instance="old"}', values: 1x6 }
      - { series: 'capstan_standby_links{job="north", instance="old"}', values: 0x6 }
      - { series: 'capstan_standby_lag_seconds{job="north", instance="old"}', values: Inf Inf Inf Inf Inf Inf Inf }
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="CapstanStandbyLags", job="east", instance="linked"}', value: 1 }
          - { labels: '{alertname="CapstanStandbyAbsent", job="east", instance="alone"}', value: 1 }
          - { labels: '{alertname="CapstanStandbyLags", job="west", instance="cut-off"}', value: 1 }
          - { labels: '{alertname="CapstanClusterFenced", job="north"}', value: 1 }
