{{/* 50 characters leave room for the suffixes of Services and of the pods' revision label. */}}
{{- define "chronik.name" -}}
{{- $name := contains "chronik" .Release.Name | ternary .Release.Name (print .Release.Name "-chronik") -}}
{{- .Values.fullnameOverride | default $name | trunc 50 | trimSuffix "-" -}}
{{- end }}

{{- define "chronik.clusterId" -}}
{{- .Values.clusterId | default (print .Release.Namespace "-" (include "chronik.name" .)) -}}
{{- end }}

{{- define "chronik.bootstrapHost" -}}
{{ include "chronik.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Each pod has the name POD.DOMAIN. */}}
{{- define "chronik.podDomain" -}}
{{ include "chronik.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "chronik.selector" -}}
app.kubernetes.io/name: chronik
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "chronik.labels" -}}
{{ include "chronik.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" }}
{{- end }}

{{/*
The server settings that follow from the chart's values. Kubernetes replaces $(VARIABLE) in each pod. They do not depend
on the number of replicas beyond 3, so that scaling restarts no node.
*/}}
{{- define "chronik.settings" -}}
{{- $security := .Values.security }}
{{- $isTls := eq $security.mode "tls" }}
{{- $host := print "$(POD_NAME)." (include "chronik.podDomain" .) }}
node.id: $(POD_INDEX)
cluster.id: {{ include "chronik.clusterId" . | quote }}
cluster.name: {{ .Values.clusterName | quote }}
cluster.bootstrap: all
{{- /* A single pod uses DNS too: the pods that `kubectl scale` adds have its settings, and must join it. */}}
cluster.discovery: dns
cluster.dns_service: _peer._tcp.{{ include "chronik.podDomain" . }}.
{{- if .Values.bootstrap.enabled }}
cluster.first_node_id: 0
cluster.expected_nodes: {{ min 3 (int .Values.replicas) }}
{{- end }}
{{- range $section, $port := dict "kafka" 9092 "peer" 9192 "admin" 9292 }}
{{ $section }}.listen: 0.0.0.0:{{ $port }}
{{ $section }}.advertised: {{ $host }}:{{ $port }}
{{- end }}

{{- $listeners := list "kafka" }}
{{- with .Values.external }}
{{- if .enabled }}
{{- $listeners = append $listeners "listener.external" }}
{{- /* A pod cannot add numbers, so its index becomes the last digit of the node port. */}}
{{- $port := eq .type "NodePort" | ternary (print (div .firstNodePort 10) "$(POD_INDEX)") .port }}
listener.external.listen: 0.0.0.0:9094
listener.external.advertised: {{ print (replace "{id}" "$(POD_INDEX)" .host) ":" $port | quote }}
{{- end }}
{{- end }}

security.insecure: {{ not $isTls }}
{{- if $isTls }}
{{- $isShared := eq $security.certificates "shared" }}
{{- $file := $isShared | ternary "tls" "node-$(POD_INDEX)" }}
tls.cert: /etc/chronik/tls/{{ $file }}.crt
tls.key: /etc/chronik/tls/{{ $file }}.key
peer.ca: /etc/chronik/tls/ca.crt
{{- if $security.clientCaSecret }}
tls.ca: /etc/chronik/client-ca/ca.crt
{{- end }}
peer.identity: {{ $isShared | ternary "any-node" "node" }}
{{- range $listeners }}
{{ . }}.protocol: {{ $security.protocol }}
{{- if eq $security.protocol "ssl" }}
{{ . }}.client_auth: required
{{- end }}
{{- end }}
{{- with $security.superUsers }}
security.super_users: {{ toJson . }}
{{- end }}
{{- if and .Values.bootstrap.enabled .Values.bootstrap.userSecret }}
security.bootstrap_user_file: /etc/chronik/bootstrap/bootstrap-user
{{- end }}
{{- end }}
{{- end }}

{{/* Those settings and the ones in `config`, each as the text that the server parses. */}}
{{- define "chronik.allSettings" -}}
{{- $settings := include "chronik.settings" . | fromYaml }}
{{- range $section, $keys := .Values.config }}
{{- range $key, $value := $keys }}
{{- $path := print $section "." $key }}
{{- if or (hasKey $settings $path) (eq $path "node.data_dir") }}
{{- fail (printf "config.%s is set by the chart: remove it, and see values.yaml for the value that controls it" $path) }}
{{- end }}
{{- $_ := set $settings $path $value }}
{{- end }}
{{- end }}
{{- range $path, $value := $settings }}
{{- if kindIs "slice" $value }}
{{- $value = join "," $value }}
{{- else if not (kindIs "string" $value) }}
{{- /* Printed directly, a million would be 1e+06. */}}
{{- $value = toJson $value }}
{{- end }}
{{ quote $path }}: {{ quote $value }}
{{- end }}
{{- end }}
