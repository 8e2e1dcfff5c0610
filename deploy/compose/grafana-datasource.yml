# Replaces deploy/grafana/provisioning/datasources/prometheus.yml, which expects Prometheus on Grafana's own host.
apiVersion: 1
datasources:
  - name: Prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    jsonData:
      timeInterval: 15s # the scrape interval
