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
{{- range $name, $service := include "meridian.clientServices" . | fromJson }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector:
    {{- include "meridian.selector" $ | nindent 4 }}
    meridian/{{ $service.role }}: "true"
    {{- with $service.region }}
    meridian/region: {{ quote . }}
    {{- end }}
  ports:
    {{- if eq $service.role "sql" }}
    - {name: postgres, port: 5432}
    {{- else }}
    - {name: grpc, port: 7400}
    {{- end }}
{{- end }}
