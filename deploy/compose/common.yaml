# The services that one-node/compose.yaml and three-nodes/compose.yaml extend. See docs/compose.md.
x-restricted: &restricted
  read_only: true
  tmpfs: ["/tmp:mode=1777"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: { max-size: 20m, max-file: "5" }

x-chronik: &chronik
  <<: *restricted
  image: ${CHRONIK_IMAGE:-chronik:0.1.0}

services:
  node:
    <<: *chronik
    restart: unless-stopped
    # A node transfers leadership and finishes its requests first, which can exceed the default of 10 seconds.
    stop_grace_period: 1m
    environment:
      # No TLS and no logins: publish ports only on 127.0.0.1.
      CHRONIK_SECURITY_INSECURE: "true"
      # A client reconnects to the addresses that its listener advertises, so containers and the host each need one.
      CHRONIK_KAFKA_LISTEN: 0.0.0.0:9092
      CHRONIK_LISTENER_HOST_LISTEN: 0.0.0.0:19092
      CHRONIK_ADMIN_LISTEN: 0.0.0.0:9292
      # The default suits a node that has its machine to itself.
      CHRONIK_CACHE_TAIL_BYTES: 112MiB
      CHRONIK_WAL_SEGMENT_SIZE: 128MiB
    healthcheck:
      # Readiness, so that `up --wait` and `condition: service_healthy` wait for a node that serves clients.
      test: [CMD, chronik-server, probe, --ready]
      interval: 5s
      timeout: 10s
      start_period: 5m

  chronikctl:
    <<: *chronik
    # Keeps it out of `up`; `docker compose run` needs no --profile.
    profiles: [tools]
    entrypoint: [chronikctl]
    command: [status]
    # Process 1 would ignore Ctrl-C.
    init: true
    healthcheck:
      disable: true

  prometheus:
    <<: *restricted
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ../prometheus:/etc/prometheus/rules:ro
      - prometheus:/prometheus
    healthcheck:
      test: [CMD, promtool, query, instant, "http://127.0.0.1:9090", up]
      interval: 5s

  grafana:
    <<: *restricted
    profiles: [monitoring]
    image: grafana/grafana:12.1.1
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/chronik/overview.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro
      - ../grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../grafana/dashboards:/var/lib/grafana/dashboards/chronik:ro
      - grafana:/var/lib/grafana
    healthcheck:
      test: [CMD, curl, --fail, --silent, "http://127.0.0.1:3000/api/health"]
      interval: 5s
      start_period: 2m
