{{- $name := include "quorumsql.name" . -}}
{{- $image := include "quorumsql.image" . -}}
{{- $configSecret := include "quorumsql.configSecret" . -}}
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
  # The clients of a replaced pod get time to come back before the next pod drains.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "quorumsql.selector" . | nindent 6 }}
  template:
    metadata:
      {{- /* The chart's own labels win, because the Services select by them. */}}
      labels:
        {{- range $key, $value := merge (include "quorumsql.labels" . | fromYaml) .Values.podLabels }}
        {{ $key | quote }}: {{ $value | quote }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: quorumsql
        {{- /* Only an empty node asks the seeds, so a change of `replicas` restarts no pod. */}}
        checksum/bootstrap-file: {{ regexReplaceAll "(?m)^seeds = .*$" (include "quorumsql.bootstrapFile" .) "" | sha256sum | quote }}
        checksum/configure: {{ .Files.Get "files/configure.sh" | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- with .Values.drain }}
      terminationGracePeriodSeconds: {{ add .initialWaitSeconds .idleSpreadSeconds .transactionsSeconds 15 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with include "quorumsql.accountName" . }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext: {{- include "quorumsql.podSecurityContext" . | nindent 8 }}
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
      initContainers:
        - name: prepare
          image: {{ $image | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/quorumsql/prepare.sh]
          env: {{- include "quorumsql.env" . | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          securityContext: {{- include "quorumsql.securityContext" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumsql}
            - {name: bootstrap, mountPath: /etc/quorumsql, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      containers:
        - name: quorumsql
          image: {{ $image | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run]
          env: {{- include "quorumsql.env" . | nindent 12 }}
          ports:
            - {name: mysql, containerPort: 6033}
            - {name: pgsql, containerPort: 6133}
            - {name: peer, containerPort: 6035}
            - {name: health, containerPort: 6070}
            {{- if .Values.service.mcpPort }}
            - {name: mcp, containerPort: 6071}
            {{- end }}
          # An empty node has no health port while it waits for its seeds. After an hour it is restarted, which does no harm.
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 2
            failureThreshold: 1800
          # A new pod is ready once it counts for the quorum, because Kubernetes then stops the next one.
          # A pod that serves stays ready when the quorum is lost.
          readinessProbe:
            httpGet: {path: /readyz/member, port: health}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext: {{- include "quorumsql.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumsql}
            - {name: bootstrap, mountPath: /etc/quorumsql, readOnly: true}
            - {name: secret, mountPath: /etc/quorumsql-secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- if $configSecret }}
        # Not a Job: only the pod itself reaches the node's socket, which needs no password and no open admin port.
        - name: configure
          image: {{ $image | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/quorumsql/configure.sh]
          env: {{- include "quorumsql.env" . | nindent 12 }}
          startupProbe:
            exec:
              command: [test, -e, /var/lib/quorumsql/applied-config]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          resources: {{ toJson .Values.configureResources }}
          securityContext: {{- include "quorumsql.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumsql}
            - {name: bootstrap, mountPath: /etc/quorumsql, readOnly: true}
            - {name: config, mountPath: /etc/quorumsql-config, readOnly: true}
        {{- end }}
      volumes:
        {{- with $configSecret }}
        - name: config
          secret:
            secretName: {{ . | quote }}
            defaultMode: 288 # 0440
        {{- end }}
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
