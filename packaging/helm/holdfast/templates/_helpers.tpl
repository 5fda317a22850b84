{{- define "holdfast.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,18}[a-z0-9])?$" $name) -}}
{{- fail (printf "invalid cluster name %q: use at most 20 lower-case letters, digits and hyphens, starting with a letter, as the release name or in fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The agents find each other by these labels. */}}
{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
holdfast/cluster: {{ include "holdfast.name" . | quote }}
{{- end -}}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selector" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Takes (list $ KIND), where KIND is app, ca, metrics or proxy. */}}
{{- define "holdfast.secret" -}}
{{- $root := first . -}}
{{- (get $root.Values (last .) | default dict).existingSecret | default (printf "%s-%s" (include "holdfast.name" $root) (last .)) -}}
{{- end -}}

{{- define "holdfast.image" -}}
{{- $advice := "set image.repository and image.tag to an image that you built from holdfast's Dockerfile" -}}
{{- $tag := required $advice .Values.image.tag -}}
{{- required $advice .Values.image.repository }}:{{ kindIs "string" $tag | ternary $tag (int64 $tag) -}}
{{- end -}}

{{- define "holdfast.podChecksum" -}}
{{- include "holdfast.pod" . | fromYaml | toJson | sha256sum -}}
{{- end -}}

{{/* Takes a quantity such as 1.5Gi. The API server stores that as 1536Mi. */}}
{{- define "holdfast.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 -}}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | printf "%.0f" -}}
{{- end -}}

{{/* Not empty if the cluster has backups. */}}
{{- define "holdfast.hasArchive" -}}
{{- if ne ((.Values.archive).url | default "none") "none" }}archive{{ end -}}
{{- end -}}

{{/* The mode and k of a bootstrap, as JSON. A later value reaches the agents through the -rw Service. */}}
{{- define "holdfast.firstReplication" -}}
{{- $first := dict -}}
{{- with include "holdfast.liveConfig" . | fromYaml -}}
{{- $first = pick . "mode" "k" -}}
{{- else -}}
{{- range $key, $value := pick .Values "mode" "k" }}{{ if $value }}{{ $_ := set $first $key $value }}{{ end }}{{ end -}}
{{- /* The first pod chooses the default by the three pods that bootstrap. With k = 2, it is the fourth that counts. */ -}}
{{- if and (not .Values.mode) (not .Values.fromArchive) (eq (int .Values.k) 2) (ge (int .Values.replicas) 4) }}{{ $_ := set $first "mode" "required" }}{{ end -}}
{{- end -}}
{{- toJson $first -}}
{{- end -}}

{{/* Each pod adds cluster, node, listen and members. */}}
{{- define "holdfast.config" -}}
state: /var/lib/holdfast/state
run: /run/holdfast/agent
identity: /run/holdfast/identity
{{ merge (pick .Values "profile" "timing") (include "holdfast.firstReplication" . | fromJson) | toYaml }}
{{- with .Values.replay }}
replay: {{ toJson . }}
{{- end }}
http:
  listen: 0.0.0.0:7480
  token: /etc/holdfast/metrics-token
postgres:
  data: /var/lib/holdfast/data
  {{- pick .Values.postgres "settings" "hba" "slot_cap" | toYaml | nindent 2 }}
  {{- if .Values.postgres.tlsSecret }}
  tls:
    cert: /etc/holdfast/server/tls.crt
    key: /etc/holdfast/server/tls.key
    ca: /etc/holdfast/server/ca.crt
  {{- end }}
{{- with and (include "holdfast.hasArchive" .) .Values.archive }}
{{- /* A new cluster verifies its backups. One that runs without verify_every stays as it is. */}}
{{- $running := include "holdfast.liveConfig" $ | fromYaml }}
{{- $unchanged := and $running.archive (not (dig "archive" "verify_every" "" $running)) }}
{{- $encrypted := and .age_recipients (not .age_identity_file) }}
{{- $archive := deepCopy . }}
{{- if not (or $unchanged $encrypted (hasKey . "verify_every")) }}{{ $_ := set $archive "verify_every" "7d" }}{{ end }}
{{- /* The same goes for incremental backups. */}}
{{- $allFull := and $running.archive (not (dig "archive" "full_every" "" $running)) }}
{{- if not (or $allFull (hasKey . "full_every")) }}{{ $_ := set $archive "full_every" "7d" }}{{ end }}
archive: {{- toYaml $archive | nindent 2 }}
{{- end }}
{{- with .Values.fromArchive }}
from_archive: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Annotations that keep Helm, Argo CD and Flux from deleting an object that has left the release. */}}
{{- define "holdfast.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}
