package backup

import (
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A member that forgot its archive would start another in an unmounted directory.
func TestReleasedArchivesInUse(t *testing.T) {
	released.EachWith(t, "upgrade", func(t *testing.T, r released.Release) {
		for dir, o := range map[string]Options{"state": {Cluster: "test"}, "upgrade/done": {Cluster: "test-pg15", Predecessors: []string{"test"}}} {
			released.Decode[inUseFile](t, r.Read(t, dir+"/archives.json"))
			o.StateDir = r.Copy(t, dir)
			if urls := New(o, config.Archive{}).inUse; len(urls) != 1 || !strings.HasPrefix(urls[0], "file:///") {
				t.Errorf("%s: archives in use: %v", dir, urls)
			}
		}
	})
}

const releasedURL = "s3://backups/orders"

// releasedFindings has a value in every field that a member stores about its archive.
func releasedFindings() (api.SharedArchiveStatus, []archiveapi.ColdStart) {
	at := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	return api.SharedArchiveStatus{
		Diverged:    &archiveapi.Divergence{Tip: archiveapi.Tip{Timeline: 2, End: 0x3000148, LastCommit: at}, Rival: true},
		LostCommits: "the archive has commits that the cluster has lost",
		LastLoss:    &api.ArchiveLoss{At: at, Text: "a segment is missing", Repaired: true},
		Reports:     []archiveapi.DamageReport{{Key: "wals/0000000200000000/000000020000000000000003.gz", AtUnix: at.Unix()}},
	}, []archiveapi.ColdStart{{Timeline: 2, End: 0x2000100, Commit: at}}
}

func serviceIn(stateDir string) *Service {
	return New(Options{StateDir: stateDir, Log: slog.New(slog.DiscardHandler)}, config.Archive{})
}

// TestRecordArchiveFindings takes the steps that leave a release's files: see released.Record.
func TestRecordArchiveFindings(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := serviceIn(t.TempDir())
	findings, starts := releasedFindings()
	s.saveFindings(api.ArchiveStatus{URL: releasedURL, SharedArchiveStatus: findings}, &api.ArchiveStatus{})
	s.saveStarts(starts)
	s.hashSecret() // random, and used for no archive
	released.RecordDir(t, "archive-findings", s.StateDir, func(string) bool { return true })
}

// A member that forgot these findings could write to the archive of another history.
func TestReleasedArchiveFindings(t *testing.T) {
	released.EachWith(t, "archive-findings", func(t *testing.T, r released.Release) {
		released.Decode[divergedFile](t, r.Read(t, "archive-findings/archive-diverged.json"))
		released.Decode[startsFile](t, r.Read(t, "archive-findings/archive-starts.json"))
		dir := r.Copy(t, "archive-findings")
		findings, starts := releasedFindings()
		if got := ReadFindings(dir, releasedURL); !reflect.DeepEqual(got, findings) {
			t.Errorf("findings %+v, want %+v", got, findings)
		}
		if got := serviceIn(dir).starts(); !reflect.DeepEqual(got, starts) {
			t.Errorf("cold starts %+v, want %+v", got, starts)
		}
		if string(serviceIn(dir).hashSecret()) != string(r.Read(t, "archive-findings/page-hash-secret")) {
			t.Error("the secret for page hashes was replaced")
		}
	})
}
