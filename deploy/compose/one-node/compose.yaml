# One node: 127.0.0.1:9092 from the host, chronik:9092 from containers. See docs/compose.md.
name: chronik-single

services:
  chronik:
    extends: { file: ../common.yaml, service: node }
    environment:
      CHRONIK_KAFKA_ADVERTISED: chronik:9092
      CHRONIK_LISTENER_HOST_ADVERTISED: 127.0.0.1:9092
    ports: ["127.0.0.1:9092:19092", "127.0.0.1:9292:9292"]
    volumes: ["data:/var/lib/chronik"]

  chronikctl:
    extends: { file: ../common.yaml, service: chronikctl }
    environment:
      CHRONIKCTL_ADMIN: chronik:9292

  prometheus:
    extends: { file: ../common.yaml, service: prometheus }
    volumes: ["./prometheus.yml:/etc/prometheus/prometheus.yml:ro"]

  grafana:
    extends: { file: ../common.yaml, service: grafana }

volumes:
  data:
  prometheus:
  grafana:
