package chart_test

import (
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

const cnpgSource = `
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: old}
spec:
  instances: 2
  imageName: ` + kubetest.PostgresImage + `
  smartShutdownTimeout: 0
  storage: {storageClass: local-path, size: 1Gi}
`

// TestImportFromCloudNativePG moves the schema of e2e/importdb under load, as its non-superuser owner.
func TestImportFromCloudNativePG(t *testing.T) {
	kubetest.Use(t).NeedOperator()
	r := install(t, "")
	r.Apply(r.namespace, cnpgSource)
	r.kubectl("wait", "--for=condition=Ready", "clusters.postgresql.cnpg.io/old", "--timeout=5m")
	t.Cleanup(func() { r.kubectl("delete", "clusters.postgresql.cnpg.io/old", "--wait=false") })
	script := func(name string) string {
		b, err := os.ReadFile("../importdb/testdata/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	sourcePod := r.get("clusters.postgresql.cnpg.io/old", ".status.currentPrimary")
	onSource := func(database, sql string) string {
		return r.kubectl("exec", sourcePod, "-c", "postgres", "--", "psql", "-qAt", "-d", database, "-c", sql)
	}
	for line := range strings.Lines(script("admin.sql")) {
		onSource("postgres", line)
	}
	const password = "source-s3cret/@ x"
	onSource("shop", "SET ROLE owner; "+script("shop.sql"))
	uri := func(host string) string {
		return (&url.URL{Scheme: "postgres", User: url.UserPassword("owner", password), Host: host, Path: "shop", RawQuery: "sslmode=require"}).String()
	}
	service := "old-rw." + r.namespace + ".svc.cluster.local"
	load := r.startLoad(uri(service))

	primary := r.healthy(3)
	t.Log(r.kubectl("exec", r.name+"-1", "--", "env", "PGPASSWORD="+password, "holdfast", "import", "start", "postgres://owner@"+service+"/shop?sslmode=require"))
	awaitStatus := func(text string) {
		r.eventually(text, func() error {
			out, err := r.try("exec", r.name+"-1", "--", "holdfast", "import", "status", "--json")
			if err == nil && !strings.Contains(out, text) {
				err = errors.New(out)
			}
			return err
		})
	}
	awaitStatus("role app existed in this cluster") // both the operator and the chart create it
	r.kubectl("exec", primary, "--", "psql", "-U", "holdfast", "-d", "postgres", "-c", "ALTER ROLE app PASSWORD '"+r.secret(r.name+"-app", "password")+"'")
	awaitStatus(`"ready": true`)
	load.awaitWrites()
	t.Log(r.holdfast(r.name+"-1", "import", "cutover", "--yes"))

	app, err := url.Parse(r.uri())
	if err != nil {
		t.Fatal(err)
	}
	load.verify(uri(app.Host))
	want := onSource("shop", script("contents.sql"))
	got := r.kubectl("exec", primary, "--", "psql", "-qAt", "-U", "holdfast", "-d", "shop", "-c", script("contents.sql"))
	if got != want || strings.Count(want, "\n") < 20 {
		t.Errorf("the source has\n%s\nand the target\n%s", want, got)
	}
	if left := onSource("shop", "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' UNION ALL SELECT pubname FROM pg_publication"); left != "" {
		t.Errorf("the source still has %s", left)
	}
}
