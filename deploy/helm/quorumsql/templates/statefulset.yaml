{{- $name := include "quorumsql.name" . -}}
{{- $repository := required "set image.repository to where you have pushed the image (docs/start/containers.md)" .Values.image.repository -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.replicas }}
  # No pod is ready before all have started once.
  podManagementPolicy: Parallel
  # A pod with a new disk is ready a moment before it votes.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "quorumsql.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorumsql.labels" . | nindent 8 }}
      annotations:
        checksum/bootstrap-file: {{ include "quorumsql.bootstrapFile" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- with .Values.drain }}
      terminationGracePeriodSeconds: {{ add .initialWaitSeconds .idleSpreadSeconds .transactionsSeconds 15 }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.spreadOverHosts }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorumsql.selector" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quorumsql.selector" . | nindent 14 }}
      containers:
        - name: quorumsql
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: QUORUMSQL_CLUSTER__ADVERTISE
              value: "$(POD_NAME){{ include "quorumsql.peerSuffix" . }}"
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: mysql, containerPort: 6033}
            - {name: pgsql, containerPort: 6133}
            - {name: peer, containerPort: 6035}
            - {name: health, containerPort: 6070}
          # An empty node has no health port while it waits for its seeds. After an hour it is restarted, which does no harm.
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 2
            failureThreshold: 1800
          # Neither probe depends on the quorum: without one, the nodes still serve clients.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumsql}
            - {name: bootstrap, mountPath: /etc/quorumsql, readOnly: true}
            - {name: secret, mountPath: /etc/quorumsql-secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: bootstrap
          configMap: {name: {{ $name }}}
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default $name }}
            defaultMode: 288 # 0440
        - name: tmp
          emptyDir: {}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
