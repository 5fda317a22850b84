package kubeaudit

import (
	_ "embed"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

//go:embed testdata/sound.yaml
var sound string

var noon = time.Date(2026, 3, 10, 12, 0, 0, 0, time.UTC)

func checkText(t *testing.T, text string) *audit.Report {
	t.Helper()
	var inv Inventory
	if err := inv.Read("test", strings.NewReader(text)); err != nil {
		t.Fatal(err)
	}
	return Check(&inv, noon)
}

// checks lists the findings, with ! before each risk.
func checks(r *audit.Report) string {
	var names []string
	for _, f := range r.Findings {
		names = append(names, map[audit.Severity]string{audit.Risk: "!"}[f.Severity]+f.Check)
	}
	return strings.Join(names, " ")
}

func TestEachMistakeIsFound(t *testing.T) {
	const (
		spec, class, parameter = "failoverDelay: 0", ", storageClass: local-path", "work_mem: 8MB"
		copies, pvc, stopped   = `linstor.csi.linbit.com/placementCount: "2"`, "{name: uploads, namespace: shop", "03-10T02:03"
	)
	for _, c := range []struct {
		want  string
		edits []string // old, new, …
		says  string
	}{
		{"", nil, "No findings. Checked 1 CloudNativePG cluster and 3 StorageClasses."},
		{"!two-default-classes", []string{`class: "false"`, `class: "true"`}, "local-storage.yaml.skip\n    kubectl annotate storageclass local-path"},
		{"claim-without-class", []string{"storageClassName: hcloud-volumes", ""}, "to hcloud-volumes"},
		{"claim-without-class", []string{pvc, pvc + `, annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"spec":{}}'}`}, ""},
		{"claim-without-class replicas-on-volumes", []string{class, ""}, "spec.storage.storageClass"},
		{"replicas-on-volumes", []string{pvc, pvc + ", labels: {cnpg.io/cluster: orders}"}, ""},
		{"", []string{class, ", storageClass: other"}, "cannot tell whether other"},
		{"!single-instance-local single-instance-pdb", []string{"instances: 3", "instances: 1"}, "Data is at risk: 1 risk, 1 warning."},
		{"", []string{"instances: 3", "enablePDB: false", class, ", storageClass: drbd"}, ""},
		{"!single-instance-local", []string{"instances: 3", "enablePDB: false", class, ", storageClass: drbd", spec, "walStorage: {storageClass: local-path}"}, ""},
		{"!no-synchronous-replication", []string{"synchronous: {", "# "}, `kubectl -n shop patch clusters.postgresql.cnpg.io orders --type=merge -p '{"spec"`},
		{"", []string{"synchronous: {", "# ", spec, "maxSyncReplicas: 1"}, ""},
		{"", []string{"synchronous: {", "# ", spec, "replica: {enabled: true}"}, ""},
		{"no-spare-standby", []string{"instances: 3", "instances: 2", "preferred", "required"}, `"instances":3`},
		{"!instances-not-ready", []string{"readyInstances: 3", "readyInstances: 1"}, ""},
		{"!remote-write", []string{parameter, "synchronous_commit: Remote_Write"}, ""},
		{"!unsafe-parameter !unsafe-parameter", []string{parameter, `fsync: "off", synchronous_commit: local`}, ""},
		{"!instances-on-one-node", []string{"nodeName: c", "nodeName: b"}, "orders-2 and orders-3"},
		{"failover-delay", []string{spec, "failoverDelay: 30000000"}, ""},
		{"!isolation-check-off", []string{spec, "probes: {liveness: {isolationCheck: {enabled: false}}}"}, ""},
		{"fenced-instances", []string{"{name: orders, namespace: shop", `{name: orders, namespace: shop, annotations: {cnpg.io/fencedInstances: '["*"]'}`}, ""},
		{"!no-backup", []string{"isWALArchiver: true", "enabled: false"}, ""},
		{"!no-backup", []string{"completed", "running"}, "No base backup"},
		{"!no-wal-archive", []string{"isWALArchiver: true", "enabled: false", spec, "backup: {volumeSnapshot: {className: snapshots}}"}, ""},
		{"!snapshot-class-missing", []string{spec, "backup: {volumeSnapshot: {className: typo}}"}, ""},
		{"!object-store-missing", []string{"barmanObjectName: offsite", "barmanObjectName: typo"}, ""},
		{"!backup-method", []string{", method: plugin", ""}, ""},
		{"!no-backup-schedule", []string{"method: plugin", "suspend: true"}, ""},
		{"!backup-failing", []string{"completed", "failed"}, ""},
		{"!backup-failing", []string{"BackupStarted", "LastBackupFailed"}, ""},
		{"!archiving-failing", []string{`status: "True"`, `status: "False"`}, ""},
		{"", []string{stopped, "03-09T02:03"}, ""},
		{"!backup-stale", []string{stopped, "03-08T02:03"}, ""},
		{"", []string{stopped, "03-01T02:03", "0 0 2 * * *", "@weekly"}, ""},
		{"!backup-same-location", []string{"hel1.", "fsn1."}, ""},
		{"!backup-same-location", []string{"hel1.your-objectstorage.com", "minio.storage.svc:9000"}, "inside this Kubernetes cluster"},
		{"", []string{"hel1.your-objectstorage.com", "s3.example.com"}, "cannot tell where s3.example.com is"},
		{"five-field-schedule", []string{"0 0 2 * * *", "0 2 * * *"}, `"schedule":"0 0 2 * * *"`},
		{"five-field-schedule", []string{"0 0 2 * * *", "0 2 * * *", "name: nightly,", `name: "a'; id",`}, ` 'a'\''; id' `},
		{"!invalid-schedule", []string{"0 0 2 * * *", "TZ=x"}, ""},
		{"operator-beside-primary", []string{"nodeName: d", "nodeName: a"}, "300 s"},
		{"", []string{"nodeName: d", "nodeName: a, tolerations: [{key: node.kubernetes.io/unreachable, tolerationSeconds: 10}]"}, ""},
		{"operator-beside-primary", []string{"kind: PodList", "kind: Other"}, "Placement of instances"},
		{"", []string{"kind: PodList", "kind: Other", "replicas: 1", "replicas: 2"}, ""},
		{"operator-stopped", []string{"replicas: 1", "replicas: 0"}, ""},
		{"operator-version", []string{"1.29.1", "1.29.0"}, ""},
		{"!piraeus-one-copy", []string{copies, ""}, ""},
		{"piraeus-one-copy", []string{copies, "", class, ", storageClass: drbd"}, ""},
		{"", []string{copies, `AutoPlace: "3"`}, ""},
		{"!piraeus-one-copy piraeus-ignored-parameter", []string{"linbit.com/placementCount", "linbit.io/placementCount"}, ""},
		{"!piraeus-async", []string{"csi.storage.k8s.io/fstype: ext4", "property.linstor.csi.linbit.com/DrbdOptions/Net/protocol: A"}, ""},
		{"piraeus-remote-access piraeus-binding-mode", []string{"allowremote", "# ", "WaitForFirstConsumer", "Immediate"}, ""},
	} {
		text := sound
		for i := 0; i < len(c.edits); i += 2 {
			if strings.Count(text, c.edits[i]) != 1 {
				t.Fatalf("%q must occur once in the fixture", c.edits[i])
			}
			text = strings.Replace(text, c.edits[i], c.edits[i+1], 1)
		}
		r := checkText(t, text)
		if checks(r) != c.want || r.AtRisk != strings.Contains(c.want, "!") || !strings.Contains(r.Text(), c.says) {
			t.Errorf("%q: want %q and %q:\n%s", c.edits, c.want, c.says, r.Text())
		}
	}
}

func TestWindowsEncoding(t *testing.T) {
	text, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(sound, "\n", "\r\n"))
	if got, want := checkText(t, text).Text(), checkText(t, sound).Text(); err != nil || got != want {
		t.Errorf("%v\n%s", err, got)
	}
}

func TestDirectory(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"db/all.YML": sound, "db/patch.yaml": "- op: add\n", ".git/x.yaml": "{{", "chart/Chart.yaml": "name: x", "chart/templates/x.yaml": "{{",
	} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for namespace, want := range map[string]string{"": "Checked 1 CloudNativePG", "other": "Checked 0 CloudNativePG"} {
		inv := Inventory{Namespace: namespace}
		if err := inv.ReadPath(dir); err != nil {
			t.Fatal(err)
		}
		if got := Check(&inv, noon).Text(); !strings.Contains(got, want) || !strings.Contains(got, "Helm chart") {
			t.Errorf("-n %q:\n%s", namespace, got)
		}
	}
}

func TestBadInputNamesItsPlace(t *testing.T) {
	for text, want := range map[string]string{
		strings.Replace(sound, "instances: 3", "instances: three", 1): "document 4: Cluster shop/orders: spec.instances",
		"a: 1\n---\na: [\n": "document 2",
		"kind: Cluster\n":   "lacks apiVersion",
		sound + "---\n" + strings.Replace(sound, "instances: 3", "instances: 1", 1): "kubectl kustomize",
	} {
		if err := new(Inventory).Read("db.yaml", strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func FuzzRead(f *testing.F) {
	for document := range strings.SplitSeq(sound, "---\n") {
		f.Add(document)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var inv Inventory
		if inv.Read("fuzz", strings.NewReader(text)) == nil && strings.Contains(Check(&inv, noon).Text(), "\x1b") {
			t.Error("an escape character reached the terminal")
		}
	})
}
