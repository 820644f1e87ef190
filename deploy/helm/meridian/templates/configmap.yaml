{{- $fixed := dict "clusterId" (include "meridian.id" .) "tls.enabled" (toString .Values.tls.enabled) }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace .Release.Name }}
  {{- range $name, $value := pick .data "clusterId" "tls.enabled" }}
    {{- if ne $value (get $fixed $name) }}
      {{- fail (printf "%s cannot be changed, because restarted pods could not reach the others: set it to %s" $name $value) }}
    {{- end }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
data:
  {{- toYaml $fixed | nindent 2 }}
  # Here and not in the StatefulSets, so that scaling restarts no pod.
  pods: {{ include "meridian.pods" . | quote }}
  {{- range $name, $pool := include "meridian.pools" . | fromJson }}
  {{ $name }}.toml: |
    {{- include "meridian.configuration" (list $ $pool) | nindent 4 }}
  {{- end }}
