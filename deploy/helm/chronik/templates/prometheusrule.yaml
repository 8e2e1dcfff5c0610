{{- if .Values.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "chronik.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec:
  groups:
    {{- range list "prometheus/recording-rules.yml" "prometheus/alerts.yml" }}
    {{- $missing := printf "the chart lacks %s: copy deploy/prometheus into the chart's directory" . }}
    {{- ($.Files.Get . | fromYaml).groups | required $missing | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
