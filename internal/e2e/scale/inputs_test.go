package scale

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/resulttest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// namespace is what an application with two databases adds to `kubectl get -o yaml`. NS stands for its name.
const namespace = `- apiVersion: postgresql.cnpg.io/v1
  kind: Cluster
  metadata: {name: orders, namespace: NS}
  spec:
    instances: 1
    storage: {size: 10Gi, storageClass: local-path}
- apiVersion: postgresql.cnpg.io/v1
  kind: ScheduledBackup
  metadata: {name: nightly, namespace: NS}
  spec: {cluster: {name: orders}, schedule: "0 0 2 * * *"}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: pg, namespace: NS}
  spec:
    selector: {matchLabels: {app: pg}}
    template:
      metadata: {labels: {app: pg}}
      spec:
        containers:
        - {name: server, image: "postgres:17.2", volumeMounts: [{name: data, mountPath: /var/lib/postgresql/data}]}
        volumes: [{name: data, persistentVolumeClaim: {claimName: pgdata}}]
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: pgdata, namespace: NS}
  spec: {storageClassName: local-path}
- apiVersion: v1
  kind: Service
  metadata: {name: pg, namespace: NS}
  spec: {selector: {app: pg}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: dump, namespace: NS}
  spec:
    schedule: "0 2 * * *"
    jobTemplate: {spec: {template: {spec: {containers: [{image: "postgres:17", command: [pg_dump, -h, pg]}]}}}}
`

const pod = `- apiVersion: v1
  kind: Pod
  metadata:
    labels:
      app: web
    name: web-ID
    namespace: NS
  spec:
    containers:
    - image: registry.example.com/shop/web:1.4.2
      name: web
      ports:
      - containerPort: 8080
        protocol: TCP
  status:
    conditions:
`

const condition = `    - lastProbeTime: null
      lastTransitionTime: "2026-03-10T02:00:00Z"
      status: "True"
      type: Ready
`

// items returns the 20 objects of namespace n, in about 30 kB.
func items(n int) string {
	text := namespace
	for i := range 14 {
		text += strings.ReplaceAll(pod, "ID", fmt.Sprint(i)) + strings.Repeat(condition, 16)
	}
	return strings.ReplaceAll(text, "NS", fmt.Sprintf("shop%d", n))
}

// write creates a file of a head, count parts and a tail. It never holds the text, because the peak
// memory of a program includes that of its parent.
func write(b *testing.B, file, head string, count int, part func(int) string, tail string) string {
	must(b, os.MkdirAll(filepath.Dir(file), 0o755))
	f, err := os.Create(file)
	must(b, err)
	w := bufio.NewWriter(f) // Flush reports an error of any write
	fmt.Fprint(w, head)
	for i := range count {
		fmt.Fprint(w, part(i))
	}
	fmt.Fprint(w, tail)
	must(b, w.Flush())
	must(b, f.Close())
	return file
}

func always(text string) func(int) string { return func(int) string { return text } }

// capped returns a command that cannot take more than 4 GB.
func capped(b *testing.B, code int, args ...string) command {
	return command{args: append([]string{"sh", "-c", `ulimit -v 4194304 && exec "$@"`, "sh", testbin.Build(b)}, args...), codes: []int{code}}
}

const (
	exitRefusedInput = 1
	exitAtRisk       = 4
	listHead         = "apiVersion: v1\nitems:\n"
	listTail         = "kind: List\n"
)

// BenchmarkInputs runs the commands that read files.
func BenchmarkInputs(b *testing.B) {
	for _, n := range []int{200, 2000} {
		dir := b.TempDir()
		export := write(b, filepath.Join(dir, "export.yaml"), listHead, n, items, listTail)
		measure(b, fmt.Sprintf("check-kubernetes/export/namespaces=%d", n), capped(b, exitAtRisk, "check", "kubernetes", "-f", export))

		repository := filepath.Join(dir, "repository")
		write(b, filepath.Join(repository, "base/objects.yaml"), listHead, 1, always(namespace), listTail)
		write(b, filepath.Join(repository, "base/kustomization.yaml"), "resources: [objects.yaml]\n", 0, nil, "")
		for i := range n {
			write(b, filepath.Join(repository, fmt.Sprint(i), "kustomization.yaml"), fmt.Sprintf("resources: [../base]\nnamespace: shop%d\n", i), 0, nil, "")
		}
		measure(b, fmt.Sprintf("check-kubernetes/overlays/namespaces=%d", n), capped(b, exitAtRisk, "check", "kubernetes", "-f", repository))
	}
	for _, cuts := range []int{50, 500} {
		dir, run := b.TempDir(), resulttest.Sample(1, cuts)
		must(b, result.Write(dir, run))
		measure(b, fmt.Sprintf("lab-report/cells=%d", len(run.Cells)), capped(b, 0, "lab", "report", dir))
		measure(b, fmt.Sprintf("lab-compare/cells=%d", len(run.Cells)), capped(b, 0, "lab", "compare", dir, dir))
	}
}

// BenchmarkDenseInputs gives the commands files that are within the limit in bytes, but hold far more values than a real one.
func BenchmarkDenseInputs(b *testing.B) {
	const size, cell = 60 << 20, `{"schema":1,"cells":[{"experiment":"x","verdict":"held",`
	check, report := []string{"check", "kubernetes", "-f"}, []string{"lab", "report"}
	for _, c := range []struct {
		name             string
		args             []string
		head, part, tail string
	}{
		{"flat-list", check, "", "- a\n", ""},
		{"flat-items", check, listHead, "- a: b\n", listTail},
		{"flow-items", check, listHead, "- [" + strings.Repeat("{a},", 100) + "]\n", listTail},
		{"documents", check, "", "---\na: bcd\n", ""},
		{"json", check, "[", `{"a":{}},`, "0]"},
		{"drbd", []string{"check", "drbd", "-f"}, "[", "{},", "{}]"},
		{"cells", report, `{"schema":1,"cells":[`, "{},", "{}]}"},
		{"events", report, cell + `"events":[`, "{},", "{}]}]}"},
		{"disks", []string{"advise", "--from"}, `{"disks":[`, "{},", "{}]}"},
	} {
		file := write(b, filepath.Join(b.TempDir(), "input.json"), c.head, size/len(c.part), always(c.part), c.tail)
		measure(b, c.name, capped(b, exitRefusedInput, append(c.args, file)...))
	}
}
