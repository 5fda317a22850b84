package chart_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// These tests check that the cluster's members and credentials outlive a release's revision.

const namedSecrets = "ca: {existingSecret: db-ca}\napp: {existingSecret: db-app}\nmetrics: {existingSecret: db-metrics}\nproxy: {existingSecret: db-proxy}\n"

// eachApplyMode runs a test with server-side apply, and with client-side apply as in Helm 3.
func eachApplyMode(t *testing.T, test func(t *testing.T, serverSide string)) {
	for name, flag := range map[string]string{"server-side": "--server-side=true", "client-side": "--server-side=false"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, flag)
		})
	}
}

func (r *release) credentials() string {
	r.t.Helper()
	return strings.Join([]string{r.secret("db-ca", `tls\.key`), r.secret("db-app", "password"), r.uri(), r.secret("db-app", "jdbc-uri"),
		r.secret("db-proxy", "token"), r.secret("db-metrics", "token")}, "\n")
}

func (r *release) awaitCredentials(want string) {
	r.t.Helper()
	r.eventually("the same credentials", func() error {
		if got := r.credentials(); got != want {
			return fmt.Errorf("got\n%s\nwant\n%s", got, want)
		}
		return nil
	})
}

func (r *release) uids() string { return r.get("pods", ".items[*].metadata.uid") }

// requireReplacedInTurn fails unless the pod first was running again before the pod second was replaced.
func (r *release) requireReplacedInTurn(first, second string) {
	r.t.Helper()
	started, created := r.get("pod/"+first, ".status.containerStatuses[0].state.running.startedAt"), r.get("pod/"+second, ".metadata.creationTimestamp")
	if started == "" || created < started {
		r.t.Errorf("%s was replaced at %s, but %s has run only since %s", second, created, first, started)
	}
}

func TestRollbackKeepsMembersAndCredentials(t *testing.T) {
	t.Parallel()
	eachApplyMode(t, func(t *testing.T, serverSide string) {
		r := newRelease(t, "db")
		r.helm("install", "replicas: 1", "--wait", serverSide)
		r.helm("upgrade", "", "--wait")
		r.healthy(3)
		r.holdfast("db-0", "cluster", "set", "--mode", "required")
		for secret, key := range map[string]string{"db-app": "password", "db-proxy": "token", "db-metrics": "token"} {
			r.kubectl("patch", "secret", secret, "-p", fmt.Sprintf(`{"stringData": {%q: "a+b/c@0123456789abcdef"}}`, key))
		}
		r.helm("upgrade", "")
		r.kubectl("annotate", "pods", "--all", "refresh=now") // the kubelet would take a minute
		l, credentials := r.startLoad(r.uri()), r.credentials()

		force := fmt.Sprint("--force-conflicts=", strings.HasSuffix(serverSide, "true")) // otherwise it refuses to overwrite the edits
		before := r.get("pod/db-1", ".metadata.uid")
		r.rollback("1", force)
		r.awaitCredentials(credentials)
		r.eventually("a new db-1", func() error {
			uid, err := r.try("get", "pod/db-1", "-o", "jsonpath={.metadata.uid}")
			if uid == before {
				return fmt.Errorf("it is still %s", uid)
			}
			return err
		})
		r.awaitRollout(3)
		r.requireReplacedInTurn("db-2", "db-1")
		t.Log("longest gap:", l.awaitWrites())
		r.awaitResult(r.secret("db-app", "multihost-uri"), "SHOW transaction_read_only", "off")
		r.refuseUpgrade("replicas: 1", "cluster leave")

		r.helm("upgrade", namedSecrets, "--wait")
		r.kubectl("delete", "pod", "db-2")
		r.awaitRollout(3)
		r.rollback("3")
		r.awaitCredentials(credentials)
		l.verify(r.uri())
	})
}

// TestOwnSecretsComeAndGo replaces the generated Secrets by hand, and then stops naming them.
func TestOwnSecretsComeAndGo(t *testing.T) {
	t.Parallel()
	eachApplyMode(t, func(t *testing.T, serverSide string) {
		r, dir := newRelease(t, "db"), t.TempDir()
		const single = "replicas: 1\n"
		r.helm("install", single, "--wait", serverSide)
		credentials, token := r.credentials(), r.secret("db-metrics", "token")
		r.refuseUpgrade(single+"fullnameOverride: other", "fullnameOverride to db")

		for _, file := range []string{"ca.crt", "ca.key"} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(r.kubectl("exec", "db-0", "--", "cat", "/etc/holdfast/"+file)+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		r.kubectl("delete", "secret", "db-ca", "db-metrics")
		r.awaitAlarm("secret-missing", "db-ca (tls.crt from ca.crt, tls.key from ca.key); db-metrics (token from metrics-token)")
		r.refuseUpgrade(single, "create secret tls db-ca")
		r.kubectl("create", "secret", "tls", "db-ca", "--cert", dir+"/ca.crt", "--key", dir+"/ca.key")
		r.kubectl("create", "secret", "generic", "db-metrics", "--from-literal=token="+token)
		r.await("the alarm to end", func(s api.Status) bool { return s.Members[0].Alarms["secret-missing"] == "" })
		for range 2 {
			r.helm("upgrade", single+namedSecrets)
			r.awaitCredentials(credentials)
		}

		r.Run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=x", "-keyout", dir+"/x.key", "-out", dir+"/x.crt")
		r.kubectl("create", "secret", "tls", "other-ca", "--cert", dir+"/x.crt", "--key", dir+"/x.key")
		r.refuseUpgrade(single+"ca: {existingSecret: other-ca}", "another CA")

		r.kubectl("create", "secret", "tls", "own-ca", "--cert", dir+"/ca.crt", "--key", dir+"/ca.key")
		r.kubectl("create", "secret", "generic", "own", "--from-literal=password="+r.secret("db-app", "password"))
		r.helm("upgrade", single+"ca: {existingSecret: own-ca}\napp: {existingSecret: own}", "--wait")
		r.kubectl("delete", "secret", "db-ca", "db-app")
		r.helm("upgrade", single, "--wait")
		r.awaitCredentials(credentials)
		r.awaitResult(r.uri(), "SELECT current_user::text", "app")
	})
}

// TestPasswordOutlivesItsSecret moves the password to another Secret and back, and then changes it in each way.
func TestPasswordOutlivesItsSecret(t *testing.T) {
	t.Parallel()
	eachApplyMode(t, func(t *testing.T, serverSide string) {
		r := newRelease(t, "db")
		const single = "replicas: 1\n"
		awaitPassword := func(password, user string) {
			t.Helper()
			r.eventually("the password in the URI", func() error {
				if uri := r.uri(); !strings.Contains(uri, ":"+password+"@") {
					return fmt.Errorf("it is %s", uri)
				}
				return nil
			})
			r.kubectl("annotate", "pods", "--all", "--overwrite", "refresh="+password) // the kubelet would take a minute
			r.awaitResult(r.uri(), "SELECT current_user::text", user)
		}
		r.helm("install", single, "--wait", serverSide)
		r.kubectl("create", "secret", "generic", "own", "--from-literal=password=second")
		r.helm("upgrade", single+"app: {existingSecret: own}", "--wait")
		awaitPassword("second", "app")
		r.rollback("1", "--wait")
		awaitPassword("second", "app")

		r.kubectl("patch", "secret", "db-app", "-p", `{"stringData": {"password": "third"}}`)
		awaitPassword("third", "app")
		r.helm("upgrade", single+"app: {user: shop}", "--wait") // this changes the URIs that an agent has written
		awaitPassword("third", "shop")

		r.helm("upgrade", single+"app: {user: shop, existingSecret: db-app}", "--wait")
		r.kubectl("patch", "secret", "db-app", "-p", `{"stringData": {"password": "fourth"}}`)
		awaitPassword("fourth", "shop")

		notes := r.helm("upgrade", single+"app: {user: shop}\npostgres: {initSQL: [SELECT 1], settings: {work_mem: 8MB}}")
		if !strings.Contains(notes, "it has not run") || !strings.Contains(notes, "config unset") {
			t.Errorf("the notes do not name the values without effect:\n%s", notes)
		}
	})
}

func TestTemplateAppliedAgain(t *testing.T) {
	t.Parallel()
	eachApplyMode(t, func(t *testing.T, serverSide string) {
		r := newRelease(t, "db")
		apply := func(values string, flags ...string) error {
			_, err := r.try(append([]string{"apply", serverSide, "-f", valuesFile(t, r.helm("template", values))}, flags...)...)
			return err
		}
		if err := apply(""); err != nil {
			t.Fatal(err)
		}
		r.awaitRollout(3)
		l, credentials := r.startLoad(r.uri()), r.credentials()
		if err := apply("replicas: 1"); err == nil || !strings.Contains(err.Error(), "existingSecret") {
			t.Errorf("want an error that names the fix: %v", err)
		}
		if r.credentials() != credentials {
			t.Error("a credential has changed")
		}
		r.awaitRollout(3)
		r.requireReplacedInTurn("db-2", "db-1")
		t.Log("longest gap:", l.awaitWrites())
		r.kubectl("annotate", "secret", "db-ca", "db-app", "db-metrics", "db-proxy", "kubectl.kubernetes.io/last-applied-configuration-") // as the manual says
		prune := fmt.Sprint("--prune=", strings.HasSuffix(serverSide, "false"))                                                           // kubectl refuses it with server-side apply
		if err := apply(namedSecrets, prune, "-l", "app.kubernetes.io/instance=db"); err != nil {
			t.Error(err)
		}
		r.awaitCredentials(credentials)
		l.verify(l.uri)
	})
}

// TestRollbackOfAStuckRollout gives the second pod of a rollout no node to run on.
func TestRollbackOfAStuckRollout(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	l := r.startLoad(r.uri())
	r.Kubectl("label", "node", r.nodeOf("db-0"), r.nodeOf("db-2"), r.namespace+"=yes")
	t.Cleanup(func() { r.Kubectl("label", "node", "--all", r.namespace+"-") })
	stuck := fmt.Sprintf("nodeSelector: {%s: 'yes'}\n", r.namespace)
	r.helm("upgrade", stuck)
	r.eventually("db-1 to be stuck", func() error {
		phase, err := r.try("get", "pod/db-1", "-o", "jsonpath={.status.phase}")
		if err == nil && phase != "Pending" {
			err = fmt.Errorf("it is %s", phase)
		}
		return err
	})
	r.refuseUpgrade(stuck+"postgres: {settings: {work_mem: 5MB}}", "db-1 is not ready")
	r.helm("upgrade", stuck+"service: {annotations: {a: b}}") // it restarts nothing
	r.rollback("1", "--wait")
	r.awaitRollout(3)
	r.requireReplacedInTurn("db-1", "db-2")
	t.Log("longest gap:", l.awaitWrites())
	l.verify(l.uri)
}

// releasedChart returns the directory of a release's chart, and an image with its program.
func releasedChart(t *testing.T, old released.Release) (chart, image string) {
	c := kubetest.Use(t)
	program, layer := old.Build(t, t.TempDir()), t.TempDir()
	c.Run("install", "-D", program, layer+"/usr/local/bin/holdfast")
	c.Run("chmod", "-R", "a+rX", layer)
	image = "holdfast.test/released:" + string(old)
	c.ImportImage(image, `{"Env":["PATH=/usr/lib/postgresql/15/bin:/usr/local/bin:/usr/sbin:/usr/bin"]}`, c.PostgresLayer(), layer)
	return filepath.Join(filepath.Dir(program), "packaging/helm/holdfast"), image
}

func TestUpgradeFromTheReleasedChart(t *testing.T) {
	t.Parallel()
	oldChart, oldImage := releasedChart(t, released.Rolling()[0])
	eachApplyMode(t, func(t *testing.T, serverSide string) {
		r := newRelease(t, "db")
		newImage := r.image
		r.chart, r.image = oldChart, oldImage
		r.helm("install", "replicas: 1", "--wait", serverSide)
		r.helm("upgrade", "", "--wait")
		r.healthy(3)
		l, credentials := r.startLoad(r.uri()), r.credentials()

		r.chart, r.image = chartDir, newImage
		for range 2 {
			r.helm("upgrade", namedSecrets, "--wait")
			r.awaitRollout(3)
			r.awaitCredentials(credentials)
		}
		t.Log("longest gap in the upgrade:", l.awaitWrites())

		r.rollback("1")
		r.awaitRollout(3)
		r.requireReplacedInTurn("db-2", "db-1")
		t.Log("longest gap in the rollback:", l.awaitWrites())
		r.awaitCredentials(credentials)
		l.verify(l.uri)
	})
}
