{{- $name := include "holdfast.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-pods
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: postgres, port: 5432}
    - {name: agent, port: 7400}
    - {name: http, port: 7480}
{{- $rw := .Values.service }}
{{- $ro := deepCopy ($rw.ro | default dict) }}
{{- /* Earlier charts gave both Services the same type. An upgrade keeps that address. */}}
{{- $old := lookup "v1" "Service" .Release.Namespace (print $name "-ro") | dig "spec" "type" "" }}
{{- if and (not $ro.type) (eq $old $rw.type) (ne $old "ClusterIP") }}
{{- $ro = merge $ro (pick $rw "type" "annotations") }}
{{- end }}
{{- range $suffix, $service := dict "rw" $rw "ro" $ro }}
{{- $annotations := deepCopy ($service.annotations | default dict) }}
{{- /* An empty first pod reads this. In the pod's template, it would restart the pod when the cluster grows. */}}
{{- if and (eq $suffix "rw") (eq (int $.Values.replicas) 1) }}{{ $_ := set $annotations "holdfast/single" "true" }}{{ end }}
{{- /* The primary applies these when they change. */}}
{{- range $key, $value := pick $.Values "mode" "k" }}
{{- if and (eq $suffix "rw") $value }}{{ $_ := set $annotations (print "holdfast/" $key) (toString $value) }}{{ end }}
{{- end }}
---
# No selector: the primary writes the EndpointSlice, without waiting for a kubelet or a controller.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $suffix }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  ports:
    - {name: postgres, port: {{ $service.port | default 5432 }}}
{{- end }}
