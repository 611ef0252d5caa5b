{{- if and .Values.config .Values.existingConfigSecret }}
{{- fail "set config or existingConfigSecret, not both" }}
{{- end }}
{{- if kindIs "map" .Values.config }}{{ include "quorumsql.checkInlineConfig" . }}{{ end }}
{{- with .Values.config }}
# A Secret, because the configuration may hold passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorumsql.name" $ }}-config
  labels: {{- include "quorumsql.labels" $ | nindent 4 }}
data:
  config.yaml: {{ ternary . (toYaml .) (kindIs "string" .) | b64enc | quote }}
{{- end }}
