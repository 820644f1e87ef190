{{- if ne (empty .Values.tls.nodeSecret) (empty .Values.tls.adminSecret) }}
  {{- fail "tls.nodeSecret and tls.adminSecret must come from one authority: name both, or neither" }}
{{- end }}
{{- if and .Values.tls.enabled .Values.tls.nodeSecret (not .Values.clusterId) }}
  {{- fail (printf "the certificate in tls.nodeSecret needs the DNS name CLUSTER_ID.meridian.internal: set clusterId (to %s, if the release was installed without one)" (include "meridian.id" .)) }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.nodeSecret) }}
{{- $authority := dict }}
{{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" .Release.Name) }}
  {{- $authority = buildCustomCert (get .data "tls.crt") (get .data "tls.key") }}
{{- else }}
  {{- $authority = genCA "Meridian" 3650 }}
{{- end }}
# No pod mounts this one. It outlives the release, as the volumes do.
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ .Release.Name }}-ca
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
{{- $hosts := list (printf "%s.meridian.internal" (include "meridian.id" .)) (printf "*.%s" (include "meridian.domain" .)) "localhost" }}
{{- range include "meridian.clientServices" . | fromJson | keys | sortAlpha }}
  {{- $namespaced := printf "%s.%s" . $.Release.Namespace }}
  {{- $hosts = concat $hosts (list . $namespaced (printf "%s.svc" $namespaced) (printf "%s.%s" . (include "meridian.services" $))) }}
{{- end }}
{{- $days := int .Values.tls.days }}
{{- $node := genSignedCert "node" (list "127.0.0.1") (concat $hosts .Values.tls.hosts) $days $authority }}
{{- range $name, $certificate := dict "node" $node "admin" (genSignedCert "admin" nil nil $days $authority) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
