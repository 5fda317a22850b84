package compat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// awaitFile returns a file's content. It polls fast, because some files last for milliseconds.
func awaitFile(t *testing.T, path string) []byte {
	t.Helper()
	for deadline := time.Now().Add(clustertest.Timeout); ; time.Sleep(time.Millisecond) {
		b, err := os.ReadFile(path)
		if err == nil {
			return b
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// background starts a command on a node. It ends with the test at the latest.
func background(t *testing.T, n *clustertest.Node, args ...string) {
	t.Helper()
	cmd := exec.Command(n.Binary, append(args, "--config", n.ConfigFile())...)
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	must(t, cmd.Start())
	t.Cleanup(func() {
		_, _ = cmd.Process.Kill(), cmd.Wait()
		if t.Failed() {
			t.Logf("%v printed:\n%s", args, out.String())
		}
	})
}

// startSource returns the address of a plain server's database shop, which has the table orders.
func startSource(t *testing.T) string {
	t.Helper()
	port := strconv.Itoa(testenv.Port(t))
	pgtest.Start(t, "listen_addresses=127.0.0.1", "port="+port, "wal_level=logical", "fsync=off")
	execOn(t, "postgres://holdfast@127.0.0.1:"+port+"/postgres", "CREATE ROLE owner LOGIN SUPERUSER PASSWORD 'test-only'", "CREATE DATABASE shop OWNER owner")
	source := "postgres://owner@127.0.0.1:" + port + "/shop"
	t.Setenv("PGPASSWORD", "test-only")
	execOn(t, source, "CREATE TABLE orders (id serial PRIMARY KEY)", "INSERT INTO orders DEFAULT VALUES")
	return source
}

func execOn(t *testing.T, dsn string, statements ...string) {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), dsn)
	must(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	for _, sql := range statements {
		must(t, conn.Exec(t.Context(), sql).Close())
	}
}

func awaitImport(c *clustertest.Cluster, what string, ok func(pgimport.Status) bool) {
	c.Eventually(what, func() error {
		var s pgimport.Status
		if r := c.Primary().Run("import", "status", "--json"); json.Unmarshal([]byte(r.Stdout), &s) != nil || !ok(s) {
			return errors.New(r.String())
		}
		return nil
	})
}

func finishImport(c *clustertest.Cluster) {
	awaitImport(c, "an import that is ready", func(s pgimport.Status) bool { return s.Ready })
	c.Primary().MustRun("import", "cutover", "--yes", "--timeout", "1m")
	awaitImport(c, "the end of the import", func(s pgimport.Status) bool { return s.Phase == pgimport.PhaseDone })
}

// awaitStoredSetting waits until the upgraded cluster's archive has this value in postgresql.auto.conf.
func awaitStoredSetting(c *clustertest.Cluster, dir, value string) {
	c.Eventually("the settings in the archive", func() error {
		ctx := context.Background()
		a, err := archive.OpenURL(ctx, archive.Options{Options: bucket.Options{URL: "file://" + dir + "/test-pg15"}})
		if err != nil {
			return err
		}
		objects, err := a.Bucket.List(ctx, "holdfast/settings/", "")
		if len(objects) == 0 {
			return errors.Join(err, errors.New("none are stored"))
		}
		files, err := a.ReadSettings(ctx, archive.Settings{Object: objects[len(objects)-1]})
		if text := string(files["postgresql.auto.conf"]); !strings.Contains(text, value) {
			return errors.Join(err, fmt.Errorf("postgresql.auto.conf is %q", text))
		}
		return nil
	})
}

// preventClones adds a file on which pg_basebackup fails, which holds a major upgrade in its phase
// "cloning". It returns the file's path.
func preventClones(t *testing.T, primary *clustertest.Node) string {
	t.Helper()
	file := filepath.Join(primary.DataDir(), "unreadable")
	must(t, os.WriteFile(file, nil, 0))
	must(t, exec.Command("chown", "--reference", primary.DataDir(), file).Run())
	return file
}

// cloneFailed reports whether a standby has failed to clone the new primary of a major upgrade.
func cloneFailed(s api.Status) bool {
	return s.Upgrade != nil && s.Upgrade.Phase == cluster.UpgradeCloning &&
		!slices.ContainsFunc(s.Members, func(m api.Member) bool { return !m.Answers }) &&
		slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Failed != nil })
}
