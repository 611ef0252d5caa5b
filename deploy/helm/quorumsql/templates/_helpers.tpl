{{/* Short enough for the labels that Kubernetes derives from the name of a StatefulSet. */}}
{{- define "quorumsql.name" -}}
{{- $chart := .Values.nameOverride | default "quorumsql" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "quorumsql.selector" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "quorumsql" }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorumsql.labels" -}}
{{ include "quorumsql.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What follows the name of a pod in its address. The name stays when the pod gets another IP address. */}}
{{- define "quorumsql.peerSuffix" -}}
.{{ include "quorumsql.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:6035
{{- end }}

{{/* The Secret with the configuration; empty if the release carries none. */}}
{{- define "quorumsql.configSecret" -}}
{{- if .Values.config }}{{ include "quorumsql.name" . }}-config{{ else }}{{ .Values.existingConfigSecret }}{{ end -}}
{{- end }}

{{- define "quorumsql.image" -}}
{{- $repository := required "set image.repository to where you have pushed the image (docs/start/containers.md)" .Values.image.repository -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The argument of `ctl apply --allow-empty`. */}}
{{- define "quorumsql.allowEmpty" -}}
{{ prepend (.Values.allowEmpty | default list) "others" | join "," }}
{{- end }}

{{/* All containers of a node's pod read the bootstrap file, which these variables complete. */}}
{{- define "quorumsql.env" -}}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- name: QUORUMSQL_CLUSTER__ADVERTISE
  value: "$(POD_NAME){{ include "quorumsql.peerSuffix" . }}"
{{- /* Not in the bootstrap file, which also reaches the pods of an older version during an upgrade. */}}
{{- $service := include "quorumsql.name" . }}
{{- $qualified := printf "%s.%s" $service .Release.Namespace }}
{{- $names := list $service $qualified (printf "%s.svc" $qualified) (printf "%s.svc.%s" $qualified .Values.clusterDomain) }}
- name: QUORUMSQL_TLS__EXTRA_NAMES
  value: {{ concat $names (.Values.service.extraNames | default list) | join ";" | quote }}
{{- with .Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{/* "true" if the chart creates the nodes' service account, and empty otherwise. */}}
{{- define "quorumsql.createsAccount" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{- if ternary $account.create $account.annotations (kindIs "bool" $account.create) }}true{{ end -}}
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "quorumsql.accountName" -}}
{{- with (.Values.serviceAccount).name }}{{ . }}
{{- else }}{{ if include "quorumsql.createsAccount" . }}{{ include "quorumsql.name" . }}{{ end }}
{{- end -}}
{{- end }}

{{/*
Takes a list of two maps. Each key of the second replaces that of the first, and null or "" removes it.
A parent chart needs "", because Helm fills a null in its values.yaml with this chart's default.
*/}}
{{- define "quorumsql.overlay" -}}
{{- $result := first . -}}
{{- range $key, $value := last . -}}
{{- if has (toJson $value) (list "null" `""`) }}{{ $_ := unset $result $key }}{{ else }}{{ $_ := set $result $key $value }}{{ end -}}
{{- end -}}
{{ toYaml $result }}
{{- end }}

{{- define "quorumsql.podSecurityContext" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- /* `--reuse-values` takes an earlier chart's defaults, which lack the ids. nameOverride came with them. */ -}}
{{- if not (hasKey .Values "nameOverride") -}}
{{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) -}}
{{- end -}}
{{ include "quorumsql.overlay" (list $context (.Values.podSecurityContext | default dict)) }}
{{- end }}

{{- define "quorumsql.securityContext" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{ include "quorumsql.overlay" (list $context (.Values.securityContext | default dict)) }}
{{- end }}

{{- define "quorumsql.bootstrapFile" -}}
{{- $seeds := list -}}
{{- range until (int .Values.replicas) -}}
{{- $seeds = append $seeds (printf "%s-%d%s" (include "quorumsql.name" $) . (include "quorumsql.peerSuffix" $)) -}}
{{- end -}}
[node]
# The root of the volume belongs to root, so the node could not make it private.
data_dir = "/var/lib/quorumsql/data"
threads = {{ int .Values.threads }}

[listen]
peer = "0.0.0.0:6035"
http = "0.0.0.0:6070"
{{- if .Values.service.mcpPort }}
mcp = "0.0.0.0:6071"
{{- end }}

[cluster]
seeds = "{{ join ";" $seeds }}"
secret_file = "/etc/quorumsql-secret/cluster-secret"
admin_password_file = "/etc/quorumsql-secret/admin-password"

[drain]
initial_wait = "{{ int .Values.drain.initialWaitSeconds }}s"
idle_spread = "{{ int .Values.drain.idleSpreadSeconds }}s"
transactions = "{{ int .Values.drain.transactionsSeconds }}s"
{{- end }}
