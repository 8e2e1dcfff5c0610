{{- $name := include "chronik.name" . }}
{{- $isTls := eq .Values.security.mode "tls" }}
{{- $userSecret := and .Values.bootstrap.enabled .Values.bootstrap.userSecret }}
{{- $pods := dict "matchLabels" (include "chronik.selector" . | fromYaml) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # A node is ready only with a quorum, so the first pod alone would never be. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector: {{ toJson $pods }}
  template:
    metadata:
      labels: {{- merge (dict) $pods.matchLabels .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{- merge (dict) .Values.podAnnotations (dict "kubectl.kubernetes.io/default-container" "chronik") | toYaml | nindent 8 }}
    spec:
      # The server would warn about the CHRONIK_* variables that Kubernetes sets for a Service.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        podAntiAffinity:
          {{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameHost }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $sameHost }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $pods }}
      initContainers:
        # It ends at once, unless the ConfigMap NAME-stopped has the pod's name as a key. Then the node does not start, and
        # `kubectl exec POD -c stopped` can work on its volume; see docs/kubernetes-runbooks.md.
        - name: stopped
          {{- include "chronik.container" . | nindent 10 }}
          args: [hold, /etc/chronik/stopped/$(POD_NAME)]
      containers:
        - name: chronik
          {{- include "chronik.container" . | nindent 10 }}
          args: {{- include "chronik.args" . | trim | nindent 12 }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: peer, containerPort: 9192 }
            - { name: admin, containerPort: 9292 }
            {{- if .Values.external.enabled }}
            - { name: external, containerPort: 9094 }
            {{- end }}
          # /healthz responds during recovery and without a quorum, so there is no startup probe. It fails only if a
          # thread of this process is frozen.
          livenessProbe:
            httpGet: { path: /healthz, port: admin, scheme: {{ $isTls | ternary "HTTPS" "HTTP" }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means that the node has caught up and reaches the metadata quorum, so that the next one may be stopped.
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: {{ $isTls | ternary "HTTPS" "HTTP" }} }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
      volumes:
        - name: tmp
          emptyDir: {}
        # The operator creates it, so that neither `helm upgrade` nor a GitOps tool starts a stopped node.
        - name: stopped
          configMap: { name: {{ $name }}-stopped, optional: true }
        {{- if $isTls }}
        - name: tls
          secret: { secretName: {{ quote .Values.security.tlsSecret }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.security.clientCaSecret }}
        # The Secret may also hold the CA's key, which no node needs.
        - name: client-ca
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- if $userSecret }}
        - name: bootstrap
          secret: { secretName: {{ quote $userSecret }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
