package backup

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestAuditLoss(t *testing.T) {
	sound, damage := verdict{began: time.Now()}, archive.Corrupt("key", archive.ErrNoArchive)
	for name, c := range map[string]struct {
		before         verdict
		found          archive.Audit
		lost, repaired bool
	}{
		"sound":             {before: sound},
		"a new cluster":     {found: archive.Audit{Problem: archive.ErrNoBackup}},
		"backups deleted":   {sound, archive.Audit{Problem: archive.ErrNoBackup}, true, false},
		"damage at a start": {verdict{}, archive.Audit{Problem: damage}, true, false},
		"known damage":      {before: verdict{began: time.Now(), problem: damage}, found: archive.Audit{Problem: damage}},
		"a broken index":    {before: sound, found: archive.Audit{Problem: &archive.DamageError{Key: "backup", Reason: archive.FaultyContents}}},
		"uploaded again":    {sound, archive.Audit{Repaired: []string{"segment"}}, true, true},
	} {
		if text, repaired := auditLoss(c.before, c.found); (text != "") != c.lost || repaired != c.repaired {
			t.Errorf("%s: %q, repaired %t", name, text, repaired)
		}
	}
}

func TestCatalogLoss(t *testing.T) {
	listed, was := &api.BackupOverview{Backups: []api.ListedBackup{{ID: "1", Restorable: true}}}, api.BackupSummary{Backups: 2, LastBackupID: "2", LastBackup: time.Now()}
	var old archive.Backup
	old.ID, old.Damage = "1", &archive.DamageError{}
	if catalogLoss(listed, was, was, &archive.Catalog{Backups: []archive.Backup{old}}, nil) == "" {
		t.Error("damage to an older backup is no loss")
	}
	if catalogLoss(listed, was, api.BackupSummary{}, &archive.Catalog{}, []string{"1"}) == "" {
		t.Error("a deleted newest backup is no loss")
	}
	later := api.BackupSummary{Backups: 1, LastBackup: was.LastBackup.Add(time.Hour)}
	if catalogLoss(listed, was, later, &archive.Catalog{}, []string{"0"}) == "" {
		t.Error("a deleted older backup is no loss")
	}
	if text := catalogLoss(listed, was, later, &archive.Catalog{}, []string{"1"}); text != "" {
		t.Errorf("a prune is a loss: %s", text)
	}
}

func TestOneLossIsOneEvent(t *testing.T) {
	now := time.Now()
	repair := &api.ArchiveLoss{At: now, Repaired: true}
	loss := nextLoss(repair, api.ArchiveLoss{At: now.Add(time.Second)})
	if loss == repair || nextLoss(loss, api.ArchiveLoss{At: now.Add(2 * time.Second)}) != loss || nextLoss(loss, api.ArchiveLoss{At: now.Add(2 * sameLoss)}) == loss {
		t.Error("only a worse or a later finding is a new loss")
	}
}

func TestLossOutlastsARestart(t *testing.T) {
	s := serviceIn(t.TempDir())
	st := api.ArchiveStatus{URL: "file:///archive", SharedArchiveStatus: api.SharedArchiveStatus{LastLoss: &api.ArchiveLoss{At: time.Now(), Text: "gone"}, Reports: []archiveapi.DamageReport{{Key: "key"}}}}
	s.saveFindings(st, &api.ArchiveStatus{})
	if got := ReadFindings(s.StateDir, st.URL); !lossTime(got.LastLoss).Equal(st.LastLoss.At) || len(got.Reports) != 1 {
		t.Errorf("read %+v", got)
	}
}

func TestFailedWriteOfTheArchivesInUseIsRepeated(t *testing.T) {
	const url = "file:///archive"
	s := serviceIn(filepath.Join(t.TempDir(), "not yet"))
	s.settings.URL = url
	s.markInUse(url)
	if err := os.Mkdir(s.StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	s.markInUse()
	if got := serviceIn(s.StateDir).inUse; len(got) != 1 || got[0] != url {
		t.Errorf("after a restart, %v are in use", got)
	}
}
