# For the profile `monitoring`, which mounts deploy/prometheus at rules/.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules/recording-rules.yml, rules/alerts.yml]

scrape_configs:
  - job_name: chronik
    static_configs:
      - targets: ["chronik-1:9292", "chronik-2:9292", "chronik-3:9292"]
        labels:
          cluster: compose
