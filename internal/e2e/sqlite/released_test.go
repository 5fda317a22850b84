package sqlite

import (
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const idleApplication = "--exec=exec sleep 1000"

// TestRecordFiles takes the steps that leave a release's files: see released.Record.
func TestRecordFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	record := func(name string, primary, standby *host) {
		stored := regexp.MustCompile(`^app\.db(-wal)?$|\.(json|ltx)$`).MatchString
		released.RecordDir(t, name+"/bucket", s.dir, func(string) bool { return true })
		released.RecordDir(t, name+"/primary", filepath.Dir(primary.db), stored)
		released.RecordDir(t, name+"/standby", filepath.Dir(standby.db), stored)
	}
	first := s.host().insert("a").automatic(idleApplication).healthy()
	primary := s.host().automatic(idleApplication).healthy()
	primary.promote()
	primary.answers("/primary", http.StatusOK, `"epoch":2`).insert("b").insert("c")
	first.receives("c")
	first.healthy().stop()
	s.await("a heartbeat with every commit", func() bool { st := primary.status(); return st.Healthy && st.Unverified == 0 })
	primary.kill()
	record("sqlite-lease", primary, first)

	primary.automatic(idleApplication).answers("/primary", http.StatusOK, `"epoch":2`).healthy().stop()
	record("sqlite", primary, first)
}

func TestReleasedMetricsAndRoutes(t *testing.T) {
	a := onDirectory(t).host().replicate().healthy()
	routes := []string{"/health", "/primary", "/metrics"}
	for _, route := range routes {
		a.answers(route, http.StatusOK, "")
	}
	released.Keeps(t, "sqlite-routes.txt", routes)
	_, page := a.get("/metrics")
	released.Keeps(t, "output/sqlite-metrics.txt", released.Series(page, "replica"))
}

// restoreHosts copies a release's bucket, and the files of its primary and its standby.
func (s *site) restoreHosts(files string) (primary, standby *host) {
	primary, standby = s.host(), s.host()
	s.copyFiles(files+"/bucket", s.dir)
	s.copyFiles(files+"/primary/.", filepath.Dir(primary.db))
	s.copyFiles(files+"/standby/.", filepath.Dir(standby.db))
	return primary, standby
}

// The files are those of a stopped primary in epoch 2, its standby, and their bucket.
func TestReleasedFiles(t *testing.T) {
	t.Parallel()
	for _, r := range released.With(t, "sqlite") {
		for _, first := range []string{"primary", "standby"} {
			t.Run(string(r)+"/"+first, func(t *testing.T) {
				s := onDirectory(t)
				a, b := s.restoreHosts(r.Copy(t, "sqlite"))
				s.restored().has("a b c ")
				if first == "standby" {
					a, b = b, a
				}
				a.automatic("--exec", "sleep 100").answers("/health", 200, `"primary","epoch":3`).insert("d")
				if first == "standby" && strings.Contains(a.output(), "restoring") {
					t.Error("the standby's file was not recognised")
				}
				b.automatic("--exec", "sleep 100").receives("d")
				b.has("a b c d ")
			})
		}
	}
}

// The primary of epoch 2 was killed while it held the lease. Its standby has to wait that out.
func TestReleasedLease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, "sqlite-lease", func(t *testing.T, r released.Release) {
		const lease = 5 * time.Second
		a, b := onDirectory(t).restoreHosts(r.Copy(t, "sqlite-lease"))
		testbin.Build(t)
		began := time.Now()
		b.automatic(idleApplication).answers("/primary", http.StatusOK, `"epoch":3`).insert("d")
		if waited := time.Since(began); waited < lease {
			t.Errorf("the standby took over after %s, within the lease of %s", waited, lease)
		}
		a.automatic(idleApplication).receives("d")
		a.has("a b c d ")
	})
}
