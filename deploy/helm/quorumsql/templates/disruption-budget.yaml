apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorumsql.name" . }}
  labels: {{- include "quorumsql.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorumsql.selector" . | nindent 6 }}
