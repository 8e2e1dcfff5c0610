{{- $name := include "chronik.name" . }}
# The bootstrap address. It also leads to nodes that are not ready: without a metadata quorum none is, yet partitions
# that have their majority still serve, and `chronikctl doctor` is needed most. A node that cannot name the other brokers
# closes a client's connection, so that the client tries again.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "chronik.selector" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: admin, port: 9292, targetPort: admin }
---
# The pods' DNS names, and the SRV records through which the nodes find each other before any is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
    app.kubernetes.io/component: discovery
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "chronik.selector" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: peer, port: 9192, targetPort: peer }
    - { name: admin, port: 9292, targetPort: admin }
{{- $external := .Values.external }}
{{- range $id := until ($external.enabled | ternary (int .Values.replicas) 0) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}-external
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "chronik.labels" $ | nindent 4 }}
  {{- with $external.annotations }}
  annotations: {{ toJson . | replace "{id}" (toString $id) }}
  {{- end }}
spec:
  type: {{ $external.type }}
  # A node can lead partitions before it is ready.
  publishNotReadyAddresses: true
  {{- if eq $external.type "LoadBalancer" }}
  # Keeps the client's address, on which ACLs, limits and the audit log depend.
  externalTrafficPolicy: Local
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "chronik.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: external
      port: {{ $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
