# Input for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  # Node 3 of three fails after five minutes.
  - interval: 1m
    input_series:
      - { series: 'up{job="accord", instance="a"}', values: 1x20 }
      - { series: 'up{job="accord", instance="c"}', values: 1x4 0x15 }
      - { series: 'up{job="other", instance="x"}', values: 0x20 }
      - { series: 'accord_ready{job="accord", instance="a"}', values: 1x20 }
      - { series: 'accord_peer_up{job="accord", instance="a", node="3"}', values: 1x4 0x15 }
      - { series: 'accord_channel_replicas_missing{job="accord", instance="a"}', values: 0x4 7x15 }
    alert_rule_test:
      - { eval_time: 4m, alertname: AccordDown }
      - { eval_time: 12m, alertname: AccordUnavailable }
      - eval_time: 12m
        alertname: AccordDown
        exp_alerts:
          - exp_labels: { severity: warning, job: accord, instance: c }
            exp_annotations: { summary: Prometheus cannot scrape c. }
      - eval_time: 12m
        alertname: AccordPeerDown
        exp_alerts:
          - exp_labels: { severity: warning, job: accord, instance: a, node: "3" }
            exp_annotations: { summary: a cannot reach node 3. }
      - eval_time: 12m
        alertname: AccordRedundancyLost
        exp_alerts:
          - exp_labels: { severity: critical, job: accord }
            exp_annotations: { summary: 7 channel replicas are missing or incomplete. }
  # Node a repairs a file within two minutes, and node b cannot repair one.
  - interval: 1m
    input_series:
      - { series: 'accord_replicas_damaged{job="accord", instance="a"}', values: 0x4 1x1 0x40 }
      - { series: 'accord_files_repaired_total{job="accord", instance="a"}', values: 0x5 1x40 }
      - { series: 'accord_replicas_damaged{job="accord", instance="b"}', values: 0x4 1x40 }
      - { series: 'accord_files_repaired_total{job="accord", instance="b"}', values: 3x45 }
    alert_rule_test:
      - eval_time: 40m
        alertname: AccordDataRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: accord, instance: a }
            exp_annotations: { summary: a has repaired a damaged file. Check its disk and memory. }
      - eval_time: 40m
        alertname: AccordDataDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: accord, instance: b }
            exp_annotations: { summary: "b has damaged data that is not repaired. `accord status` gives the reason." }
  # A node that has been replaced is no longer a peer.
  - interval: 1m
    input_series:
      - { series: 'accord_dead_nodes{job="accord", instance="a", replacement="done"}', values: 0x4 1x5 }
    alert_rule_test:
      - { eval_time: 3m, alertname: AccordNodeReplaced }
      - eval_time: 7m
        alertname: AccordNodeReplaced
        exp_alerts:
          - exp_labels: { severity: warning, job: accord }
            exp_annotations:
              summary: The replicas of a dead node were re-created elsewhere. Start that node again, or remove it.
  # Each node reports the channels that it delivers.
  - interval: 1m
    input_series:
      - series: 'accord_subscription_oldest_pending_seconds{job="accord", instance="a", subscription="search"}'
        values: 0+60x20
      - series: 'accord_subscription_oldest_pending_seconds{job="accord", instance="b", subscription="search"}'
        values: 1x20
    alert_rule_test:
      - { eval_time: 15m, alertname: AccordSubscriptionBehind }
      - eval_time: 18m
        alertname: AccordSubscriptionBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: accord, subscription: search }
            exp_annotations: { summary: The subscription search has events that have waited for more than 15 minutes. }
  # All nodes fail, so they export no metric.
  - interval: 1m
    input_series:
      - { series: 'up{job="accord", instance="a"}', values: 1x4 0x15 }
      - { series: 'up{job="accord", instance="b"}', values: 1x4 0x15 }
      - { series: 'accord_ready{job="accord", instance="a"}', values: 1x4 stale }
      - { series: 'accord_ready{job="accord", instance="b"}', values: 1x4 stale }
    alert_rule_test:
      - { eval_time: 4m, alertname: AccordUnavailable }
      - eval_time: 7m
        alertname: AccordUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: accord }
            exp_annotations: { summary: No node is reachable and can serve writes. }
  # Two nodes report the same problem, during an upgrade that never ends.
  - interval: 1m
    input_series:
      - { series: 'accord_problems{job="accord", instance="a", code="settings-differ"}', values: 1x10 }
      - { series: 'accord_problems{job="accord", instance="b", code="settings-differ"}', values: 1x10 }
      - { series: 'accord_problems{job="accord", instance="b", code="node-down"}', values: 0x10 }
      - { series: 'accord_build_info{job="accord", instance="a", version="1"}', values: 1x1450 }
      - { series: 'accord_build_info{job="accord", instance="b", version="2"}', values: 1x1450 }
    alert_rule_test:
      - eval_time: 6m
        alertname: AccordDegraded
        exp_alerts:
          - exp_labels: { severity: warning, job: accord, code: settings-differ }
            exp_annotations:
              summary: "The cluster has the problem settings-differ. `accord status` gives the next step."
      - eval_time: 1445m
        alertname: AccordVersionsDiffer
        exp_alerts:
          - exp_labels: { severity: warning, job: accord }
            exp_annotations: { summary: The nodes have run different versions for a day. }
