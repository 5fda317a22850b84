// Package chart_test installs the Helm chart on the test cluster: make test-kubernetes.
// Tests that disturb a node or the control plane must not call t.Parallel.
package chart_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

const (
	chartDir = "../../../packaging/helm/holdfast"
	patience = 3 * time.Minute

	baseValues = `
archive: {url: none}
storage: {className: local-path, size: 1Gi}
resources: {requests: {cpu: 10m, memory: 256Mi}}
extraEnv: [{name: AWS_EC2_METADATA_DISABLED, value: "true"}]
`
)

// release is one installation of the chart, in a namespace of its own.
type release struct {
	*kubetest.Cluster
	t                      *testing.T
	namespace, name, image string
	chart                  string // the directory
}

func newRelease(t *testing.T, name string) *release { return newReleaseOf(t, name, kubetest.Postgres) }

func newReleaseOf(t *testing.T, name string, image kubetest.Image) *release {
	c := kubetest.Use(t)
	r := &release{Cluster: c, t: t, name: name, image: c.HoldfastImage(image), namespace: c.Namespace(), chart: chartDir}
	c.Kubectl("label", "namespace", r.namespace, "pod-security.kubernetes.io/enforce=restricted")
	// Deleting the namespace alone would wait for half of the pods' grace period.
	t.Cleanup(func() { r.kubectl("delete", "statefulsets,pods", "--all", "--now") })
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		for _, args := range []string{"get pods -o wide", "get events --field-selector=type=Warning", "logs -l app.kubernetes.io/name --all-containers --tail=80 --prefix --ignore-errors"} {
			t.Log(r.try(strings.Fields(args)...))
		}
	})
	return r
}

func install(t *testing.T, values string) *release {
	r := newRelease(t, "db")
	r.helm("install", values, "--wait")
	return r
}

func valuesFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "values.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func (r *release) helm(verb, values string, flags ...string) string {
	r.t.Helper()
	return r.Run("helm", r.helmArgs(verb, values, flags...)...)
}

func (r *release) helmArgs(verb, values string, flags ...string) []string {
	repository, tag, _ := strings.Cut(r.image, ":")
	return append([]string{verb, r.name, r.chart, "-n", r.namespace, "--timeout", patience.String(), "-f", valuesFile(r.t, baseValues),
		"-f", valuesFile(r.t, values), "--set-string", "image.repository=" + repository + ",image.tag=" + tag}, flags...)
}

// refuseUpgrade expects an error that contains want.
func (r *release) refuseUpgrade(values, want string) {
	r.t.Helper()
	out, err := exec.CommandContext(r.t.Context(), "helm", r.helmArgs("upgrade", values)...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) {
		r.t.Fatalf("an upgrade to %s: want an error with %q, got %v: %s", values, want, err, out)
	}
}

func (r *release) rollback(args ...string) {
	r.t.Helper()
	r.Run("helm", append([]string{"rollback", r.name, "-n", r.namespace, "--timeout", patience.String()}, args...)...)
}

// awaitRollout waits until the pods are new and ready, and the cluster is healthy.
func (r *release) awaitRollout(members int) {
	r.t.Helper()
	r.eventually("the rollout", func() error {
		got := r.get("statefulset/"+r.name, ".spec.replicas} {.status.replicas} {.status.updatedReplicas} {.status.readyReplicas")
		stopping := r.get("pods", ".items[*].metadata.deletionTimestamp")
		if got != fmt.Sprint(members, members, members, members) || stopping != "" {
			return fmt.Errorf("replicas wanted, present, updated and ready: %s; stopping: %s", got, stopping)
		}
		return nil
	})
	r.healthy(members)
}

func (r *release) kubectl(args ...string) string {
	r.t.Helper()
	return r.Kubectl(append([]string{"-n", r.namespace}, args...)...)
}

// try is kubectl for commands that may fail.
func (r *release) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, "kubectl", append([]string{"-n", r.namespace}, args...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return string(out), nil
}

func (r *release) get(object, path string) string {
	r.t.Helper()
	return r.kubectl("get", object, "-o", "jsonpath={"+path+"}")
}

func (r *release) holdfast(pod string, args ...string) string {
	r.t.Helper()
	return r.kubectl(append([]string{"exec", pod, "--", "holdfast"}, args...)...)
}

func (r *release) secret(name, key string) string {
	r.t.Helper()
	value, err := base64.StdEncoding.DecodeString(r.get("secret/"+name, ".data."+key))
	if err != nil || len(value) == 0 {
		r.t.Fatalf("Secret %s has no %s: %v", name, key, err)
	}
	return string(value)
}

func (r *release) uri() string { return r.secret(r.name+"-app", "uri") }

// behind returns the pods that the Service with this suffix leads to.
func (r *release) behind(suffix string) []string {
	return strings.Fields(r.get("endpointslice/"+r.name+suffix, ".endpoints[*].targetRef.name"))
}

func (r *release) nodeOf(pod string) string { return r.get("pod/"+pod, ".spec.nodeName") }

// wipe replaces pods and their volumes.
func (r *release) wipe(pods ...string) {
	var claims []string
	for _, pod := range pods {
		claims = append(claims, "data-"+pod)
	}
	r.kubectl(append([]string{"delete", "pvc", "--wait=false"}, claims...)...)
	r.kubectl(append([]string{"delete", "pod", "--now"}, pods...)...)
}

func (r *release) eventually(what string, check func() error) {
	r.t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Second) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			r.t.Fatalf("waiting for %s: %v", what, err)
		}
	}
}

// await polls `holdfast status` in the first pod.
func (r *release) await(what string, ok func(api.Status) bool) (s api.Status) {
	r.t.Helper()
	r.eventually(what, func() error {
		out, err := r.try("exec", r.name+"-0", "--", "holdfast", "status", "--json")
		if s = (api.Status{}); err == nil && (json.Unmarshal([]byte(out), &s) != nil || !ok(s)) {
			err = errors.New(out)
		}
		return err
	})
	return s
}

// healthy waits for a primary and members-1 synchronous standbys, and returns the primary.
func (r *release) healthy(members int) string {
	r.t.Helper()
	return r.await("a healthy cluster", func(s api.Status) bool {
		return s.Open && s.FailoverReady && len(s.Members) == members && len(s.S) == members-1 && len(s.Waiting) == 0
	}).Primary
}

func (r *release) awaitNote(text string) {
	r.t.Helper()
	r.await(text, func(s api.Status) bool {
		return slices.ContainsFunc(s.Waiting, func(note string) bool { return strings.Contains(note, text) })
	})
}

// awaitResult waits until a query returns want.
func (r *release) awaitResult(uri, sql, want string) {
	r.t.Helper()
	r.eventually(sql, func() error {
		got, err := query[string](uri, sql)
		if err == nil && strings.Join(got, " ") != want {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

func query[T any](uri, sql string) ([]T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, uri)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, _ := conn.Query(ctx, sql)
	return pgx.CollectRows(rows, pgx.RowTo[T])
}
