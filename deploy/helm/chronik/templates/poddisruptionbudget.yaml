apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  # However many nodes there are, any two may hold the majority of a partition.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "chronik.selector" . | nindent 6 }}
