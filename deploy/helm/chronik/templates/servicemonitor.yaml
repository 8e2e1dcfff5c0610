{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "chronik.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
      app.kubernetes.io/component: discovery
  endpoints:
    - port: admin
      interval: 15s
      {{- if eq .Values.security.mode "tls" }}
      scheme: https
      tlsConfig:
        # Prometheus connects to IP addresses, and every node's certificate has this name.
        serverName: {{ include "chronik.bootstrapHost" . }}
        ca:
          secret: { name: {{ quote .Values.security.tlsSecret }}, key: ca.crt }
      {{- with .Values.serviceMonitor.tokenSecret }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
      {{- end }}
      # The rules and dashboards need this job, a cluster, and an instance that outlives the pod's address.
      relabelings:
        - { action: replace, targetLabel: job, replacement: chronik }
        - { action: replace, targetLabel: cluster, replacement: {{ include "chronik.clusterId" . | quote }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
