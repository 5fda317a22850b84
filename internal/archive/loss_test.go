package archive_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
)

func TestKnownLossesNeedConsent(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	b := p.backup(p)
	p.write("a")
	p.shipped()
	p.stopShipping()
	check(t, s.store.MarkSuspect(t.Context(), b.ID, "its member had a damaged page"))
	check(t, s.store.PutVerification(t.Context(), archive.Verification{Backup: b.ID, Failure: "pg_amcheck"}))
	check(t, s.store.PutRollback(t.Context(), archive.Rollback{Tip: archiveapi.Tip{Timeline: 1, End: p.lsn() + 1<<20, LastCommit: time.Now()}, Backup: b.ID}))

	dir := s.newPath()
	s.holdfast(1, `no loss is named "all"`, "restore", "--to", dir, "--accept-loss", "all")
	s.holdfast(exitRefused, "add --accept-loss missing-wal,failed-verification\n", "restore", "--to", dir, "--accept-loss", "suspect-backup")
	kept := s.start(dir)
	equal(t, "the kept directory", kept.ledger(), "a")
	kept.Kill()
	s.holdfast(0, "may hold damaged pages", "restore", "--to", s.newPath(), "--accept-loss", "suspect-backup", "--accept-loss", "missing-wal,failed-verification")

	t.Cleanup(func() { _ = branch.Store(s.dir+"/branches").Drop(context.Background(), "trial") })
	s.holdfast(exitRefused, "Branch trial is kept", "branch", "create", "trial")
}

func TestRestorePausesJobs(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	// Any library with a background worker can stand for the scheduler, which is known by its name.
	library, err := os.ReadFile(filepath.Join(strings.TrimSpace(s.run("pg_config", "--pkglibdir")), "pg_prewarm.so"))
	check(t, err)
	scheduler := filepath.Join(s.mkdir(), "pg_cron.so")
	check(t, os.WriteFile(scheduler, library, 0o755))
	p := s.initdb("shared_preload_libraries = '"+scheduler+"'", "max_worker_processes = 5").startShipping(ship.Config{})
	options := " CONNECTION 'host=" + s.mkdir() + "' PUBLICATION p WITH (connect = false, slot_name = "
	p.sql(`CREATE SUBSCRIPTION "it's on"`+options+"first)", `ALTER SUBSCRIPTION "it's on" ENABLE`, "CREATE SUBSCRIPTION off"+options+"second)")
	p.backup(p)
	p.shipped()
	p.stopShipping()
	const jobs = `SELECT string_agg(concat(subenabled, ' ', subslotname, ' '), '' ORDER BY subname) || current_setting('max_worker_processes') FROM pg_subscription`
	want := p.sql(jobs)

	dir := s.newPath()
	s.holdfast(0, `In database postgres: ALTER SUBSCRIPTION "it's on" SET (slot_name = 'first');`, "restore", "--to", dir)
	var result restore.Result
	check(t, json.Unmarshal([]byte(s.holdfast(0, "", "restore", "--to", dir, "--delta", "--json")), &result))
	r := s.start(dir)
	equal(t, "jobs after a restore", r.sql(jobs), "f  f  0")
	for _, statement := range result.Resume {
		r.sql(statement.SQL)
	}
	r.Kill()
	equal(t, "jobs after the printed statements", s.start(dir).sql(jobs), want)
	equal(t, "jobs with --keep-jobs", s.restored("--keep-jobs").sql(jobs), want)
}
