package kubeaudit

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

var (
	//go:embed testdata/postgres.yaml
	soundPostgres string
	//go:embed testdata/litestream.yaml
	soundLitestream string
)

const (
	bitnamiRelease = `{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: db}, spec: {
  chart: {spec: {chart: postgresql, sourceRef: {name: bitnami}}}, values: {backup: {enabled: true}, primary: {persistence: {storageClass: gp3}}}}}`
	argoApplication = `{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: app}, spec: {source: {
  repoURL: "https://charts.example", chart: shop, helm: {values: "postgresql: {enabled: true}"}}}}`
	crunchyCluster = `{apiVersion: postgres-operator.crunchydata.com/v1, kind: PostgresCluster, metadata: {name: db}, spec: {
  instances: [{replicas: 3, dataVolumeClaimSpec: {storageClassName: local-path}}], patroni: {dynamicConfiguration: {synchronous_mode: true}},
  backups: {pgbackrest: {repos: [{s3: {endpoint: s3.example.com}}]}}}}`
	holdfastValues = "mode: preferred\nstorage: {className: local-path}\narchive: {url: 's3://backups'}\n"
	defaultVolumes = `{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: csi.hetzner.cloud,
  metadata: {name: hcloud-volumes, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}`
)

// listed has + for each checked database, and - for each other.
func listed(r *audit.Report) (marks string) {
	for _, d := range r.Databases {
		marks += map[bool]string{true: "+", false: "-"}[d.Checked]
	}
	return marks
}

// expect also holds the report against what is true of every report.
func expect(t *testing.T, name any, r *audit.Report, databases, findings, says string) {
	t.Helper()
	text := strings.Join(strings.Fields(r.Text()), " ")
	if listed(r) != databases || checks(r) != findings || !strings.Contains(text, says) {
		t.Errorf("%q: want %q, %q and %q:\n%s", name, databases, findings, says, r.Text())
	}
	counted := fmt.Sprintf("Not checked: %d of %d database", strings.Count(databases, "-"), len(databases))
	if r.Undecided != (databases != "" && !strings.Contains(databases, "+")) || strings.Contains(databases, "-") != strings.Contains(r.Summary, counted) {
		t.Errorf("%q: undecided is %v:\n%s", name, r.Undecided, r.Text())
	}
	if data, _ := json.Marshal(r); strings.Contains(string(data), "hunter2") {
		t.Errorf("%q: a password is in the report: %s", name, data)
	}
}

type variant struct {
	databases, findings, says string
	edits                     []string
}

func checkVariants(t *testing.T, fixture string, variants []variant) {
	t.Helper()
	for _, v := range variants {
		expect(t, v.edits, checkText(t, edited(t, fixture, v.edits...)), v.databases, v.findings, v.says)
	}
}

func TestPlainPostgres(t *testing.T) {
	const (
		claim, mounted, image = "persistentVolumeClaim: {claimName: pgdata}", "/var/lib/postgresql/data}", "image: postgres:17.2"
		password, target      = "{name: POSTGRES_PASSWORD, value: hunter2}", "{name: TARGET, value: orders}"
		job, last             = "kind: CronJob", "apiVersion: v1\nkind: Pod"
	)
	with := func(object string) []string { return []string{job, "kind: Job", last, object + "\n---\n" + last} }
	ownVolumes := []string{"replicas: 1", "replicas: 3\n  volumeClaimTemplates: [{metadata: {name: data}, spec: {storageClassName: local-path}}]",
		"\n        - {name: metrics, image: prometheuscommunity/postgres-exporter}", ""}
	checkVariants(t, soundPostgres, []variant{
		{"+", "", "checked Deployment shop/pg (Postgres)", nil},
		{"+", "!ephemeral-storage", "an emptyDir", []string{claim, "emptyDir: {}"}},
		{"+", "!ephemeral-storage", "", []string{claim, "ephemeral: {}"}},
		{"+", "!ephemeral-storage", "no volume is mounted at /var/lib/postgresql/data", []string{mounted, "/data}"}},
		{"+", "!ephemeral-storage", "/var/lib/postgresql/18/docker", []string{image, "image: postgres:18-alpine"}},
		{"+", "!ephemeral-storage", "a temporary volume", []string{mounted, "/var/lib/postgresql}"}},
		{"+", "!ephemeral-storage", "a temporary volume", []string{mounted, "/var/lib/postgresql/}", image, "image: pgvector/pgvector:pg16"}},
		{"+", "", "", []string{mounted, "/var/lib/postgresql}", password, "{name: PGDATA, value: /var/lib/postgresql/pgdata}"}},
		{"+", "!ephemeral-storage", "/bitnami/postgresql/data", []string{image, "image: bitnami/postgresql:16"}},
		{"+", "", "", []string{image, "image: bitnami/postgresql:16", mounted, "/bitnami/postgresql}"}},
		{"+", "!unsafe-parameter", "fsync is off", []string{image, image + "\n          args: [-c, fsync=off, -c, synchronous_commit=on]"}},
		{"+", "", "", []string{image, "image: postgres:18-alpine", mounted, "/var/lib/postgresql}"}},
		{"+", "", "", []string{mounted, "/data}", password, "{name: PGDATA, value: /data/pg}"}},
		{"+", "", "", []string{mounted, "/data}", image, image + "\n          args: [postgres, -D, /data]"}},
		{"+", "", "which of its volumes holds PGDATA", []string{mounted, "/data}", image, image + "\n          envFrom: [{secretRef: {name: s}}]"}},
		{"+", "!ephemeral-storage", "", []string{claim, "emptyDir: {}", image, "image: registry.example/shop/orders-db"}},
		{"+", "!ephemeral-storage", "", []string{claim, "emptyDir: {}", image, image + "\n          command: [sh, -c, 'sleep 1; exec postgres -c x=1']"}},
		{"+", "!single-instance-local", "a hostPath", []string{claim, "hostPath: {path: /srv}"}},
		{"+", "!single-instance-local", "topolvm", []string{"hcloud-volumes", "topolvm"}},
		{"+", "!single-instance-local", "(manual)", []string{"hcloud-volumes}", "manual}\n---\n{apiVersion: v1, kind: PersistentVolume, spec: {storageClassName: manual, hostPath: {}}}"}},
		{"+", "!several-writers", "", []string{"replicas: 1", "replicas: 2"}},
		{"+", "!single-instance-local unreplicated-pods", "separate databases", ownVolumes},
		{"+", "", "how many pods hold the data", append([]string{image, image + "\n          command: [sh, -c, 'clone; exec postgres']"}, ownVolumes...)},
		{"+", "rolling-update", `"type":"Recreate"`, []string{"strategy: {type: Recreate}", ""}},
		{"+", "", "", []string{"{type: Recreate}", "{rollingUpdate: {maxSurge: 0}}"}},
		{"+", "", "Rollout shop/pg", []string{"apps/v1\nkind: Deployment\nmetadata: {name: pg", "argoproj.io/v1alpha1\nkind: Rollout\nmetadata: {name: pg"}},
		{"-", "", "scaled to zero", []string{"replicas: 1", "replicas: 0"}},
		{"", "", "no Postgres or SQLite database was seen", []string{image, image + "\n          command: [psql]"}},
		{"", "", "only Postgres and SQLite are checked", []string{image, "image: mariadb", mounted, "/var/lib/mysql}"}},

		{"+", "!no-backup", "", []string{job, "kind: Job"}},
		{"+", "!no-backup", "", []string{`schedule: "0 2 * * *"`, "suspend: true"}},
		{"+", "!no-backup", "", []string{target, "{name: TARGET, value: other}"}},
		{"+", "!no-backup", "", []string{"-U postgres |", "--schema-only |"}},
		{"+", "", "Age and result of backups", []string{"pg_dump -h", "pg_dumpall -g > roles; pg_dump -h"}},
		{"+", "!no-backup", "", []string{"nightly, namespace: shop", "nightly, namespace: ops"}},
		{"+", "", "Age and result of backups", []string{"nightly, namespace: shop", "nightly, namespace: ops", target, "{name: TARGET, value: orders.shop.svc}"}},
		{"+", "", "Age and result of backups", []string{`-h "$TARGET"`, "postgres://app:hunter2@orders:5432/app"}},
		{"+", "", "cannot tell which database CronJob shop/nightly", []string{target, "{name: TARGET, valueFrom: {secretKeyRef: {name: s}}}"}},
		{"-", "", "neither its storage nor its backups", []string{target, "{name: TARGET}", "hcloud-volumes", "fast"}},
		{"+", "", "", []string{job, "kind: Job", image, image + "\n          args: [-c, 'archive_command=wal-g wal-push %p']"}},
		{"+", "!no-backup", "", []string{job, "kind: Job", image, image + "\n          args: [-c, archive_command=/bin/true]"}},
		{"+", "", "", []string{job, "kind: Job", "prometheuscommunity/postgres-exporter", "prodrigestivill/postgres-backup-local"}},
		{"+", "", "Schedule velero/all may back up its volume", with("{apiVersion: velero.io/v1, kind: Schedule, metadata: {name: all, namespace: velero}}")},
		{"+", "!no-backup", "", with("{apiVersion: velero.io/v1, kind: Schedule, spec: {template: {includedNamespaces: [other]}}}")},
		{"+", "", "", with("{apiVersion: volsync.backube/v1alpha1, kind: ReplicationSource, spec: {sourcePVC: pgdata}}")},
		{"+", "!no-backup", "", with("{apiVersion: volsync.backube/v1alpha1, kind: ReplicationSource, spec: {sourcePVC: uploads}}")},
	})
}

func TestLitestream(t *testing.T) {
	const (
		replica, restore = `{url: "s3://${BUCKET}/wiki"}`, "args: [restore, -if-db-not-exists, -if-replica-exists, /data/wiki.db]"
		restorer         = "- image: litestream/litestream:0.5\n          " + restore
		scaler           = "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, spec: {maxReplicas: 3, scaleTargetRef: {kind: StatefulSet, name: wiki}}}\n---\n"
	)
	checkVariants(t, soundLitestream, []variant{
		{"+", "", "(SQLite with Litestream)", nil},
		{"+", "!ephemeral-storage", "no container restores it", []string{restorer, "- image: busybox"}},
		{"+", "", "", []string{restorer, "- image: busybox", "emptyDir: {}", "persistentVolumeClaim: {claimName: wiki}"}},
		{"+", "", "", []string{restorer, "- image: busybox", "[replicate]", "[replicate, -restore-if-db-not-exists]"}},
		{"+", "!ephemeral-storage", "no container restores it", []string{"exists, /data/wiki.db]", "exists, /data/old.db]"}},
		{"+", "", "", []string{"exists, /data/wiki.db]", "exists, -config, /etc/litestream.yml, -o, /data/wiki.db, 's3://b/wiki']"}},
		{"+", "!no-backup", "cannot see the application's database", []string{"- path: /data/", "- path: /db/"}},
		{"+", "!several-writers", "one Litestream replica", []string{"replicas: 1", "replicas: 2"}},
		{"+", "!several-writers", "Replica paths", []string{"replicas: 1", "replicas: 2", "kind: ConfigMap", "kind: Secret"}},
		{"+", "", "", []string{"replicas: 1", "replicas: 2", "/wiki\"", "/$POD\""}},
		{"+", "!several-writers", "HorizontalPodAutoscaler", []string{"apiVersion: v1", scaler + "apiVersion: v1"}},
		{"+", "rolling-update", "", []string{"kind: StatefulSet", "kind: Deployment"}},
		{"+", "!no-backup", "", []string{"replica: " + replica, ""}},
		{"+", "!no-backup", "", []string{replica, "{path: /data/copy}"}},
		{"+", "!backup-same-location", "", []string{replica, `{url: "s3://b/wiki?endpoint=http://minio:9000"}`}},
		{"+", "", "", []string{replica, `{url: "s3://b/wiki", endpoint: $ENDPOINT}`}},
		{"-", "", "no container is seen to replicate", []string{"image: litestream/litestream:0.5\n          args: [replicate]", "image: x", "/etc/litestream.yml", "/etc/x"}},
	})
	for _, c := range []struct{ first, second, findings string }{
		{replica, "{type: s3, bucket: backups, path: wiki/}", "!several-writers"},
		{`{url: "sftp://u:hunter2@host.example/db"}`, `{url: "sftp://host.example/db"}`, "!several-writers"},
		{replica, `{url: "s3://backups/blog"}`, ""},
		{replica, `{url: "s3://backups/wiki", endpoint: "https://other.example.com"}`, ""},
	} {
		second := strings.ReplaceAll(edited(t, soundLitestream, replica, c.second), "namespace: docs", "namespace: blog")
		expect(t, c, checkText(t, edited(t, soundLitestream, replica, c.first)+"---\n"+second), "++", c.findings, "")
	}
}

func TestReleasesAndOperators(t *testing.T) {
	const class, subchart = "storageClass: gp3", "postgresql: {enabled: true}"
	checkVariants(t, bitnamiRelease, []variant{
		{"+", "", "(Bitnami's chart)", nil},
		{"+", "!ephemeral-storage", "", []string{class, "enabled: false"}},
		{"+", "!single-instance-local !no-backup", "", []string{class, "storageClass: local-path", "enabled: true", "enabled: false"}},
		{"-", "", "helm template", []string{"values:", "valuesFrom: [{kind: Secret, name: s}], values:"}},
		{"-", "", "", []string{"chart: postgresql", "chart: postgresql-ha"}},
		{"", "", "charts are not rendered", []string{"chart: postgresql", "chart: postgres-operator"}},
	})
	checkVariants(t, argoApplication, []variant{
		{"-", "", "(Postgres subchart)", nil},
		{"+", "!ephemeral-storage", "", []string{subchart, "postgresql: {primary: {persistence: {enabled: false}}}"}},
		{"", "", "", []string{"enabled: true", "enabled: false"}},
		{"", "", "", []string{"helm: {", "helm: {parameters: [{name: postgresql.enabled, value: 'false'}], "}},
		{"", "", "", []string{subchart, "storage: {postgres: {enabled: true, address: db}}"}},
		{"-", "", "", []string{subchart, "", "chart: shop", "chart: harbor"}},
		{"-", "", "", []string{subchart, "containers: {db: {image: {repository: postgres}}}"}},
		{"", "", "", []string{subchart, "initContainers: {db: {image: {repository: postgres}}}"}},
		{"-", "", "(SQLite with Litestream)", []string{subchart, "containers: {ls: {image: {repository: litestream/litestream}}}"}},
	})
	checkVariants(t, holdfastValues, []variant{
		{"+", "", "(holdfast)", nil},
		{"+", "!no-backup", "archive.url", []string{"url: 's3://backups'", ""}},
		{"+", "!single-instance-local", "", []string{"mode:", "replicas: 1\nmode:"}},
		{"+", "replicas-on-volumes", "", []string{"local-path", "gp3"}},
	})
	checkVariants(t, crunchyCluster, []variant{
		{"+", "", "(Crunchy's operator)", nil},
		{"+", "!no-synchronous-replication", "", []string{"synchronous_mode: true", ""}},
		{"+", "!single-instance-local !no-backup", "", []string{"replicas: 3, ", "", "{s3: {endpoint: s3.example.com}}", ""}},
		{"+", "!backup-same-location", "", []string{"s3.example.com", "'minio.minio.svc:9000'"}},
		{"+", "!backup-same-location", "a volume of this", []string{"{s3: {endpoint: s3.example.com}}", "{volume: {}}"}},
		{"+", "", "", []string{"{s3: {", "{volume: {}}, {s3: {"}},
		{"+", "", "", []string{"s3.example.com", "<YOUR_ENDPOINT>"}},
		{"-", "", "StackGres", []string{"postgres-operator.crunchydata.com", "stackgres.io", "PostgresCluster", "SGCluster"}},
	})
}

func TestDatabasesInRepositories(t *testing.T) {
	const (
		head    = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: pg}\n"
		volume  = head + "spec: {template: {spec: {volumes: [{name: data, persistentVolumeClaim: null, emptyDir: {}}], containers: [{name: server, env: [{name: A, value: b}]}]}}}"
		hcloud  = "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: csi}, spec: {chart: {spec: {chart: hcloud-csi}}}}"
		k3sTrap = "!two-default-classes"
	)
	overlay := func(kustomization string, more files) files {
		more["base/kustomization.yaml"], more["base/db.yaml"], more["dev/kustomization.yaml"] = "resources: [db.yaml]", soundPostgres, "resources: [../base]\n"+kustomization
		return more
	}
	workload, _, _ := strings.Cut(soundLitestream, "---\n")
	fromFile := edited(t, bitnamiRelease, "values: {", "valuesFrom: [{kind: ConfigMap, name: v}], unused: {")
	for name, c := range map[string]struct {
		files                     files
		databases, findings, says string
	}{
		"patch of a list":     {overlay("patches: [{path: p.yaml}]", files{"dev/p.yaml": volume}), "+", "!ephemeral-storage", "an emptyDir"},
		"prefix":              {overlay("namePrefix: x-", files{}), "+", "", "Age and result of backups of Deployment shop/x-pg"},
		"replicas":            {overlay("replicas: [{name: pg, count: 2}]", files{}), "+", "!several-writers", ""},
		"images":              {overlay("images: [{name: postgres, newTag: '18'}]", files{}), "+", "!ephemeral-storage", ""},
		"remote component":    {overlay("components: ['https://example.com/c']", files{}), "-", "", "not in the input"},
		"remote resource":     {files{"kustomization.yaml": "resources: ['https://u:hunter2@example.com/a.yaml']"}, "", "", "a remote resource in"},
		"ignored Secret":      {files{"kustomization.yaml": "resources: [secret.yaml]"}, "", "", "secret.yaml in"},
		"unlisted":            {files{"kustomization.yaml": "resources: []", "db.yaml": soundPostgres}, "-", "", "does not list it"},
		"template":            {files{"db.yaml": edited(t, soundPostgres, "  replicas: 1", "  {{- if .HA }}")}, "-", "", "it is a template"},
		"one name, two files": {files{"a/db.yaml": soundPostgres, "b/db.yaml": edited(t, soundPostgres, "kind: CronJob", "kind: Job")}, "++", "!no-backup", "b/db.yaml No WAL"},
		"some are checked":    {files{"a.yaml": soundPostgres, "b.yaml": argoApplication}, "+-", "", "Not checked: 1 of 2 databases"},
		"generated configuration": {files{"app.yaml": workload, "litestream.yml": "dbs: [{path: /data/wiki.db}]",
			"kustomization.yaml": "{resources: [app.yaml], configMapGenerator: [{name: litestream, files: [litestream.yml]}]}"}, "+", "!no-backup", ""},

		"chart without a database": {files{"web/Chart.yaml": "name: web", "web/templates/job.yaml": "kind: Job\nimage: postgres"}, "", "", "Helm chart web"},
		"chart with a Cluster":     {files{"web/Chart.yaml": "name: web", "web/templates/db.yaml": plainCluster}, "-", "", ""},
		"chart's dependencies": {files{"web/values.yaml": "old: {enabled: false}\npostgresql: {enabled: true}",
			"web/Chart.yaml": "dependencies: [{name: postgresql}, {name: postgresql, alias: old, condition: old.enabled}, {name: redis}]"}, "-", "", "web/postgresql"},
		"Flux's values": {files{"release.yaml": fromFile, "values.yaml": "primary: {persistence: {enabled: false}}\nauth: {postgresPassword: hunter2}",
			"kustomization.yaml": "{resources: [release.yaml], configMapGenerator: [{name: v, files: [values.yaml]}]}"}, "+", "!ephemeral-storage !no-backup", ""},
		"Kustomize's values": {files{"v.yaml": holdfastValues, "kustomization.yaml": "helmCharts: [{name: holdfast, valuesFile: v.yaml, valuesInline: {replicas: 1}}]"},
			"+", "!single-instance-local", ""},
		"Argo CD's values": {files{"db/v.yaml": holdfastValues,
			"app.yaml": "{apiVersion: argoproj.io/v1alpha1, kind: Application, spec: {sources: [{chart: holdfast, helm: {valueFiles: [$git/db/v.yaml]}}]}}"}, "+", "", ""},
		"helmfile": {files{"helmfile.yaml": "releases: [{name: db, chart: bitnami/postgresql}]"}, "-", "", ""},

		"k3s":                 {files{"class.yaml": defaultVolumes, "db.yaml": safe}, "+", k3sTrap, "local-storage.yaml.skip kubectl annotate storageclass local-path"},
		"k3s, with Helm":      {files{"csi.yaml": hcloud, "values.yaml": holdfastValues}, "+", k3sTrap, ""},
		"k3s, two entries":    {files{"infra/kustomization.yaml": "resources: [c.yaml]", "infra/c.yaml": defaultVolumes, "apps/db.yaml": safe}, "+", k3sTrap, ""},
		"k3s, in a comment":   {files{"class.yaml": defaultVolumes, "db.yaml": safe + "# k3s's local-path-provisioner"}, "+", k3sTrap, ""},
		"k3s only in dev":     {files{"prod/class.yaml": defaultVolumes, "dev/db.yaml": safe}, "+", "", ""},
		"k3s without a rival": {files{"class.yaml": edited(t, defaultVolumes, "true", "false"), "db.yaml": safe}, "+", "", ""},
		"k3s, fixed": {files{"class.yaml": defaultVolumes, "db.yaml": safe, "init.yaml": "runcmd: [touch local-storage.yaml.skip]"},
			"+", "", "Whether local-path is a default too"},
	} {
		expect(t, name, checkFiles(t, c.files, "", ""), c.databases, c.findings, c.says)
	}
}

func TestMissingResourceMayHideADatabase(t *testing.T) {
	for _, missing := range []string{"../bsae", "postgres.yaml"} {
		r := checkFiles(t, files{"kustomization.yaml": "resources: [" + missing + "]"}, "", "")
		if !r.Undecided || !strings.Contains(r.Text(), missing) {
			t.Error(r.Text())
		}
	}
}

func TestKustomizationWithoutKind(t *testing.T) {
	var inv Inventory
	if err := inv.ReadPath(writeFiles(t, files{"kustomization.yaml": "resources: [db.yaml]", "db.yaml": soundPostgres})); err != nil || inv.Empty() {
		t.Errorf("empty is %v: %v", inv.Empty(), err)
	}
}

func TestValuesAloneAreNoManifests(t *testing.T) {
	for values, empty := range map[string]bool{"replicaCount: 2": true, "postgresql: {enabled: true}": false, "{primary: {}, auth: {username: postgres}}": false} {
		var inv Inventory
		if err := inv.Read("values.yaml", strings.NewReader(values)); err != nil || inv.Empty() != empty {
			t.Errorf("%s: %v, empty %v", values, err, inv.Empty())
		}
	}
}

func TestEachCauseIsReportedOnce(t *testing.T) {
	const apps = 20
	repository := files{"db/kustomization.yaml": "resources: [db.yaml]", "db/db.yaml": edited(t, plainCluster, "name: db", "name: ${APP}", "instances: 1", "instances: 3")}
	for i := range apps {
		repository[fmt.Sprint("ks", i, ".yaml")] = fluxHead + fmt.Sprintf("spec: {path: ./db, postBuild: {substitute: {APP: app%d}}}", i)
		repository[fmt.Sprint("chart", i, "/Chart.yaml")] = "name: web"
	}
	r := checkFiles(t, repository, "", "")
	expect(t, "component", r, strings.Repeat("+", apps), "!no-synchronous-replication !no-backup-schedule", "2 risks")
	if f := r.Findings[0]; len(f.Also) != apps-1 || len(f.Commands) != apps || strings.Count(r.Text(), "`helm") != 1 || len(r.NotChecked[0].Also) != apps-1 {
		t.Errorf("%+v\n%s", r, r.Text())
	}

	// Copies are separate causes, which only the text joins.
	r = checkFiles(t, files{"a.yaml": safeCluster, "b.yaml": edited(t, safeCluster, "name: db", "name: other")}, "", "")
	expect(t, "copies", r, "++", "!no-backup-schedule !no-backup-schedule", "1 risk, ")
}

// TestLiveWorkloads lists from a server that lacks some CRDs, fails on one resource and forbids another.
func TestLiveWorkloads(t *testing.T) {
	const owned = `---
{apiVersion: v1, kind: Pod, metadata: {name: pg-1, ownerReferences: [{kind: ReplicaSet, name: pg}]}, spec: {containers: [{image: postgres}]}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: a, ownerReferences: &owner [{apiVersion: postgres-operator.crunchydata.com/v1, kind: PostgresCluster, name: hippo}]},
 spec: {template: {spec: {containers: [{image: crunchy-postgres, command: [patroni, /etc/patroni]}]}}}}`
	objects := manifestsOf(parse("", soundPostgres+owned+"\n"+strings.Replace(owned, "name: a,", "name: b,", 1), true).documents, "")
	for forbidden, says := range map[string]string{"nodes": "not checked PostgresCluster hippo", "cronjobs": "Backups of Deployment shop/pg: no permission to list cronjobs.batch"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			resource, items := path.Base(r.URL.Path), []tree{}
			for _, m := range objects {
				if strings.ToLower(m.kind())+"s" == resource && !r.URL.Query().Has("labelSelector") {
					items = append(items, m.tree)
				}
			}
			w.Header().Set("Content-Type", "application/json")
			switch {
			case resource == forbidden || resource == "secrets" || r.Method != http.MethodGet:
				w.WriteHeader(http.StatusForbidden)
			case resource == "recurringjobs":
				w.WriteHeader(http.StatusInternalServerError)
			case slices.Contains([]string{"clusters", "schedules"}, resource):
				w.WriteHeader(http.StatusNotFound)
			default:
				_ = json.NewEncoder(w).Encode(tree{"apiVersion": "v1", "kind": "List", "items": items})
			}
		}))
		defer server.Close()
		var inv Inventory
		if err := inv.Fetch(t.Context(), &kube.Client{Interface: dynamic.NewForConfigOrDie(&rest.Config{Host: server.URL, QPS: -1})}); err != nil {
			t.Fatal(err)
		}
		expect(t, forbidden, Check(&inv, noon), "-+", "", says)
	}
}

func FuzzLitestreamConfig(f *testing.F) {
	f.Add("replicate /data/db s3://u:p@b/x?endpoint=y", "dbs: [{path: /db, replicas: [{url: 'sftp://u:p@h/$A'}, {bucket: b}]}]")
	f.Fuzz(func(t *testing.T, commandLine, config string) {
		l := litestream{files: replicatedFiles(commandLine, []string{config}, environment{})}
		for _, r := range l.replicas() {
			if _, rest, _ := strings.Cut(r.url, "://"); strings.ContainsAny(rest, "@?") {
				t.Errorf("%q can hold credentials", r.url)
			}
		}
	})
}
