{{- if include "quorumsql.createsAccount" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "quorumsql.accountName" . | quote }}
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
