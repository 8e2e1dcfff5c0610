# Three nodes: 127.0.0.1:9092 to 9094 from the host, chronik-1:9092 to chronik-3:9092 from containers.
# See docs/compose.md.
name: chronik

x-cluster: &cluster
  CHRONIK_PEER_LISTEN: 0.0.0.0:9192
  CHRONIK_CLUSTER_PEERS: 1@chronik-1:9192,2@chronik-2:9192,3@chronik-3:9192
  # Otherwise two nodes that lost their volumes could form a new, empty cluster.
  CHRONIK_CLUSTER_BOOTSTRAP: all

# No node has `depends_on`: none is healthy before the others run.
services:
  chronik-1:
    extends: { file: ../common.yaml, service: node }
    environment:
      <<: *cluster
      CHRONIK_NODE_ID: 1
      CHRONIK_KAFKA_ADVERTISED: chronik-1:9092
      CHRONIK_LISTENER_HOST_ADVERTISED: 127.0.0.1:9092
    ports: ["127.0.0.1:9092:19092", "127.0.0.1:9292:9292"]
    volumes: ["data-1:/var/lib/chronik"]

  chronik-2:
    extends: { file: ../common.yaml, service: node }
    environment:
      <<: *cluster
      CHRONIK_NODE_ID: 2
      CHRONIK_KAFKA_ADVERTISED: chronik-2:9092
      CHRONIK_LISTENER_HOST_ADVERTISED: 127.0.0.1:9093
    ports: ["127.0.0.1:9093:19092", "127.0.0.1:9293:9292"]
    volumes: ["data-2:/var/lib/chronik"]

  chronik-3:
    extends: { file: ../common.yaml, service: node }
    environment:
      <<: *cluster
      CHRONIK_NODE_ID: 3
      CHRONIK_KAFKA_ADVERTISED: chronik-3:9092
      CHRONIK_LISTENER_HOST_ADVERTISED: 127.0.0.1:9094
    ports: ["127.0.0.1:9094:19092", "127.0.0.1:9294:9292"]
    volumes: ["data-3:/var/lib/chronik"]

  chronikctl:
    extends: { file: ../common.yaml, service: chronikctl }
    environment:
      CHRONIKCTL_ADMIN: chronik-1:9292,chronik-2:9292,chronik-3:9292

  prometheus:
    extends: { file: ../common.yaml, service: prometheus }
    volumes: ["./prometheus.yml:/etc/prometheus/prometheus.yml:ro"]

  grafana:
    extends: { file: ../common.yaml, service: grafana }

volumes:
  data-1:
  data-2:
  data-3:
  prometheus:
  grafana:
