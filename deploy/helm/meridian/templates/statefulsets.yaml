{{- range $name, $pool := include "meridian.pools" . | fromJson }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
spec:
  replicas: {{ int $pool.replicas }}
  serviceName: {{ $.Release.Name }}-nodes
  # After a stop of all pods, none is ready before a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  {{- if $pool.paused }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ int $pool.replicas }}}}
  {{- end }}
  selector:
    matchLabels:
      {{- include "meridian.selector" $ | nindent 6 }}
      # Also makes Kubernetes refuse a change of the region.
      meridian/region: {{ $pool.region | quote }}
      meridian/pool: {{ $name | quote }}
  template:
    metadata:
      labels:
        {{- include "meridian.selector" $ | nindent 8 }}
        meridian/region: {{ $pool.region | quote }}
        meridian/pool: {{ $name | quote }}
        {{- range $pool.roles }}
        meridian/{{ . }}: "true"
        {{- end }}
      annotations:
        meridian/configuration: {{ include "meridian.configuration" (list $ $pool) | sha256sum | quote }}
        {{- with $.Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "meridian.pod" $ | nindent 6 }}
      # A node takes up to 25 s to hand over its work.
      terminationGracePeriodSeconds: 30
      nodeSelector: {{ toJson $pool.nodeSelector }}
      tolerations: {{ toJson $pool.tolerations }}
      affinity:
        podAntiAffinity:
          {{- $labels := set (include "meridian.selector" $ | fromYaml) "meridian/pool" $name }}
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
          {{- if eq $pool.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      initContainers:
        - name: prepare
          {{- include "meridian.container" $ | nindent 10 }}
          args:
            - statefulset
            - prepare
            - --pod=$(POD)
            - --pods=$(PODS)
            - --domain={{ include "meridian.domain" $ }}
            - --router={{ include "meridian.router" $ }}
            - --template=/etc/meridian/{{ $name }}.toml
            - --dir=/var/lib/meridian
            {{- if $.Values.tls.enabled }}
            - --node-secret=/run/secrets/node
            - --admin-secret=/run/secrets/admin
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PODS, valueFrom: {configMapKeyRef: {name: {{ $.Release.Name | quote }}, key: pods}}}
          resources: {{ toJson $pool.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/meridian}
            - {name: templates, mountPath: /etc/meridian, readOnly: true}
            {{- if $.Values.tls.enabled }}
            - {name: node, mountPath: /run/secrets/node, readOnly: true}
            - {name: admin, mountPath: /run/secrets/admin, readOnly: true}
            {{- end }}
      containers:
        - name: meridian
          {{- include "meridian.container" $ | nindent 10 }}
          args: [serve, "--listen=0.0.0.0:7400", "--join={{ include "meridian.router" $ }}"]
          env:
            - {name: MERIDIAN_CONFIG, value: /var/lib/meridian/node/cluster.toml}
            - {name: MERIDIAN_LOG, value: {{ $.Values.log | quote }}}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: metrics, containerPort: 9400}
            {{- if has "sql" $pool.roles }}
            - {name: postgres, containerPort: 5432}
            {{- if ($.Values.console).enabled }}
            - {name: console, containerPort: 7480}
            {{- end }}
            {{- end }}
          # A node listens only when it has joined and recovered its log. A restart speeds up neither.
          startupProbe:
            grpc: {port: 7400, service: live}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            grpc: {port: 7400, service: live}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            grpc: {port: 7400, service: ready}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson $pool.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/meridian}
            {{- if $.Values.tls.enabled }}
            - {name: node, mountPath: /run/secrets/node, readOnly: true}
            {{- end }}
            {{- if and $.Values.subscriptionSecret (has "sql" $pool.roles) }}
            - {name: subscription, mountPath: /run/secrets/subscription, readOnly: true}
            {{- end }}
      volumes:
        {{- if and $.Values.subscriptionSecret (has "sql" $pool.roles) }}
        - name: subscription
          secret: {secretName: {{ $.Values.subscriptionSecret | quote }}, defaultMode: 288}
        {{- end }}
        - {name: templates, configMap: {name: {{ $.Release.Name | quote }}}}
        {{- if $.Values.tls.enabled }}
        - name: node
          secret: {secretName: {{ $.Values.tls.nodeSecret | default (printf "%s-node" $.Release.Name) | quote }}, defaultMode: 288}
        - name: admin
          secret: {secretName: {{ include "meridian.adminSecret" $ | quote }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $pool.volumeSize | quote }}}}
        {{- with $pool.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
