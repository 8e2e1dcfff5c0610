# For the profile `monitoring`, which mounts deploy/prometheus at rules/.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules/recording-rules.yml, rules/alerts.yml]

scrape_configs:
  - job_name: chronik
    static_configs:
      - targets: ["chronik:9292"]
        labels:
          cluster: compose
