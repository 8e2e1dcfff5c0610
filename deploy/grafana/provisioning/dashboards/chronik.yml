# Loads the files of deploy/grafana/dashboards from the path below.
apiVersion: 1
providers:
  - name: chronik
    folder: Chronik
    type: file
    options:
      path: /var/lib/grafana/dashboards/chronik
