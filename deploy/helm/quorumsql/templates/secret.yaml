{{- if not .Values.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "quorumsql.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorumsql.name" . }}
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and the cluster on them keeps its password.
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ get $present "cluster-secret" | default (randAlphaNum 48 | b64enc) | quote }}
  admin-password: {{ get $present "admin-password" | default (randAlphaNum 24 | b64enc) | quote }}
{{- end }}
