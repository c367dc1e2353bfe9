# Prometheus alert rules. Scrape each cluster as one job whose name begins with "accord".
groups:
  - name: accord
    rules:
      - alert: AccordDown
        expr: up{job=~"accord.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
      - alert: AccordUnavailable
        expr: max by (job) (accord_ready) == 0 or max by (job) (up{job=~"accord.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node is reachable and can serve writes."
      # The range bridges the gaps of a problem that comes and goes.
      - alert: AccordDegraded
        expr: max by (job, code) (max_over_time(accord_problems[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has the problem {{ $labels.code }}. `accord status` gives the next step."
      - alert: AccordVersionsDiffer
        expr: count by (job) (count by (job, version) (accord_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "The nodes have run different versions for a day."
      - alert: AccordNotReady
        expr: accord_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve writes. Its /readyz gives the reason."
      - alert: AccordPeerDown
        expr: accord_peer_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.node }}."
      - alert: AccordRedundancyLost
        expr: max by (job) (accord_channel_replicas_missing) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} channel replicas are missing or incomplete."
      - alert: AccordFollowerLags
        expr: sum by (job, node) (accord_replication_lag_entries) > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is {{ $value }} log entries behind."
      - alert: AccordNodeSlow
        expr: max by (job, node) (accord_node_slow) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is much slower than its peers."
      - alert: AccordLinkSaturated
        expr: accord_peer_link_saturated == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The link from {{ $labels.instance }} to node {{ $labels.node }} is saturated."
      - alert: AccordOverloaded
        expr: rate(accord_writes_overloaded_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects posts because the cluster is overloaded."
      - alert: AccordDiskLow
        expr: accord_storage_free_bytes < 2 * 1024 ^ 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space."
      - alert: AccordMovesStuck
        expr: accord_moves_pending > 0 and changes(accord_moves_pending[30m]) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Replica moves make no progress. `accord cluster moves` gives the reason."
      - alert: AccordBackupOverdue
        expr: time() - max by (job) (accord_backup_last_timestamp_seconds) > 26 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has no backup from the last 26 hours."
      - alert: AccordNodeReplaced
        expr: max by (job) (accord_dead_nodes{replacement="done"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "The replicas of a dead node were re-created elsewhere. Start that node again, or remove it."
      - alert: AccordDataDamaged
        expr: accord_replicas_damaged > 0
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged data that is not repaired. `accord status` gives the reason."
      - alert: AccordDataRepaired
        expr: delta(accord_files_repaired_total[1d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has repaired a damaged file. Check its disk and memory."
      - alert: AccordReplicasDiffer
        expr: accord_replicas_diverged > 0
        labels: { severity: critical }
        annotations:
          summary: "A replica on {{ $labels.instance }} differs from another one. `accord status` names the channel."
      - alert: AccordScrubOverdue
        expr: time() - accord_scrub_last_timestamp_seconds > 2 * accord_scrub_interval_seconds
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub within twice its interval."
      - alert: AccordReloadFailed
        expr: accord_config_reload_failing == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejected its changed configuration, and could not restart with it."
      - alert: AccordErasureOverdue
        expr: accord_erasure_age_seconds > 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not erased deleted text for more than a day."
      - alert: AccordSubscriptionBehind
        expr: max by (job, server, subscription) (accord_subscription_oldest_pending_seconds) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The subscription {{ $labels.subscription }} has events that have waited for more than 15 minutes."
      - alert: AccordCertificateEnds
        expr: accord_tls_expires_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within 14 days."
      - alert: AccordCertificateBroken
        expr: accord_tls_reload_failing == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load the new certificate of its {{ $labels.port }} port."
      - alert: AccordClockOff
        expr: abs(accord_clock_offset_seconds) > 0.5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of node {{ $labels.node }} is more than 0.5 s from the cluster's median."
