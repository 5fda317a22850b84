// Package kubetest gives tests the Kubernetes cluster of scripts/kubernetes.
//
// `make test-kubernetes` runs every package that imports it, one at a time, on
// the network of the node that never loses power. There, tests reach pods,
// Services and cluster DNS, and KUBECONFIG is set.
package kubetest

import (
	"context"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// PostgresImage is on every node: Debian with PostgreSQL 15 and barman-cloud, user 26.
const PostgresImage = "holdfast.test/postgresql:15"

// ClientAddr is the address at which pods reach a server that the test starts.
const ClientAddr = "10.201.0.4"

// Cluster is the running test cluster. Its methods fail the test on error.
type Cluster struct {
	Script string // the path of scripts/kubernetes/cluster
	t      testing.TB
}

// Use returns the test cluster, or skips a test that does not run on it.
func Use(t testing.TB) *Cluster {
	t.Helper()
	script := os.Getenv("HOLDFAST_TEST_CLUSTER")
	if script == "" {
		testenv.SkipFor(t, testenv.KubernetesSuite, "needs the test cluster: make test-kubernetes")
	}
	return &Cluster{Script: script, t: t}
}

// NeedOperator skips the test if the cluster was installed without CloudNativePG.
func (c *Cluster) NeedOperator() {
	c.t.Helper()
	if c.Kubectl("get", "namespace", "cnpg-system", "--ignore-not-found") == "" {
		testenv.SkipMissing(c.t, "cloudnative-pg", "scripts/kubernetes/install builds it unless OPTIONAL names it")
	}
}

// Run runs a program, such as helm, and returns its trimmed standard output.
func (c *Cluster) Run(program string, args ...string) string {
	c.t.Helper()
	return c.run("", program, args...)
}

// Kubectl runs kubectl and returns its trimmed standard output.
func (c *Cluster) Kubectl(args ...string) string {
	c.t.Helper()
	return c.Run("kubectl", args...)
}

// Apply applies a manifest in a namespace.
func (c *Cluster) Apply(namespace, manifest string) {
	c.t.Helper()
	c.run(manifest, "kubectl", "apply", "-n", namespace, "-f", "-")
}

// Namespace creates a namespace that is deleted when the test ends.
func (c *Cluster) Namespace() string {
	c.t.Helper()
	name := "test-" + strings.ToLower(rand.Text()[:8])
	c.Kubectl("create", "namespace", name)
	c.t.Cleanup(func() { c.Kubectl("delete", "namespace", name, "--timeout=5m") })
	return name
}

// ImportImage builds an image and loads it on every node. config is the OCI
// image configuration as JSON; layers are directories or tar files.
func (c *Cluster) ImportImage(name, config string, layers ...string) {
	c.t.Helper()
	archive := filepath.Join(c.t.TempDir(), "image.tar")
	c.Run(filepath.Join(filepath.Dir(c.Script), "image"), append([]string{archive, name, config}, layers...)...)
	c.Run(c.Script, "import", archive)
}

// PostgresLayer returns the only layer of PostgresImage, for use with ImportImage.
func (c *Cluster) PostgresLayer() string {
	return filepath.Join(filepath.Dir(c.Script), "../../.tools/kubernetes/postgres-rootfs.tar")
}

// PowerOff cuts a node's network and then kills its processes. Unflushed writes
// survive. The node is powered on again when the test ends.
func (c *Cluster) PowerOff(node string) {
	c.t.Helper()
	c.t.Cleanup(func() { c.PowerOn(node) })
	c.Run(c.Script, "power-off", node)
}

// PowerOn starts a node that is off. It does not wait for the kubelet.
func (c *Cluster) PowerOn(node string) {
	c.t.Helper()
	c.Run(c.Script, "power-on", node)
}

func (c *Cluster) run(stdin, program string, args ...string) string {
	c.t.Helper()
	// Not the test's context, which ends before the cleanup functions run.
	cmd := exec.CommandContext(context.Background(), program, args...)
	var stderr strings.Builder
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}
