{{- /* Without a connection to Kubernetes, as under `helm template`, nothing is known of the old pods. */}}
{{- $pods := include "meridian.pods" . }}
{{- $shrinks := true }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace .Release.Name }}
  {{- $shrinks = false }}
  {{- range splitList "," .data.pods }}{{ if not (has . (splitList "," $pods)) }}{{ $shrinks = true }}{{ end }}{{ end }}
{{- end }}
{{- /* Only then, so that an upgrade can repair a cluster that does not answer. */}}
{{- if $shrinks }}
# Decommissions the nodes whose pods are about to be deleted. If it fails, Helm deletes none.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "meridian.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- $first := get (include "meridian.pools" . | fromJson) .Values.firstPool }}
      nodeSelector: {{ toJson $first.nodeSelector }}
      tolerations: {{ toJson $first.tolerations }}
      containers:
        - name: shrink
          {{- include "meridian.container" . | nindent 10 }}
          args:
            - statefulset
            - shrink
            - --pods={{ $pods }}
            - --domain={{ include "meridian.domain" . }}
            - --router={{ include "meridian.router" . }}
            {{- if .Values.tls.enabled }}
            - --admin-secret=/run/secrets/admin
          volumeMounts: [{name: admin, mountPath: /run/secrets/admin, readOnly: true}]
      volumes:
        - name: admin
          secret: {secretName: {{ include "meridian.adminSecret" . | quote }}, defaultMode: 288}
            {{- end }}
{{- end }}
