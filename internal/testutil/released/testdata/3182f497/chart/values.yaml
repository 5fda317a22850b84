# docs/kubernetes.md explains the procedures.

# Names the cluster and its objects: at most 20 characters. Default: the release name.
fullnameOverride: ""

# Required. Build the image from the repository's Dockerfile.
image:
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# 1, or from 3 to 9. One has no failover; raise it later without downtime.
# Run `holdfast cluster leave` before you lower it.
replicas: 3

# The chart refuses to restart pods while the cluster has none to spare. This overrides that.
upgradeWhileDegraded: false

# Each commit waits for k standbys. Without them, "required" blocks commits, and "preferred"
# degrades to asynchronous. A new cluster has k = 1, and is required if replicas is at least k + 2.
# An upgrade applies a value that you have changed. "" and 0 leave the cluster as it is.
mode: ""
k: 0

# As in node.yaml; see docs/reference/configuration.md.
profile: default
timing: {}
replay: {}

# To change these after the installation, see "Larger volumes" in docs/kubernetes.md.
storage:
  className: "" # required, such as local-path
  size: 10Gi

# The memory request sizes shared_buffers and related settings.
# Avoid a CPU limit: a throttled primary looks like a failed one.
resources:
  requests:
    cpu: 250m
    memory: 1Gi

postgres:
  settings: {}
  hba:
    - hostssl all all all scram-sha-256
  slot_cap: 4GB # keep it well below storage.size
  tlsSecret: "" # your own server certificate: a Secret with tls.crt, tls.key and ca.crt
  # SQL that runs once as the superuser when the cluster is created. Each item is one transaction
  # in app.database, or {database: NAME, sql: SQL}. Begin with "SET ROLE app;" to create its tables.
  initSQL: []

# The primary creates this role and database, and sets the password from the Secret.
app:
  user: app
  database: app
  locale: "" # how a new database sorts text, such as de-DE, or C for code points; the default is en-US
  extensions: [] # created in advance, also in the databases that the role creates, such as [vector]; the image must have them
  existingSecret: "" # with the key "password"

# The CA with which the agents authenticate each other.
ca:
  existingSecret: "" # with tls.crt and an ECDSA tls.key

# The archive section of node.yaml, such as {url: "s3://backups/pg", endpoint: "https://..."}.
# An installation needs it, or {url: none} for a cluster without backups.
# A new cluster gets full_every: 7d and verify_every: 7d, unless you set those keys.
archive: {}
# The from_archive section of node.yaml: a new cluster restores it.
fromArchive: {}
# Credentials for both.
s3:
  existingSecret: ""
  accessKeyIdKey: AWS_ACCESS_KEY_ID
  secretAccessKeyKey: AWS_SECRET_ACCESS_KEY

# Whom to tell of alarms; see docs/notifications.md.
notify:
  existingSecret: "" # with the keys "webhook" and "ping", or a notify section in "notify.yaml"

# Proxies behind the Service NAME-proxy; see docs/cluster/proxy.md.
proxy:
  enabled: false
  replicas: 2
  pool: false # keep sessions through switchovers
  poolSize: 0 # most server connections per proxy, role and database; 0: a share of max_connections
  poolSessions: isolated # or shared: faster, but one client's settings reach others
  # REPOSITORY:TAG, built with `--target proxy`. Default: the database's image, so that an
  # upgrade of the database also replaces the proxies and ends their connections.
  image: ""
  existingSecret: "" # with the key "token", of at least 16 characters
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
  nodeSelector: {}
  tolerations: []
  podLabels: {}
  service:
    type: ClusterIP
    annotations: {}

metrics:
  existingSecret: "" # with the key "token", of at least 16 characters
  podMonitor: # needs the Prometheus Operator
    enabled: false
    labels: {}

# The -rw Service.
service:
  type: ClusterIP
  annotations: {}
  # The -ro Service. On k3s, two LoadBalancers need different ports.
  ro:
    type: "" # ClusterIP; a Service that already has service.type keeps it
    port: 5432
    annotations: {}

serviceAccount:
  annotations: {}

# No two pods share a value of this node label. "" allows it, which suits only a trial.
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# The user need not exist in the image. It cannot change after the installation.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# For the files that archive and fromArchive name, such as ca_file and age_identity_file.
extraVolumes: []
extraVolumeMounts: []
extraEnv: []
