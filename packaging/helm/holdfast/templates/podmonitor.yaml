{{- if .Values.metrics.podMonitor.enabled }}
{{- $name := include "holdfast.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
    {{- with .Values.metrics.podMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  jobLabel: app.kubernetes.io/name # the alert rules expect job="holdfast" and job="holdfast-proxy"
  selector:
    matchLabels: {holdfast/cluster: {{ quote $name }}}
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [holdfast, holdfast-proxy]}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      honorLabels: true
      authorization:
        credentials: {name: {{ include "holdfast.secret" (list . "metrics") | quote }}, key: token}
{{- end }}
