{{- $name := include "holdfast.name" . }}
{{- $namespace := .Release.Namespace }}
{{- /* Upgrades reuse the stored values. The CA and the password outlive the release, like the volumes. */}}
{{- if not .Values.ca.existingSecret }}
{{- $data := (lookup "v1" "Secret" $namespace (print $name "-ca")).data }}
{{- if not $data }}
{{- $ca := genCAWithKey (print $name " agent authority") 3650 (genPrivateKey "ecdsa") }}
{{- $data = dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
# `helm template` generates a new CA each time. Applying it must fail, or it would split the cluster.
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- if not .Values.app.existingSecret }}
{{- $app := .Values.app }}
{{- $password := lookup "v1" "Secret" $namespace (print $name "-app") | dig "data" "password" "" | b64dec | default (randAlphaNum 32) }}
{{- $escaped := urlquery $password | replace "+" "%20" }}
{{- $host := printf "%s-rw.%s.svc" $name $namespace }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d.%s-pods.%s.svc:5432" $name . $name $namespace) }}
{{- end }}
{{- $login := printf "postgresql://%s:%s@" $app.user $escaped }}
{{- $options := printf "/%s?sslmode=require&connect_timeout=2" $app.database }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-app
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/basic-auth
data:
  username: {{ b64enc $app.user | quote }}
  password: {{ b64enc $password | quote }}
  dbname: {{ b64enc $app.database | quote }}
  host: {{ b64enc $host }}
  port: {{ b64enc "5432" }}
  uri: {{ print $login $host ":5432" $options "&target_session_attrs=read-write" | b64enc }}
  ro-uri: {{ print $login $name "-ro." $namespace ".svc:" ((.Values.service.ro).port | default 5432 | toString) $options | b64enc }}
  multihost-uri: {{ print $login (join "," $pods) $options "&target_session_attrs=read-write" | b64enc }}
  jdbc-uri: {{ printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&sslmode=require&connectTimeout=2&tcpKeepAlive=true&targetServerType=primary&hostRecheckSeconds=1" $host $app.database $app.user $escaped | b64enc }}
  {{- if (.Values.proxy).enabled }}
  {{- $proxy := printf "%s-proxy.%s.svc" $name $namespace }}
  proxy-host: {{ b64enc $proxy }}
  {{- range $key, $port := dict "proxy-uri" 5432 "proxy-direct-uri" 5433 "proxy-ro-uri" 5434 }}
  {{ $key }}: {{ printf "%s%s:%d/%s?sslmode=require" $login $proxy $port $app.database | b64enc }}
  {{- end }}
  proxy-jdbc-uri: {{ printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&sslmode=require" $proxy $app.database $app.user $escaped | b64enc }}
  {{- end }}
{{- end }}

{{- /* The agents always have this token, so that turning the proxies on restarts no database. */}}
{{- if not (.Values.proxy).existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-proxy
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
data:
  token: {{ lookup "v1" "Secret" $namespace (print $name "-proxy") | dig "data" "token" (randAlphaNum 32 | b64enc) }}
{{- end }}

{{- if not .Values.metrics.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-metrics
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
data:
  token: {{ lookup "v1" "Secret" $namespace (print $name "-metrics") | dig "data" "token" (randAlphaNum 32 | b64enc) }}
{{- end }}
