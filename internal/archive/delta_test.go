package archive_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// delta repairs dir, checks the ledger and runs pg_amcheck, and writes there so that it diverges.
func (s *site) delta(dir, ledger, rows string, flags ...string) restore.DeltaResult {
	s.t.Helper()
	var result restore.Result
	check(s.t, json.Unmarshal([]byte(s.holdfast(0, `"delta"`, append([]string{"restore", "--delta", "--json", "--to", dir}, flags...)...)), &result))
	r := s.start(dir)
	equal(s.t, "ledger", r.ledger(), ledger)
	if rows != "" {
		equal(s.t, "rows", r.sql(chainRows), rows)
	}
	equal(s.t, "leftovers", r.sql("SELECT concat(to_regclass('later'), (SELECT string_agg(f, ' ') FROM pg_ls_dir('.') f WHERE f ~ '^(holdfast-|stray)'))"), "")
	r.sql("CREATE EXTENSION amcheck")
	if r.sql("SELECT current_setting('server_version_num')::int >= 140000") == "t" {
		s.run("pg_amcheck", "--heapallindexed", r.DSN())
	}
	r.diverge()
	return *result.Delta
}

func (p *server) diverge() {
	p.write("x")
	p.sql("CREATE UNLOGGED TABLE later AS SELECT 1", "DELETE FROM big WHERE n < 100")
	p.Stop()
}

func (s *site) wantUnusable(dir string) {
	s.t.Helper()
	if _, err := localpg.Output(s.install.Command(s.t.Context(), "/", "pg_ctl", "start", "-l", "/dev/null", "-o", "-c listen_addresses= -k "+s.mkdir(), "-D", dir)); err == nil {
		s.run("pg_ctl", "stop", "-m", "immediate", "-D", dir)
		s.t.Fatal("pg_ctl started a half-restored directory")
	}
}

func (c chain) testDelta(t *testing.T, s *site) {
	r := s.restored()
	dir := r.Data
	big, other := dir+"/"+r.sql("SELECT pg_relation_filepath('big')"), dir+"/"+r.sql("SELECT pg_relation_filepath('regrown')")
	s.holdfast(exitRefused, "may be running", "restore", "--delta", "--to", dir)
	r.diverge()

	// A foreign block has a valid checksum, and leaves the size and the time as they were.
	info, err := os.Stat(big)
	check(t, err)
	heap, _ := os.ReadFile(big)
	foreign, _ := os.ReadFile(other)
	copy(heap[3*8192:4*8192], foreign[3*8192:])
	check(t, os.WriteFile(big, heap, 0))
	check(t, os.Chtimes(big, info.ModTime(), info.ModTime()))
	check(t, os.WriteFile(dir+"/stray", nil, 0o600))
	linked := s.newPath()
	check(t, os.Link(other, linked))
	check(t, os.Truncate(other, 100))

	if d := s.delta(dir, "abc", c.rows); d.Written > d.Size/10 {
		t.Errorf("wrote %d bytes of %d", d.Written, d.Size)
	}
	if now, _ := os.Stat(big); !os.SameFile(info, now) {
		t.Error("the table's file was replaced")
	}
	if kept, _ := os.ReadFile(linked); len(kept) != 100 {
		t.Error("the restore wrote through a hard link")
	}
	c.interruptDelta(t, s, dir)
	if testenv.Long() {
		c.testDeltaCases(t, s, dir)
	}
}

const exitRefused = 4

// interruptDelta cancels a restore in each phase, and checks there that a kill would be harmless too.
func (c chain) interruptDelta(t *testing.T, s *site, dir string) {
	for _, phase := range []string{"comparing", "extracting", "replaying", "flushing"} {
		ctx, cancel := context.WithCancel(t.Context())
		reached := make(chan struct{}, 1)
		_, err := restore.Run(ctx, s.store, restore.Options{Dir: dir, Delta: true, BinDir: s.install.BinDir, Progress: func(p archiveapi.Progress) {
			if !strings.HasPrefix(p.Phase, phase) {
				return
			}
			select {
			case reached <- struct{}{}:
				conf, _ := os.ReadFile(dir + "/postgresql.auto.conf")
				if _, err := os.Stat(dir + "/PG_VERSION"); err == nil && !strings.Contains(string(conf), "\nhba_file") {
					t.Errorf("the directory could start while %s", p.Phase)
				}
				cancel()
			default:
			}
		}})
		cancel()
		if err == nil || !strings.Contains(err.Error(), "run the restore again with --delta") {
			t.Fatalf("cancelled while %s: %v", phase, err)
		}
		s.wantUnusable(dir)
	}
	s.holdfast(exitRefused, "--delta", "restore", "--to", dir)
	if d := s.delta(dir, "abc", c.rows); d.Downloaded > c.full.StoredSize*4/5 { // a tar in the middle has only tables, which match by now
		t.Errorf("downloaded %d bytes of %d", d.Downloaded, c.full.StoredSize)
	}
}

func (c chain) testDeltaCases(t *testing.T, s *site, dir string) {
	// One tablespace goes and another comes, through the backup and through replay.
	if d := s.delta(dir, "", "", "--to-lsn", c.full.EndLSN.String()); d.Written > d.Size/10 {
		t.Errorf("wrote %d bytes of %d", d.Written, d.Size)
	}
	s.delta(dir, "abc", c.rows, "--backup", c.full.ID)
	s.delta(dir, "abc", c.rows, "--backup", c.full.ID)
	s.delta(dir, "abc", c.rows)

	// A copy has the links of the original, whose tablespaces must stay as they are.
	copied := s.newPath()
	s.run("/bin/cp", "-a", dir, copied)
	links, _ := filepath.Glob(dir + "/pg_tblspc/*")
	shared, err := os.Readlink(links[0])
	check(t, err)
	s.holdfast(exitRefused, dir+" has a tablespace there", "restore", "--delta", "--to", copied, "--tablespace", filepath.Base(links[0])+"="+shared)
	s.delta(copied, "", "", "--to-lsn", c.full.EndLSN.String())
	r := s.start(dir)
	equal(t, "the original's tablespace", r.sql("SELECT count(*) FROM there"), "500")
	r.Stop()

	for _, id := range []string{"backups/" + c.full.ID + "/page_hashes.zst", "increments/" + c.second.ID + "/page_hashes.json"} {
		check(t, s.store.Bucket.Put(t.Context(), "holdfast/"+id, strings.NewReader("damaged")))
		s.delta(dir, "abc", c.rows, "--backup", c.full.ID)
		if d := s.delta(dir, "abc", c.rows); d.Written > d.Size/10 {
			t.Errorf("without hashes, wrote %d bytes of %d", d.Written, d.Size)
		}
	}

	stranger, notData := s.otherCluster(), s.mkdir()
	stranger.Stop()
	check(t, os.WriteFile(notData+"/thesis", nil, 0o600))
	check(t, os.WriteFile(dir+"/holdfast.incarnation", nil, 0o600))
	for target, why := range map[string]string{stranger.Data: "another cluster", notData: "not a data directory", dir: "cluster member"} {
		before, _ := filepath.Glob(target + "/*")
		s.holdfast(exitRefused, why, "restore", "--delta", "--to", target)
		after, _ := filepath.Glob(target + "/*")
		equal(t, "files", strings.Join(after, " "), strings.Join(before, " "))
	}
	s.holdfast(0, "Restored", "restore", "--delta", "--to", s.newPath())
}
