# A cluster with no finding, as `kubectl get -o yaml` would show it on 2026-03-10.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-path
  annotations: {storageclass.kubernetes.io/is-default-class: "false"}
provisioner: rancher.io/local-path
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: hcloud-volumes
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: csi.hetzner.cloud
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: drbd}
provisioner: linstor.csi.linbit.com
volumeBindingMode: WaitForFirstConsumer
parameters:
  csi.storage.k8s.io/fstype: ext4
  linstor.csi.linbit.com/placementCount: "2"
  allowremotevolumeaccess: "false"
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: orders, namespace: shop}
spec:
  instances: 3
  failoverDelay: 0
  storage: {size: 10Gi, storageClass: local-path}
  postgresql:
    parameters: {work_mem: 8MB}
    synchronous: {method: any, number: 1, dataDurability: preferred}
  plugins:
    - {name: barman-cloud.cloudnative-pg.io, isWALArchiver: true, parameters: {barmanObjectName: offsite}}
status:
  currentPrimary: orders-1
  readyInstances: 3
  conditions:
    - {type: ContinuousArchiving, status: "True"}
    - {type: LastBackupSucceeded, status: "False", reason: BackupStarted}
---
apiVersion: v1
kind: List
items:
  - apiVersion: barmancloud.cnpg.io/v1
    kind: ObjectStore
    metadata: {name: offsite, namespace: shop}
    spec:
      configuration: {endpointURL: "https://hel1.your-objectstorage.com", destinationPath: "s3://backups/"}
  - apiVersion: postgresql.cnpg.io/v1
    kind: ScheduledBackup
    metadata: {name: nightly, namespace: shop}
    spec: {cluster: {name: orders}, schedule: "0 0 2 * * *", method: plugin, pluginConfiguration: {name: barman-cloud.cloudnative-pg.io}}
  - apiVersion: postgresql.cnpg.io/v1
    kind: Backup
    metadata: {name: nightly-1, namespace: shop, creationTimestamp: "2026-03-10T02:00:00Z"}
    spec: {cluster: {name: orders}}
    status: {phase: completed, stoppedAt: "2026-03-10T02:03:00Z"}
  - apiVersion: snapshot.storage.k8s.io/v1
    kind: VolumeSnapshotClass
    metadata: {name: snapshots}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: uploads, namespace: shop}
    spec: {storageClassName: hcloud-volumes}
  - apiVersion: v1
    kind: Node
    metadata: {name: a, labels: {topology.kubernetes.io/region: fsn1}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: cnpg, namespace: cnpg-system, labels: {app.kubernetes.io/name: cloudnative-pg}}
    spec:
      replicas: 1
      template: {spec: {containers: [{image: "cloudnative-pg:1.29.1"}]}}
  - apiVersion: cluster.x-k8s.io/v1beta1
    kind: Cluster
    metadata: {name: not-a-database}
---
apiVersion: v1
kind: PodList
items:
  - metadata: {name: orders-1, namespace: shop, labels: &instance {cnpg.io/cluster: orders, cnpg.io/podRole: instance}}
    spec: {nodeName: a}
  - metadata: {name: orders-2, namespace: shop, labels: *instance}
    spec: {nodeName: b}
  - metadata: {name: orders-3, namespace: shop, labels: *instance}
    spec: {nodeName: c}
  - metadata: {name: cnpg-1, namespace: cnpg-system, labels: {app.kubernetes.io/name: cloudnative-pg}}
    spec: {nodeName: d}
