{{/* The template of the database's pods. A change of it restarts them. */}}
{{- define "holdfast.pod" -}}
{{- $name := include "holdfast.name" . -}}
{{- $user := .Values.podSecurityContext.runAsUser -}}
metadata:
  labels: {{- merge (include "holdfast.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
    # Unlike a ConfigMap, an annotation changes pod by pod, so a mistake stops only one.
    holdfast/config: | {{- include "holdfast.config" . | nindent 6 }}
    {{- if $user }}
    # initdb and peer authentication look up the user's name.
    holdfast/passwd: |
      root:x:0:0::/root:/bin/sh
      postgres:x:{{ int64 $user }}:{{ int64 .Values.podSecurityContext.runAsGroup }}::/tmp:/bin/sh
    {{- end }}
spec:
  serviceAccountName: {{ quote $name }}
  enableServiceLinks: false
  terminationGracePeriodSeconds: 120
  securityContext: {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
  {{- if $value }}{{ dict $key $value | toYaml | nindent 2 }}{{ end }}
  {{- end }}
  {{- if .Values.topologyKey }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: {{ quote .Values.topologyKey }}
          labelSelector:
            matchLabels: {{- include "holdfast.selector" . | nindent 14 }}
  {{- end }}
  containers:
    - name: postgres
      image: {{ include "holdfast.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [holdfast, node, pod]
      args:
        - --name=$(POD_NAME)
        - --namespace=$(POD_NAMESPACE)
        - --ip=$(POD_IP)
        - --memory=$(POD_MEMORY)
        - --base-config=/etc/holdfast/values.yaml
        - --ca-dir=/etc/holdfast
        - --app-user={{ .Values.app.user }}
        - --app-database={{ .Values.app.database }}
        - --app-password-file=/etc/holdfast/app-password
        {{- if (.Values.notify).existingSecret }}
        - --notify-dir=/etc/holdfast-notify
        {{- end }}
        {{- if .Values.postgres.initSQL }}
        - --init-sql=/etc/holdfast/init-sql.json
        {{- end }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_MEMORY, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: "1"}}}
        {{- if not (has (.Values.app.existingSecret | default "") (list "" (print (include "holdfast.name" .) "-app"))) }}
        - {name: POD_APP_SECRET, value: {{ quote .Values.app.existingSecret }}}
        {{- end }}
        {{- with .Values.app.locale }}
        - {name: POD_APP_LOCALE, value: {{ quote . }}}
        {{- end }}
        {{- with .Values.app.extensions }}
        - {name: POD_APP_EXTENSIONS, value: {{ join " " . | quote }}}
        {{- end }}
        - {name: HOLDFAST_CONFIG, value: /run/holdfast/node.yaml}
        # For psql through kubectl exec.
        - {name: PGHOST, value: /run/holdfast/agent}
        - {name: PGUSER, value: holdfast}
        - {name: PGDATABASE, value: {{ quote .Values.app.database }}}
        {{- with .Values.s3.existingSecret }}
        - name: AWS_ACCESS_KEY_ID
          valueFrom:
            secretKeyRef: {name: {{ quote . }}, key: {{ quote $.Values.s3.accessKeyIdKey }}}
        - name: AWS_SECRET_ACCESS_KEY
          valueFrom:
            secretKeyRef: {name: {{ quote . }}, key: {{ quote $.Values.s3.secretAccessKeyKey }}}
        {{- end }}
        {{- with .Values.extraEnv }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        - {name: postgres, containerPort: 5432}
        - {name: agent, containerPort: 7400}
        - {name: http, containerPort: 7480}
      livenessProbe:
        httpGet: {path: /live, port: http}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /ready, port: http}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
      resources: {{- toYaml .Values.resources | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/holdfast}
        - {name: run, mountPath: /run/holdfast}
        - {name: shm, mountPath: /dev/shm}
        - {name: tmp, mountPath: /tmp}
        - {name: tmp, mountPath: /var/tmp}
        - {name: config, mountPath: /etc/holdfast, readOnly: true}
        {{- if (.Values.notify).existingSecret }}
        - {name: notify, mountPath: /etc/holdfast-notify, readOnly: true}
        {{- end }}
        {{- if $user }}
        - {name: passwd, mountPath: /etc/passwd, subPath: passwd, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    - {name: run, emptyDir: {medium: Memory}}
    - {name: shm, emptyDir: {medium: Memory}}
    - {name: tmp, emptyDir: {}}
    - name: config
      projected:
        defaultMode: 288 # 0440
        sources:
          - downwardAPI:
              items: [{path: values.yaml, fieldRef: {fieldPath: "metadata.annotations['holdfast/config']"}}]
          - secret:
              name: {{ include "holdfast.secret" (list . "ca") | quote }}
              items: [{key: tls.crt, path: ca.crt}, {key: tls.key, path: ca.key}]
          - secret:
              name: {{ include "holdfast.secret" (list . "app") | quote }}
              items: [{key: password, path: app-password}]
          - secret:
              name: {{ include "holdfast.secret" (list . "metrics") | quote }}
              items: [{key: token, path: metrics-token}]
          - secret:
              name: {{ include "holdfast.secret" (list . "proxy") | quote }}
              items: [{key: token, path: proxy-token}]
          {{- if .Values.postgres.initSQL }}
          - configMap: {name: {{ $name }}-init-sql, optional: true} # a rollback may delete it before this pod
          {{- end }}
          {{- with .Values.postgres.tlsSecret }}
          - secret:
              name: {{ quote . }}
              items: [{key: tls.crt, path: server/tls.crt}, {key: tls.key, path: server/tls.key}, {key: ca.crt, path: server/ca.crt}]
          {{- end }}
    {{- with (.Values.notify).existingSecret }}
    - name: notify # optional, so that the database starts without it and raises an alarm
      secret: {secretName: {{ quote . }}, optional: true, defaultMode: 288}
    {{- end }}
    {{- if $user }}
    - name: passwd
      downwardAPI:
        items: [{path: passwd, fieldRef: {fieldPath: "metadata.annotations['holdfast/passwd']"}}]
    {{- end }}
    {{- with .Values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end -}}
