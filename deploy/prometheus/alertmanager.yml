# Sends Chronik's alerts to PagerDuty. Change the two lines marked CHANGE. See docs/monitoring.md.
global:
  pagerduty_url: https://events.pagerduty.com/v2/enqueue

route:
  receiver: pagerduty
  # One incident per alert and cluster. With `severity`, a warning that turns critical opens a new incident, which pages.
  group_by: [alertname, cluster, severity]
  # Long enough for a cause to inhibit its symptoms.
  group_wait: 30s
  group_interval: 1m
  repeat_interval: 4h

inhibit_rules:
  - source_matchers: ['alertname=~"Chronik.*"', 'severity="critical"']
    target_matchers: ['severity="warning"']
    equal: [alertname, cluster, instance]
  # The symptoms of a lost quorum. Alerts that name a node still arrive.
  - source_matchers: ['alertname="ChronikNoMetadataLeader"']
    target_matchers:
      - alertname=~"Chronik(OfflinePartitions|UnderMinIsrPartitions|UnderReplicatedPartitions|ReassignmentStuck|RequestErrors|Timeouts|Consumer.*)"
    equal: [cluster]

receivers:
  - name: pagerduty
    pagerduty_configs:
      - routing_key_file: /etc/prometheus/pagerduty-key # CHANGE: a file with the service's Events API v2 integration key
        send_resolved: true
        severity: "{{ .GroupLabels.severity }}"
        description: "{{ with .GroupLabels.cluster }}{{ . }}: {{ end }}{{ .CommonAnnotations.summary }}"
        class: "{{ .GroupLabels.alertname }}"
        group: "{{ .GroupLabels.cluster }}"
        details:
          firing: "{{ range .Alerts.Firing }}{{ .Annotations.description }}\n{{ end }}"
          resolved: "{{ range .Alerts.Resolved }}{{ .Annotations.description }}\n{{ end }}"
        links:
          - text: Runbook
            href: "https://git.example.com/chronik/blob/main/{{ .CommonAnnotations.runbook }}" # CHANGE: your copy of the repository
