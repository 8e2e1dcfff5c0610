{{/* What the node's container and the init container `stopped` have in common. */}}
{{- define "chronik.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env: {{- include "chronik.envWithSettings" . | trim | nindent 2 }}
resources: {{- toYaml .Values.resources | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
volumeMounts:
  - { name: data, mountPath: /var/lib/chronik }
  - { name: tmp, mountPath: /tmp }
  - { name: stopped, mountPath: /etc/chronik/stopped, readOnly: true }
  {{- if eq .Values.security.mode "tls" }}
  - { name: tls, mountPath: /etc/chronik/tls, readOnly: true }
  {{- end }}
  {{- if .Values.security.clientCaSecret }}
  - { name: client-ca, mountPath: /etc/chronik/client-ca, readOnly: true }
  {{- end }}
  {{- if and .Values.bootstrap.enabled .Values.bootstrap.userSecret }}
  - { name: bootstrap, mountPath: /etc/chronik/bootstrap, readOnly: true }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "chronik.env" -}}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: POD_INDEX
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
- name: HOST_IP
  valueFrom: { fieldRef: { fieldPath: status.hostIP } }
# Kubernetes 1.35 and later copy the host's zone to the pod. Without the label the node has no rack.
- name: CHRONIK_NODE_RACK
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
# The top of a volume belongs to root and may hold lost+found.
- name: CHRONIK_NODE_DATA_DIR
  value: /var/lib/chronik/data
# For `kubectl exec POD -- chronikctl`.
- name: HOME
  value: /tmp
- name: CHRONIKCTL_ADMIN
  value: $(POD_NAME).{{ include "chronik.podDomain" . }}:9292
{{- if eq .Values.security.mode "tls" }}
- name: CHRONIKCTL_TLS_CA
  value: /etc/chronik/tls/ca.crt
{{- end }}
{{- with .Values.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}

{{/* The node gets its settings as flags, because it refuses an unknown flag and only warns about a variable. */}}
{{- define "chronik.args" -}}
{{- range $path, $value := include "chronik.allSettings" . | fromYaml }}
- {{ printf "--%s=%s" ($path | replace "." "-" | replace "_" "-") $value | quote }}
{{- end }}
{{- end }}

{{/* The same settings as variables, for `kubectl exec POD -- chronik-server`. Like flags, they override other variables. */}}
{{- define "chronik.envWithSettings" -}}
{{- $variables := dict }}
{{- range $path, $value := include "chronik.allSettings" . | fromYaml }}
{{- $_ := set $variables (print "CHRONIK_" $path | replace "." "_" | replace "-" "_" | upper) $value }}
{{- end }}
{{- range include "chronik.env" . | fromYamlArray }}
{{- if not (hasKey $variables .name) }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- range $name, $value := $variables }}
- {{ dict "name" $name "value" $value | toJson }}
{{- end }}
{{- end }}
