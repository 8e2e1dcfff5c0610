{{- /* The rules that values.schema.json cannot state, or cannot explain. This file renders no object. */}}
{{- $security := .Values.security }}
{{- $replicas := int .Values.replicas }}

{{- if eq $security.mode "tls" }}
{{- if not $security.tlsSecret }}
{{- fail "security.mode=tls needs security.tlsSecret, the Secret with the certificates; docs/kubernetes.md shows how to create it" }}
{{- end }}
{{- if $security.clientCaSecret }}
{{- /* `lookup` finds nothing under `helm template`, so only the names are compared there. */}}
{{- $nodeCa := lookup "v1" "Secret" .Release.Namespace $security.tlsSecret | dig "data" "ca.crt" $security.tlsSecret }}
{{- $clientCa := lookup "v1" "Secret" .Release.Namespace $security.clientCaSecret | dig "data" "ca.crt" $security.clientCaSecret }}
{{- if eq $nodeCa $clientCa }}
{{- fail "a tenant that can request a client certificate could pose as a node: give security.clientCaSecret another CA than security.tlsSecret" }}
{{- end }}
{{- else if or (eq $security.protocol "ssl") (regexMatch "User:[A-Z]+=" (join " " $security.superUsers)) }}
{{- fail "security.protocol=ssl and super users like User:CN=admin need security.clientCaSecret, the Secret with the CA of the client certificates" }}
{{- end }}
{{- if and .Values.bootstrap.enabled (not .Values.bootstrap.userSecret) (not $security.superUsers) }}
{{- fail "the new cluster would have no administrator: set bootstrap.userSecret or security.superUsers" }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.tokenSecret) (not (dig "admin" "metrics_open" false .Values.config)) }}
{{- fail "Prometheus could not log in: set serviceMonitor.tokenSecret, or config.admin.metrics_open=true" }}
{{- end }}
{{- else if ne $security.mode "insecure" }}
{{- fail "set security.mode to tls, or to insecure if every pod that reaches the cluster may read and destroy its data" }}
{{- else if or $security.tlsSecret $security.clientCaSecret $security.superUsers .Values.bootstrap.userSecret }}
{{- fail "security.mode=insecure would ignore security.tlsSecret, security.clientCaSecret, security.superUsers and bootstrap.userSecret: remove them, or set security.mode=tls" }}
{{- end }}

{{- if eq $replicas 2 }}
{{- fail "two nodes tolerate no failure: set replicas to 1, or to 3 or more" }}
{{- end }}

{{- with .Values.external }}
{{- if .enabled }}
{{- if not .host }}
{{- fail "set external.host to the name by which clients reach a node, like kafka-{id}.example.com" }}
{{- else if eq .type "NodePort" }}
{{- if gt $replicas 10 }}
{{- fail "external.type=NodePort supports at most ten nodes: use LoadBalancer" }}
{{- end }}
{{- else if not (contains "{id}" .host) }}
{{- fail "each node has its own load balancer: write {id} in external.host, like kafka-{id}.example.com" }}
{{- else if and (eq $security.mode "insecure") (not .sourceRanges) }}
{{- fail "the load balancers could open an insecure cluster to the internet: set external.sourceRanges, or security.mode=tls" }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A decommissioned node is not ready, so a ready pod beyond `replicas` is still a member. */}}
{{- $name := include "chronik.name" . }}
{{- $stopped := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-stopped") | dig "data" dict }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- range $id := untilStep $replicas $current 1 }}
{{- if hasKey $stopped (print $name "-" $id) }}
{{- fail (printf "node %d is stopped and may still be a member: decommission it, and remove it from the ConfigMap %s-stopped" $id $name) }}
{{- end }}
{{- range lookup "v1" "Pod" $.Release.Namespace (print $name "-" $id) | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "node %d is still a member: run `chronikctl node drain %d` and `chronikctl node decommission %d`, and wait until its pod is not ready" $id $id $id) }}
{{- end }}
{{- end }}
{{- end }}
