package sqlite

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRecordSeal is TestRecordFiles for the sealed files of a stopped primary and its standby.
// seal-readers.json is from an earlier start, at which a shell had the sealed file open.
func TestRecordSeal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	primary := s.host().insert("a").exec("CREATE TABLE ballast AS SELECT zeroblob(1100000) x").replicate().healthy()
	standby := s.host().follow().healthy()
	primary.stop()

	early := primary.idleShell()
	primary.shellAnswers(early, selectRows, "a")
	primary.replicate().answers("/health", http.StatusServiceUnavailable, "connected while the file was sealed")
	released.RecordDir(t, "sqlite-seal", primary.db+"-holdfast", func(path string) bool { return path == "seal-readers.json" })
	early(".open " + os.DevNull)

	primary.healthy().insert("b")
	standby.receives("b")
	primary.stop()
	standby.stop()

	// Without Litestream's local files, only epoch-end.json says which upload the primary's file equals.
	stored := regexp.MustCompile(`^app\.db(-wal)?$|\.json$|/commits/\d+$`).MatchString
	released.RecordDir(t, "sqlite-seal/bucket", s.dir, func(string) bool { return true })
	released.RecordDir(t, "sqlite-seal/primary", filepath.Dir(primary.db), stored)
	released.RecordDir(t, "sqlite-seal/standby", filepath.Dir(standby.db), stored)
}

// The standby is promoted, and the former primary continues from its own file.
func TestReleasedSeal(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "sqlite-seal", func(t *testing.T, r released.Release) {
		s := onDirectory(t)
		former, standby := s.restoreHosts(r.Copy(t, "sqlite-seal"))
		former.refusesWrites().has("a b ")
		standby.refusesWrites().has("a b ")

		standby.follow().answers("/health", http.StatusServiceUnavailable, `"role":"standby"`).promote("--planned")
		standby.insert("c")
		former.follow("--rejoin").receives("c")
		former.refusesWrites().keepsNothing().has("a b c ")
		if strings.Contains(former.output(), "restoring") {
			t.Error("the former primary downloaded the database again")
		}
	})
}

// These records name inodes and processes, so a copy of them has no effect. The test checks their values.
func TestReleasedSealRecords(t *testing.T) {
	type sealReaders struct {
		Version int             `json:"version"`
		Openers []dbfile.Opener `json:"openers"`
	}
	released.EachWith(t, "sqlite-seal", func(t *testing.T, r released.Release) {
		stamp := released.Decode[localfile.StampRecord](t, r.Read(t, "sqlite-seal/primary/app.db-holdfast/epoch-seal.json"))
		if stamp.Version != 1 || !stamp.Stopped || stamp.File == (dbfile.Stamp{}) {
			t.Errorf("epoch-seal.json has %+v", stamp)
		}
		readers := released.Decode[sealReaders](t, r.Read(t, "sqlite-seal/seal-readers.json"))
		if readers.Version != 1 || len(readers.Openers) != 1 || readers.Openers[0].PID == 0 {
			t.Errorf("seal-readers.json has %+v", readers)
		}
	})
}
