{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "chronik.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "chronik.selector" . | nindent 14 }}
    {{- /* A rule with an empty `from` would admit every source. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{ port: 9092 }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.admins }}
    - ports: [{ port: 9292 }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- if .Values.external.enabled }}
    - ports: [{ port: 9094 }]
    {{- end }}
{{- end }}
