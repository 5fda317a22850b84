{{- $name := include "holdfast.name" . }}
{{- $namespace := .Release.Namespace }}
{{- /* Upgrades reuse the stored values, or those of the Secret that existingSecret named before.
Helm never deletes these Secrets, because existingSecret may name them, and the volumes need the CA. */}}
{{- /* `helm template` generates new values each time. A Secret's type cannot change, so applying them fails. */}}
{{- $once := "" }}
{{- if include "holdfast.isOffline" . }}{{ $once = print "holdfast/set-existingSecret-to-apply-again-" (randAlphaNum 8) }}{{ end }}
{{- if not .Values.ca.existingSecret }}
{{- $data := (lookup "v1" "Secret" $namespace (print $name "-ca") | default (include "holdfast.mountedSecret" (list . "ca.key") | fromJson)).data }}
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
  annotations: {{- include "holdfast.keep" $ | nindent 4 }}
type: kubernetes.io/tls
immutable: true # another CA would split the cluster
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- if not .Values.app.existingSecret }}
{{- $app := .Values.app }}
{{- $live := lookup "v1" "Secret" $namespace (print $name "-app") }}
{{- $stored := $live | default (include "holdfast.mountedSecret" (list . "app-password") | fromJson) }}
{{- $password := dig "data" "password" "" $stored | b64dec | default (randAlphaNum 32) }}
{{- $escaped := regexReplaceAll "[\\r\\n]+$" $password "" | urlquery | replace "+" "%20" }}
{{- $host := printf "%s-rw.%s.svc" $name $namespace }}
{{- $pods := list }}
{{- /* The cluster may have more members than this revision. Drivers skip a name that does not resolve. */}}
{{- range until (max 3 .Values.replicas | int) }}
{{- $pods = append $pods (printf "%s-%d.%s-pods.%s.svc:5432" $name . $name $namespace) }}
{{- end }}
{{- $login := printf "postgresql://%s:%s@" $app.user $escaped }}
{{- /* Channel binding needs a SCRAM login and a recent driver, so the strings of an earlier chart stay without it. */}}
{{- $binds := or (not $live) (dig "data" "uri" "" $live | b64dec | contains "channel_binding=") }}
{{- range .Values.postgres.hba }}
{{- if and (regexMatch "^\\s*host" .) (not (regexMatch "\\s(scram-sha-256|md5|reject)(\\s|$)" .)) }}{{ $binds = false }}{{ end }}
{{- end }}
{{- $tls := ternary "sslmode=require&channel_binding=require" "sslmode=require" $binds }}
{{- $jdbcTLS := ternary "sslmode=require&channelBinding=require" "sslmode=require" $binds }}
{{- $options := printf "/%s?%s&connect_timeout=2" $app.database $tls }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-app
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations: {{- include "holdfast.keep" $ | nindent 4 }}
type: {{ $live.type | default $once | default "kubernetes.io/basic-auth" }}
data:
  username: {{ b64enc $app.user | quote }}
  password: {{ b64enc $password | quote }}
  dbname: {{ b64enc $app.database | quote }}
  host: {{ b64enc $host }}
  port: {{ b64enc "5432" }}
  uri: {{ print $login $host ":5432" $options "&target_session_attrs=read-write" | b64enc }}
  ro-uri: {{ print $login $name "-ro." $namespace ".svc:" ((.Values.service.ro).port | default 5432 | toString) $options | b64enc }}
  multihost-uri: {{ print $login (join "," $pods) $options "&target_session_attrs=read-write" | b64enc }}
  jdbc-uri: {{ printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&%s&connectTimeout=2&tcpKeepAlive=true&targetServerType=primary&hostRecheckSeconds=1" $host $app.database $app.user $escaped $jdbcTLS | b64enc }}
  node-uri: {{ print $login $host ":5432/" $app.database "?sslmode=no-verify" | b64enc }}
  asyncpg-uri: {{ print $login $host ":5432/" $app.database "?sslmode=require" | b64enc }}
  {{- if (.Values.proxy).enabled }}
  {{- $proxy := printf "%s-proxy.%s.svc" $name $namespace }}
  proxy-host: {{ b64enc $proxy }}
  {{- range $key, $port := dict "proxy-uri" 5432 "proxy-direct-uri" 5433 "proxy-ro-uri" 5434 }}
  {{ $key }}: {{ printf "%s%s:%d/%s?%s" $login $proxy $port $app.database $tls | b64enc }}
  {{- end }}
  proxy-node-uri: {{ print $login $proxy ":5432/" $app.database "?sslmode=no-verify" | b64enc }}
  proxy-asyncpg-uri: {{ print $login $proxy ":5432/" $app.database "?sslmode=require" | b64enc }}
  proxy-jdbc-uri: {{ printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&%s" $proxy $app.database $app.user $escaped $jdbcTLS | b64enc }}
  {{- end }}
{{- end }}

{{- /* The agents always have the proxies' token, so that turning the proxies on restarts no database. */}}
{{- range $kind := list "proxy" "metrics" }}
{{- $own := print $name "-" $kind }}
{{- if not (get $.Values $kind | default dict).existingSecret }}
{{- $live := lookup "v1" "Secret" $namespace $own }}
{{- $stored := $live | default (include "holdfast.mountedSecret" (list $ (print $kind "-token")) | fromJson) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $own }}
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  annotations: {{- include "holdfast.keep" $ | nindent 4 }}
type: {{ $live.type | default $once | default "Opaque" }}
data:
  token: {{ dig "data" "token" (randAlphaNum 32 | b64enc) $stored }}
{{- end }}
{{- end }}

{{- /* Helm deletes a Secret that leaves the release without the annotation. An earlier chart did not set it,
and a Secret that was created again by hand has lost it. One more revision adds it, and changes nothing else. */}}
{{- $generated := lookup "apps/v1" "StatefulSet" $namespace $name | dig "metadata" "annotations" "holdfast/generated" "" | splitList " " }}
{{- range $kind := list "ca" "app" "proxy" "metrics" }}
{{- $live := lookup "v1" "Secret" $namespace (print $name "-" $kind) }}
{{- $annotations := dig "metadata" "annotations" dict $live }}
{{- $ours := and (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) (dig "metadata" "labels" "holdfast/cluster" "" $live) }}
{{- if and $live (get $.Values $kind | default dict).existingSecret (or $ours (has $kind $generated)) (not (hasKey $annotations "helm.sh/resource-policy")) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $kind }}
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  annotations: {{- include "holdfast.keep" $ | nindent 4 }}
{{ pick $live "type" "immutable" "data" | toYaml }}
{{- end }}
{{- end }}
---
# The agents record the latest password and tokens here, and restore them after a rollback.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-rollback
  namespace: {{ quote $namespace }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
