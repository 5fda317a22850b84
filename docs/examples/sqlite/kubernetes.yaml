# One application with automatic failover. See docs/sqlite-failover.md for the Secret "shop".
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop}
spec:
  serviceName: shop
  replicas: 2
  # Only the primary is ever Ready, so Kubernetes must not wait for a standby.
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: shop}}}
      containers:
        - name: shop
          image: example.com/shop:1 # built with the Dockerfile beside this file
          args: [s3://backups/shop, --exec, /server, --listen, ":7481", --peer-address, "$(POD_IP):7481", --token-file, /etc/holdfast/token,
            --endpoint, "https://s3.example.com", --credentials-file, /etc/holdfast/s3-credentials]
          env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          readinessProbe:
            httpGet: {path: /primary, port: 7481}
            periodSeconds: 1
            failureThreshold: 1
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/holdfast}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: secrets, secret: {secretName: shop}}
