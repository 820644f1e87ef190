{{- define "meridian.selector" -}}
app.kubernetes.io/name: meridian
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "meridian.labels" -}}
{{ include "meridian.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "meridian.services" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "meridian.domain" -}}
{{ .Release.Name }}-nodes.{{ include "meridian.services" . }}
{{- end }}

{{- define "meridian.router" -}}
{{ .Release.Name }}.{{ include "meridian.services" . }}:7400
{{- end }}

{{/* Not random, so that `helm template` gives the same each time. */}}
{{- define "meridian.id" -}}
{{- $hash := printf "%s/%s" .Release.Namespace .Release.Name | sha256sum }}
{{- .Values.clusterId | default (regexReplaceAll "^(.{8})(.{4})(.{4})(.{4})(.{12}).*" $hash "$1-$2-$3-$4-$5") }}
{{- end }}

{{/* All pools with their defaults, as JSON. A pool's `resources` replace the default as a whole. */}}
{{- define "meridian.pools" -}}
{{- $pools := dict }}
{{- range $name, $own := .Values.pools }}
  {{- /* Helm drops a null only if it hides a default. */}}
  {{- if not $own }}{{ continue }}{{ end }}
  {{- $pool := deepCopy $.Values.poolDefaults }}
  {{- range $key, $value := $own }}{{ $_ := set $pool $key $value }}{{ end }}
  {{- if gt (len (printf "%s-%s" $.Release.Name $name)) 52 }}
    {{- fail (printf "%s-%s is too long for a StatefulSet: shorten it to 52 characters" $.Release.Name $name) }}
  {{- end }}
  {{- $_ := set $pools $name $pool }}
{{- end }}
{{- toJson $pools }}
{{- end }}

{{/* The names of all pods, separated by commas. The first one may create the cluster. */}}
{{- define "meridian.pods" -}}
{{- $pods := list }}
{{- $pools := include "meridian.pools" . | fromJson }}
{{- range $name := concat (list .Values.firstPool) (keys $pools | sortAlpha) | uniq }}
  {{- $pool := get $pools $name }}
  {{- if or (not $pool) (and (eq $name $.Values.firstPool) (eq (int $pool.replicas) 0)) }}
    {{- fail (printf "firstPool is %s, which has no replicas: name another pool" $name) }}
  {{- end }}
  {{- range until (int $pool.replicas) }}{{ $pods = append $pods (printf "%s-%s-%d" $.Release.Name $name .) }}{{ end }}
{{- end }}
{{- join "," $pods }}
{{- end }}

{{/*
The Services for clients by their names, as JSON. If several regions have a role, each also gets a
Service of its own, so that its clients stay in it.
*/}}
{{- define "meridian.clientServices" -}}
{{- $services := dict }}
{{- range $role, $suffix := dict "router" "" "sql" "-sql" }}
  {{- $name := print $.Release.Name $suffix }}
  {{- $_ := set $services $name (dict "role" $role) }}
  {{- $regional := dict }}
  {{- range include "meridian.pools" $ | fromJson }}
    {{- if has $role .roles }}
      {{- $_ := set $regional (printf "%s-in-%s" $name .region) (dict "role" $role "region" .region) }}
    {{- end }}
  {{- end }}
  {{- if gt (len $regional) 1 }}{{ $services = merge $services $regional }}{{ end }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* The template of the configuration of a pool's nodes. Takes the root and the pool. */}}
{{- define "meridian.configuration" -}}
{{- $root := first . }}
{{- $pool := last . -}}
[cluster]
id = {{ include "meridian.id" $root | quote }}
{{- if $root.Values.tls.enabled }}
tls = { mode = "required" }
{{- end }}
{{- if $root.Values.subscriptionSecret }}
subscription_key_file = "/run/secrets/subscription/key"
{{- end }}
{{ $root.Values.configuration }}
[[node]]
region = {{ $pool.region | quote }}
roles = {{ toJson $pool.roles }}
metrics = "0.0.0.0:9400"
{{- if has "sql" $pool.roles }}
postgres = "0.0.0.0:5432"
{{- if ($root.Values.console).enabled }}
console = "0.0.0.0:7480"
console_hosts = {{ toJson ($root.Values.console.hosts | default list) }}
{{- end }}
{{- end }}
{{ $pool.configuration }}
{{- end }}

{{- define "meridian.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "meridian.pod" -}}
automountServiceAccountToken: false
# A release named meridian would get variables that the program takes for its own.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "meridian.adminSecret" -}}
{{ .Values.tls.adminSecret | default (printf "%s-admin" .Release.Name) }}
{{- end }}
