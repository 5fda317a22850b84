{{- /* This file renders nothing. It refuses values, and upgrades that would harm the running cluster. */}}
{{- $name := include "holdfast.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $kubectl := print "kubectl -n " $namespace }}
{{- $replicas := int .Values.replicas }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $liveReplicas := dig "spec" "replicas" 0 $set | int }}

{{- if eq $replicas 2 }}
{{- fail "replicas: two members stop when either fails; use 1, or 3 and more" }}
{{- end }}
{{- if and (eq .Values.mode "required") (eq $replicas 1) }}
{{- fail "mode: required blocks every commit without a standby; with replicas: 1, use preferred" }}
{{- end }}
{{- if and .Release.IsInstall (not (.Values.archive).url) }}
{{- fail "archive.url: a cluster needs an archive for its backups; set it to s3://bucket/prefix. To run without backups, set it to none" }}
{{- end }}

{{- /* A pod that has left the cluster is not ready. */}}
{{- range untilStep $replicas $liveReplicas 1 }}
{{- if include "holdfast.isReady" (list $ .) }}
{{- fail (printf "replicas: %d has no pod for the member %s-%d; set replicas to %d, or first run `holdfast cluster leave` for every pod from %s-%d on" $replicas $name . $liveReplicas $name $replicas) }}
{{- end }}
{{- end }}

{{- /* A rollout begins with the last pod, and waits until that is ready. */}}
{{- $members := min $replicas $liveReplicas | int }}
{{- $restarts := ne (dig "metadata" "annotations" "holdfast/pod-checksum" "" $set) (include "holdfast.podChecksum" .) }}
{{- if and $restarts (ge $members 3) (not .Values.upgradeWhileDegraded) (include "holdfast.isReady" (list . (sub $members 1))) }}
{{- $down := list }}
{{- range until $members }}
{{- if not (include "holdfast.isReady" (list $ .)) }}{{ $down = append $down (printf "%s-%d" $name .) }}{{ end }}
{{- end }}
{{- if eq (sub $members (len $down)) (add1 (div $members 2)) }}
{{- fail (printf "%s is not ready, and this upgrade would restart another pod, which leaves no majority. Wait until every pod is ready. If this upgrade is the fix, add --set upgradeWhileDegraded=true" (join " and " $down)) }}
{{- end }}
{{- end }}

{{- range dig "spec" "volumeClaimTemplates" list $set }}
{{- $size := .spec.resources.requests.storage | toString }}
{{- if or (ne .spec.storageClassName $.Values.storage.className) (ne (include "holdfast.bytes" $size) (include "holdfast.bytes" $.Values.storage.size)) }}
{{- fail (printf "storage: the StatefulSet has %s of %s, which Kubernetes cannot change. Run `%s delete statefulset %s --cascade=orphan`, which keeps the pods running, and repeat this upgrade. Then change the volumes one at a time; see \"Larger volumes\" in docs/kubernetes.md" $size .spec.storageClassName $kubectl $name) }}
{{- end }}
{{- end }}

{{- if include "holdfast.livePod" . | fromJson }}
{{- $caName := include "holdfast.secret" (list . "ca") }}
{{- $mounted := include "holdfast.mountedSecret" (list . "ca.key") | fromJson | dig "data" "tls.key" "" }}
{{- $named := lookup "v1" "Secret" $namespace $caName | dig "data" "tls.key" "" }}
{{- if and $mounted $named (ne (b64dec $mounted | trim) (b64dec $named | trim)) }}
{{- fail (printf "ca: the Secret %s has another CA than the running pods, so a restarted pod could not reach them. Name the Secret with their CA in ca.existingSecret" $caName) }}
{{- else if and .Release.IsUpgrade (not (or $mounted $named)) }}
{{- fail (printf "ca: the Secret with the cluster's CA is missing, and a new CA would split the cluster. Copy ca.crt and ca.key from /etc/holdfast in a running pod, and run `%s create secret tls %s --cert ca.crt --key ca.key`" $kubectl $caName) }}
{{- end }}
{{- else if and .Release.IsUpgrade .Chart.IsRoot }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (hasKey $labels "holdfast/cluster") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- fail (printf "fullnameOverride: this release's cluster is named %s, and another name would replace it with an empty one. Set fullnameOverride to %s" .metadata.name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
