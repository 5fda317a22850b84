package kubeaudit

import (
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

// The operator validates these Clusters and fills in its defaults, but starts no pods.
const mistakes = `
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: lone, annotations: {cnpg.io/reconciliationLoop: disabled}}
spec: {instances: 1, storage: {size: 1Gi, storageClass: local-path}}
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: async, annotations: {cnpg.io/reconciliationLoop: disabled, cnpg.io/fencedInstances: '["*"]'}}
spec:
  instances: 3
  failoverDelay: 30000000
  storage: {size: 1Gi, storageClass: local-path}
  probes: {liveness: {isolationCheck: {enabled: false}}}
  postgresql: {parameters: {synchronous_commit: remote_write}}
---
apiVersion: postgresql.cnpg.io/v1
kind: ScheduledBackup
metadata: {name: nightly}
spec: {cluster: {name: lone}, schedule: "0 2 * * *", suspend: true}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
`

func checkLive(t *testing.T, namespace, asUser string) (*audit.Report, error) {
	t.Helper()
	client, err := kube.Connect(kube.Options{}) // the test cluster sets KUBECONFIG
	if err != nil {
		t.Fatal(err)
	}
	client.Config.Impersonate.UserName = asUser
	client.Interface = dynamic.NewForConfigOrDie(client.Config)
	inv := &Inventory{Namespace: namespace}
	err = inv.Fetch(t.Context(), client)
	return Check(inv, time.Now()), err
}

func TestPrintedFixesWorkOnALiveCluster(t *testing.T) {
	k := kubetest.Use(t)
	k.NeedOperator()
	namespace := k.Namespace()
	k.Apply(namespace, mistakes)
	for _, want := range []string{
		"!no-synchronous-replication !remote-write !isolation-check-off !no-backup !single-instance-local !no-backup " +
			"claim-without-class reconciliation-off fenced-instances failover-delay single-instance-pdb reconciliation-off five-field-schedule",
		"!no-backup !no-backup claim-without-class reconciliation-off reconciliation-off", // these have no command
	} {
		report, err := checkLive(t, namespace, "")
		report.Findings = slices.DeleteFunc(report.Findings, func(f audit.Finding) bool { return !strings.Contains(f.Object, namespace) })
		if err != nil || checks(report) != want {
			t.Fatalf("%v, want %s:\n%s", err, want, report.Text())
		}
		t.Log(report.Text())
		for _, f := range report.Findings {
			for _, command := range f.Commands {
				k.Run("sh", "-c", command)
			}
		}
	}

	// Without its pods, the export of the operator has one replica that may sit anywhere.
	exported := checkText(t, k.Kubectl("get", "deployments", "-A", "-o", "yaml"))
	if checks(exported) != "operator-beside-primary" {
		t.Fatal(exported.Text())
	}
	k.Run("sh", "-c", exported.Findings[0].Commands[0]+" --dry-run=server")
}

func TestMissingPermissionsAreReported(t *testing.T) {
	k := kubetest.Use(t)
	k.NeedOperator()
	namespace := k.Namespace()
	k.Kubectl("-n", namespace, "create", "role", "reader", "--verb=list", "--resource="+clusterResource)
	k.Kubectl("-n", namespace, "create", "rolebinding", "reader", "--role=reader", "--user=reader")
	k.Apply(namespace, mistakes)
	if _, err := checkLive(t, "", "reader"); err == nil || !strings.Contains(err.Error(), "-n NAMESPACE") {
		t.Errorf("in all namespaces: %v", err)
	}
	report, err := checkLive(t, namespace, "reader")
	if err != nil || !report.AtRisk || !strings.Contains(report.Text(), "StorageClasses: no permission") {
		t.Errorf("%v:\n%s", err, report.Text())
	}
}
