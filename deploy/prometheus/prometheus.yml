# Scrapes a Chronik cluster and evaluates its rules. See docs/monitoring.md.
global:
  scrape_interval: 15s # the rules need 30 seconds or less
  evaluation_interval: 15s

rule_files:
  - recording-rules.yml
  - alerts.yml
  # - canary-alerts.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["localhost:9093"]

scrape_configs:
  # The rules and dashboards need this job name and the label `cluster`.
  - job_name: chronik
    # For a secured cluster, uncomment these lines; `admin.metrics_open` makes the last one unnecessary.
    # scheme: https
    # tls_config: { ca_file: /etc/prometheus/chronik-ca.crt }
    # authorization: { credentials_file: /etc/prometheus/chronik-token }
    static_configs:
      # One entry per cluster, with the `admin.listen` address of every node.
      - targets: ["chronik-1:9292", "chronik-2:9292", "chronik-3:9292"]
        labels:
          cluster: production

  # For `chronik-bench canary`, uncomment this job and its rule file above. See docs/canary.md.
  # - job_name: chronik-canary
  #   static_configs: [{ targets: ["canary-host:9400"], labels: { cluster: production } }]
