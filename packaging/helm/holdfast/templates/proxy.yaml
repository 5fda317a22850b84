{{- if (.Values.proxy).enabled }}
{{- $name := include "holdfast.name" . }}
{{- $proxy := .Values.proxy }}
{{- /* These labels must not match holdfast.selector. */}}
{{- $selector := dict "app.kubernetes.io/name" "holdfast-proxy" "holdfast/cluster" $name }}
{{- $labels := merge (deepCopy $selector) (include "holdfast.labels" . | fromYaml) }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-proxy
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
  annotations: {{- toYaml (($proxy.service).annotations | default dict) | nindent 4 }}
spec:
  type: {{ ($proxy.service).type | default "ClusterIP" }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: postgres, port: 5432, targetPort: 6432}
    - {name: direct, port: 5433, targetPort: {{ $proxy.pool | ternary 6433 6432 }}}
    - {name: read, port: 5434, targetPort: 6434}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-proxy
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-proxy
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  replicas: {{ $proxy.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  # A new pod ends its predecessor's connections, so this template depends on few of the database's values.
  template:
    metadata:
      labels: {{- merge (deepCopy $labels) $proxy.podLabels | toYaml | nindent 8 }}
      annotations:
        holdfast/config: |
          cluster: {{ quote $name }}
          agents:
          {{- range until 3 }}
            - {{ $name }}-{{ . }}.{{ $name }}-pods.{{ $.Release.Namespace }}.svc:7400
          {{- end }}
          token_file: /etc/holdfast/token
          ca_file: /etc/holdfast/ca.crt
          listen: "0.0.0.0:6432"
          read_listen: "0.0.0.0:6434"
          {{- if $proxy.pool }}
          direct_listen: "0.0.0.0:6433"
          pool: true
          {{- if $proxy.poolSize }}
          pool_size: {{ $proxy.poolSize }}
          {{- end }}
          {{- if eq ($proxy.poolSessions | default "isolated") "shared" }}
          pool_sessions: shared
          {{- end }}
          {{- end }}
          http: {listen: "0.0.0.0:7481", token: /etc/holdfast/metrics-token}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := merge (pick .Values "imagePullSecrets" "priorityClassName") (pick $proxy "nodeSelector" "tolerations") }}
      {{- if $value }}{{ dict $key $value | toYaml | nindent 6 }}{{ end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- toYaml $selector | nindent 14 }}
      containers:
        - name: proxy
          image: {{ $proxy.image | default (include "holdfast.image" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [holdfast, proxy, --config=/etc/holdfast/proxy.yaml, --state=/tmp]
          ports:
            - {name: postgres, containerPort: 6432}
            - {name: http, containerPort: 7481}
          livenessProbe:
            httpGet: {path: /live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: {exec: {command: [sleep, "3"]}} # until the Service has dropped the pod
          resources: {{- toYaml $proxy.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/holdfast, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
        - name: config
          projected:
            defaultMode: 288 # 0440
            sources:
              - downwardAPI:
                  items: [{path: proxy.yaml, fieldRef: {fieldPath: "metadata.annotations['holdfast/config']"}}]
              - secret: # never the CA's key
                  name: {{ include "holdfast.secret" (list . "ca") | quote }}
                  items: [{key: tls.crt, path: ca.crt}]
              - secret:
                  name: {{ include "holdfast.secret" (list . "proxy") | quote }}
                  items: [{key: token, path: token}]
              - secret:
                  name: {{ include "holdfast.secret" (list . "metrics") | quote }}
                  items: [{key: token, path: metrics-token}]
{{- end }}
