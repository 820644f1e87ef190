# Gives each pod a DNS name, also before it is ready: nodes need each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "meridian.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "meridian.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7400}
    - {name: metrics, port: 9400}
{{- range $role, $service := dict "router" (list "" "grpc" 7400) "sql" (list "-sql" "postgres" 5432) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}{{ index $service 0 }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector:
    {{- include "meridian.selector" $ | nindent 4 }}
    meridian/{{ $role }}: "true"
  ports:
    - {name: {{ index $service 1 }}, port: {{ index $service 2 }}}
{{- end }}
