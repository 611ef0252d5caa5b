apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorumsql.name" . }}
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quorumsql.selector" . | nindent 4 }}
  ports:
    - {name: mysql, port: {{ int .Values.service.mysqlPort }}, targetPort: mysql}
    - {name: pgsql, port: {{ int .Values.service.pgsqlPort }}, targetPort: pgsql}
    {{- with .Values.service.mcpPort }}
    - {name: mcp, port: {{ int . }}, targetPort: mcp}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorumsql.name" . }}-nodes
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorumsql.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 6035, targetPort: peer}
    - {name: health, port: 6070, targetPort: health}
