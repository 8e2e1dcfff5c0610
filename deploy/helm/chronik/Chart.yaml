apiVersion: v2
name: chronik
description: A Kafka-compatible log, replicated with Raft
type: application
version: 0.1.0
appVersion: "0.1.0"
# The label apps.kubernetes.io/pod-index gives each node its id.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, raft, streaming]
