apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
data:
  # Here and not in the StatefulSets, so that scaling restarts no pod.
  pods: {{ include "meridian.pods" . | quote }}
  {{- range $name, $pool := include "meridian.pools" . | fromJson }}
  {{ $name }}.toml: |
    {{- include "meridian.configuration" (list $ $pool) | nindent 4 }}
  {{- end }}
