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
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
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
      containers:
        - name: chronik
          image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{- include "chronik.args" . | trim | nindent 12 }}
          env:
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
            {{- if $isTls }}
            - name: CHRONIKCTL_TLS_CA
              value: /etc/chronik/tls/ca.crt
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/chronik }
            - { name: tmp, mountPath: /tmp }
            {{- if $isTls }}
            - { name: tls, mountPath: /etc/chronik/tls, readOnly: true }
            {{- end }}
            {{- if .Values.security.clientCaSecret }}
            - { name: client-ca, mountPath: /etc/chronik/client-ca, readOnly: true }
            {{- end }}
            {{- if $userSecret }}
            - { name: bootstrap, mountPath: /etc/chronik/bootstrap, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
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
