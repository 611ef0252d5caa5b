{{/*
Helm reads values as YAML 1.1, so an unquoted 012345 arrives here as 5349, 16.10 as 16.1, and no as false.
The text is lost by then. So a number or a boolean is refused for the columns and variables that hold text,
which files/text-keys.txt lists. An int64 comes from `--set`, which keeps leading zeros by itself.
*/}}
{{- define "quorumsql.checkInlineConfig" -}}
{{- $textKeys := regexFindAll `\S+` (.Files.Get "files/text-keys.txt") -1 }}
{{- range $section, $content := .Values.config }}
  {{- $isTable := kindIs "slice" $content }}
  {{- range $index, $row := ternary $content (list $content) $isTable }}
    {{- range $key, $value := ternary $row dict (kindIs "map" $row) }}
      {{- if and (has (kindOf $value) (list "float64" "bool")) (has (lower $key) $textKeys) }}
        {{- $place := printf "config.%s%s.%s" $section (ternary (printf "[%d]" $index) "" $isTable) $key }}
        {{- fail (printf "%s must be a string, but Helm has read a number or a boolean: put the value in quotes, or use --set-string" $place) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
