package chart_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// onClientNode keeps the proxies on the node that never loses power.
const onClientNode = `nodeSelector: {holdfast/client: "true"}, tolerations: [{key: holdfast/client, operator: Exists}]`

func (r *release) awaitProxies(n int) {
	r.t.Helper()
	r.await(fmt.Sprint(n, " proxies"), func(s api.Status) bool { return len(s.Proxies) == n })
}

// TestProxyService turns the proxies on for a running database, and then cuts the primary's power
// under clients without a timeout.
func TestProxyService(t *testing.T) {
	r := install(t, "")
	uid := r.get("pod/db-2", ".metadata.uid")
	r.helm("upgrade", "proxy: {enabled: true, "+onClientNode+"}", "--wait")
	if r.get("pod/db-2", ".metadata.uid") != uid {
		t.Error("turning the proxies on restarted the database")
	}
	r.awaitProxies(2)
	l := r.startLoadWithTimeout(r.secret("db-app", "proxy-uri"), 0)
	r.awaitResult(r.secret("db-app", "proxy-direct-uri"), "SHOW transaction_read_only", "off")
	r.awaitResult(r.secret("db-app", "proxy-ro-uri"), "SHOW transaction_read_only", "on")

	rounds := 1
	if testenv.Bench() {
		rounds = 10
	}
	for range rounds {
		node := r.nodeOf(r.healthy(3))
		l.awaitWrites()
		r.PowerOff(node)
		gap := l.awaitWrites()
		t.Log("no writes for", gap)
		if gap > 5*time.Second { // a test that passes keeps no logs
			logs, _ := r.try("logs", "-l", "app.kubernetes.io/name", "--tail=-1", "--since="+(gap+20*time.Second).String(), "--prefix", "--ignore-errors")
			t.Log(logs)
		}
		r.PowerOn(node)
	}
	r.healthy(3)
	l.verify(l.uri)
}

// TestPooledProxiesHideAnUpgrade replaces every database pod twice under clients that accept no error.
func TestPooledProxiesHideAnUpgrade(t *testing.T) {
	r := newRelease(t, "db")
	values := "proxy: {enabled: true, pool: true, image: " + r.HoldfastImage(kubetest.Proxy) + "}\n"
	r.helm("install", values, "--wait")
	uri := r.secret("db-app", "proxy-uri")
	r.awaitResult(r.secret("db-app", "proxy-direct-uri"), "CREATE TABLE orders (id serial)", "")
	r.healthy(3)
	r.awaitProxies(2)

	stop := startStrictClients(t, uri, "BEGIN; INSERT INTO orders DEFAULT VALUES; COMMIT")
	for _, size := range []string{"48MB", "40MB"} {
		r.helm("upgrade", values+"postgres: {settings: {shared_buffers: "+size+"}}", "--wait")
		r.healthy(3)
		r.awaitResult(r.uri(), "SHOW shared_buffers", size)
	}
	r.awaitResult(r.uri(), "SELECT count(*)::text FROM orders", fmt.Sprint(stop()))
}

// startStrictClients runs sql in 8 clients, half of which reconnect each time. Any error fails the
// test. stop returns the number of executions.
func startStrictClients(t *testing.T, uri, sql string) (stop func() int) {
	running, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	var mu sync.Mutex
	var done int
	var slowest time.Duration
	session := func(reconnect bool) error {
		ctx, start := t.Context(), time.Now()
		conn, err := pgconn.Connect(ctx, uri)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close(ctx) }()
		for ; ; start = time.Now() {
			if err := conn.Exec(ctx, sql).Close(); err != nil {
				return err
			}
			mu.Lock()
			done, slowest = done+1, max(slowest, time.Since(start))
			mu.Unlock()
			time.Sleep(100 * time.Millisecond)
			if reconnect || running.Err() != nil {
				return nil
			}
		}
	}
	for i := range 8 {
		clients.Go(func() {
			for running.Err() == nil {
				if err := session(i%2 == 0); err != nil {
					t.Errorf("%s: client %d: %v", time.Now().UTC().Format(time.StampMilli), i, err)
					return
				}
			}
		})
	}
	stop = func() int { cancel(); clients.Wait(); return done }
	t.Cleanup(func() { t.Logf("%d transactions, the slowest in %v", stop(), slowest) })
	return stop
}

// sidecarPod is completed by the manual's example. The application fails unless its first connection works.
const sidecarPod = `
apiVersion: v1
kind: Pod
metadata: {name: shop, labels: {app.kubernetes.io/name: shop}}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: app
      image: %s
      command: [sh, -c, "psql -c 'CREATE TABLE orders (id serial)' && touch /tmp/ok && exec sleep infinity"]
      readinessProbe: {exec: {command: [test, -e, /tmp/ok]}, periodSeconds: 1}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      env:
        - {name: PGHOST, value: 127.0.0.1}
        - {name: PGPORT, value: "6432"}
        - {name: PGUSER, value: app}
        - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: orders-app, key: password}}}
  %s
`

// TestSidecar takes the command and the container from docs/cluster/proxy.md.
func TestSidecar(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/cluster/proxy.md")
	if err != nil {
		t.Fatal(err)
	}
	command := regexp.MustCompile(`kubectl exec orders-0 -- holdfast proxy issue .*`).Find(page)
	container := regexp.MustCompile("initContainers:[^`]*").Find(page)
	if command == nil || container == nil {
		t.Fatal("the manual has no sidecar")
	}
	r := newRelease(t, "orders")
	r.helm("install", "", "--wait")
	r.Run("bash", "-o", "pipefail", "-c", strings.ReplaceAll(string(command), "kubectl ", "kubectl -n "+r.namespace+" "))
	r.Apply(r.namespace, fmt.Sprintf(sidecarPod, r.image, strings.NewReplacer(
		"\n", "\n  ", "registry.example.com/holdfast-proxy:1", r.HoldfastImage(kubetest.Proxy)).Replace(string(container))))
	r.kubectl("wait", "pod/shop", "--for=condition=Ready", "--timeout=2m")
	r.awaitProxies(1)

	// Each pod comes back with a new IP.
	for range 3 {
		r.kubectl("delete", "pod", r.healthy(3))
		r.kubectl("exec", "shop", "-c", "app", "--", "psql", "-c", "INSERT INTO orders DEFAULT VALUES")
	}
	r.awaitResult(r.uri(), "SELECT count(*)::text FROM orders", "3")
}

// TestPoolValues reads the rendered proxy.yaml as the proxy does. A release from before
// poolSessions that is upgraded with --reuse-values lacks the key.
func TestPoolValues(t *testing.T) {
	c := kubetest.Use(t)
	for set, want := range map[string]string{
		"proxy.pool=true": "true 0 isolated",
		"proxy.pool=true,proxy.poolSessions=null,notify=null":            "true 0 isolated",
		"proxy.pool=true,proxy.poolSessions=shared,proxy.poolSize=10000": "true 10000 shared",
		"proxy.poolSessions=shared":                                      "false 0 isolated",
	} {
		manifest := c.Run("helm", "template", "db", chartDir, "--show-only", "templates/proxy.yaml", "--set", set,
			"--set", "image.repository=r,image.tag=1,storage.className=c,archive.url=none,proxy.enabled=true")
		_, text, _ := strings.Cut(manifest, "holdfast/config: |\n")
		text, _, _ = strings.Cut(text, "    spec:")
		p, err := config.ParseProxy("proxy.yaml", []byte(text))
		if err != nil {
			t.Errorf("%s: %v", set, err)
		} else if got := fmt.Sprint(p.Pool, " ", p.PoolSize, " ", p.PoolSessions); got != want {
			t.Errorf("%s: got %s, want %s", set, got, want)
		}
	}
}
